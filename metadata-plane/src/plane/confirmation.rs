//! Decides when to emit `Output::Confirmed`, which tells the host that the local state is recent.
//!
//! A replica that was down applies old ops one by one, so the topology (the set of partitions) that
//! it sees meanwhile may be outdated. A host that must not act on outdated topology waits for a
//! confirmation. A backup confirms once it has applied the commit point of a heartbeat. A primary
//! confirms when a quorum has just acknowledged an op, or answered a peer query in its view. Each
//! such event is a *proof* that the primary still leads.

use biplane_vsr::constants::ticks_from_millis;
use biplane_wire::Op;

/// The least time between two confirmations on a primary. A deposed primary may still receive
/// acknowledgements that were in flight, and they must not count as several proofs.
const PAUSE_TICKS: u64 = ticks_from_millis(500);

/// The pending confirmation, and the rate limits for the next one.
#[derive(Debug, Default)]
pub(super) struct RecentStateNotifier {
    /// The commit point of the last proof, which must be applied before it is confirmed.
    heard_commit: Option<Op>,
    /// The tick from which a quorum's answer to this primary counts again.
    next_quorum_tick: u64,
    /// The tick from which a heartbeat counts again.
    next_heartbeat_tick: u64,
}

impl RecentStateNotifier {
    /// Records the commit point that the primary of this view has sent. A busy primary sends one
    /// for every op. At most one counts every `pause` ticks, so that a burst of old frames does not
    /// count as several proofs.
    pub(super) fn heard_commit(&mut self, commit: Op, now: u64, pause: u64) {
        if now >= self.next_heartbeat_tick {
            self.next_heartbeat_tick = now + pause;
            self.heard_commit = Some(commit);
        }
    }

    /// Records that a quorum has accepted this replica as primary, with `op` committed.
    pub(super) fn on_quorum_ack(&mut self, op: Op, now: u64) {
        if now >= self.next_quorum_tick {
            self.next_quorum_tick = now + PAUSE_TICKS;
            self.heard_commit = Some(op);
        }
    }

    /// The tick from which a quorum's answer to this primary counts again.
    pub(super) fn next_quorum_tick(&self) -> u64 {
        self.next_quorum_tick
    }

    /// Whether a confirmation is due, because the pending commit point is applied. It returns true
    /// only once for each proof.
    pub(super) fn is_due(&mut self, applied: Op) -> bool {
        self.heard_commit
            .take_if(|heard| *heard <= applied)
            .is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_heartbeat_counts_once_its_commit_point_is_applied() {
        let mut notifier = RecentStateNotifier::default();
        assert!(!notifier.is_due(Op(9)), "nothing was heard");
        notifier.heard_commit(Op(7), 0, 5);
        notifier.heard_commit(Op(8), 4, 5);
        assert!(!notifier.is_due(Op(6)));
        assert!(notifier.is_due(Op(7)));
        assert!(!notifier.is_due(Op(8)), "said once");
    }

    #[test]
    fn a_primary_confirms_by_its_commits_and_not_too_often() {
        let mut notifier = RecentStateNotifier::default();
        notifier.on_quorum_ack(Op(1), 0);
        assert!(notifier.is_due(Op(1)));
        notifier.on_quorum_ack(Op(2), PAUSE_TICKS - 1);
        assert!(!notifier.is_due(Op(2)));
        notifier.on_quorum_ack(Op(3), PAUSE_TICKS);
        assert!(notifier.is_due(Op(3)));
    }
}
