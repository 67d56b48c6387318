//! Timers on a link that the heartbeats and votes of many partitions fill.
//!
//! A timeout that is shorter than the link's queue only adds to that queue, so that no election
//! would ever end. Frames of the metadata group pass the queue.

use super::Replica;
use crate::delays::Delays;
use crate::role::Role;
use crate::timeout::TimerName;

/// Round trips by which each timer is put off. An election takes several, and a wait that grows is
/// known late.
const ROUND_TRIPS: [(TimerName, u16); 5] = [
    (TimerName::Heartbeat, 2),
    (TimerName::StartViewChange, 1),
    (TimerName::DoViewChange, 1),
    (TimerName::Probe, 1),
    (TimerName::ViewChangeStatus, 4),
];

impl Replica {
    /// Puts off the timers that the next tick would serve.
    pub(super) fn wait_for_crowd(&mut self, delays: &Delays) {
        for (name, round_trips) in ROUND_TRIPS {
            if self.timers.is_due_next(name) {
                let ticks = self.crowded_round_trip(delays).saturating_mul(round_trips);
                self.timers.defer(name, ticks);
            }
        }
    }

    /// Of the links that this replica depends on now.
    fn crowded_round_trip(&self, delays: &Delays) -> u16 {
        let quorum_of = |peers| delays.crowded_among(peers, self.quorums.view_change - 1);
        let reachable = self.peers.reachable();
        let all = self.config.replica_count;
        let views_tried = self.view().0.saturating_sub(self.views.log_view().0);
        match &self.role {
            Role::Primary(_) | Role::Backup { .. } => delays.crowded(self.primary()),
            Role::Recovering { .. } => delays.crowded(self.primary()).max(quorum_of(reachable)),
            Role::ViewChange(_) if self.peers.is_gone(self.primary()) => 0,
            // Each replica has had its turn, so the quickest may lack what a slower one has.
            Role::ViewChange(_) if views_tried > all.into() => delays.crowded_among(reachable, all),
            Role::ViewChange(election) => quorum_of(election.peers()).max(quorum_of(reachable)),
        }
    }
}
