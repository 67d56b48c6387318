//! Noticing from a prepare that the group has lost an op that this replica applied (chapter 06
//! section 18).
//!
//! With the `replicated` policy a quorum that fails at once can take acknowledged ops with it, and
//! the others go on without them. The consensus core sees that in a `StartView` that names the
//! applied op; otherwise the next op of the primary's log shows it. The replica then detaches, and
//! takes the primary's state.

use biplane_wire::{PrepareHeader, ReplicaId};

use crate::log::partition::Partition;
use crate::node::reasons::Divergence;

/// A live prepare, before it takes effect.
pub(crate) fn in_prepare(header: &PrepareHeader, part: &Partition) -> Option<Divergence> {
    let replica = &part.replica;
    let is_of_view =
        replica.is_normal() && !replica.leads() && header.frame.view() == replica.view();
    let found = part.broken_chain(header);
    found.filter(|_| is_of_view && header.identity_is_valid())
}

/// A repaired prepare that the log refused.
pub(crate) fn in_repair(
    from: ReplicaId,
    header: &PrepareHeader,
    part: &Partition,
) -> Option<Divergence> {
    let (replica, op) = (&part.replica, header.op());
    let is_named = replica.expected_identity(op) == Some(header.frame.checksum());
    let is_served = from == replica.primary() && op <= replica.commit_max();
    let counts = replica.is_normal() && op > replica.commit_min() && (is_named || is_served);
    part.broken_chain(header).filter(|_| counts)
}
