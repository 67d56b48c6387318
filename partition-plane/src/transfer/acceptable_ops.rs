//! The ops at which a transferred state may end without undoing what this replica has acknowledged.

use biplane_vsr as vsr;
use biplane_wire::Op;

/// Returns the highest op that this replica knows to be committed, capped at the head of its log.
pub(super) fn known_committed(replica: &vsr::Replica) -> Op {
    replica.commit_max().min(replica.op_head())
}

/// Returns the lowest op at which an acceptable offer may end.
///
/// Under load, heartbeats announce a higher commit point than any offer has, so that cannot be the
/// bound. An offer only must not undo an acknowledgement. What this replica may have acknowledged
/// ends with its log, which does not grow meanwhile. So an offer is safe if it reaches the head of
/// that log, or the commit point.
///
/// A lower offer is safe too if the local log continues from it without a missing op, because an
/// install keeps those ops. A primary needs this if it lacks the messages that its log continues:
/// no peer could apply more than it has.
pub(super) fn lowest_acceptable_op(replica: &vsr::Replica) -> Op {
    let log = replica.log();
    let mut lowest = known_committed(replica);
    let mut above = log.header(lowest.next());
    // An unsure entry is unreadable or not verified yet.
    while lowest > replica.commit_min()
        && !log.is_unsure(lowest)
        && let Some(header) = log.header(lowest)
        && above.is_none_or(|above| above.parent() == header.frame.checksum())
    {
        above = Some(header);
        lowest = lowest.previous().unwrap_or_default();
    }
    lowest
}
