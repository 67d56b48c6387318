//! Lengthens a partition's timeouts while the heartbeats and view change messages of many
//! partitions congest a link.
//!
//! A timeout that is shorter than the link's queueing delay only adds frames to that queue, so no
//! election would ever end. The metadata group does not need this, because its frames bypass the
//! queue.
//!
//! A link's *congestion delay* is the round trip of such a message in ticks while the link is
//! congested, and otherwise 0.

use super::Replica;
use crate::delays::Delays;
use crate::role::Role;
use crate::timeout::TimerName;

/// The number of round trips by which each timer is delayed. An election takes several, and the
/// measured delay lags behind a growing queue.
const ROUND_TRIPS: [(TimerName, u16); 5] = [
    (TimerName::HeartbeatTimeout, 2),
    (TimerName::StartViewChange, 1),
    (TimerName::DoViewChange, 1),
    (TimerName::Probe, 1),
    (TimerName::ViewChangeTimeout, 4),
];

impl Replica {
    /// Delays the timers that would expire on the next tick.
    pub(super) fn delay_timers_for_congestion(&mut self, delays: &Delays) {
        for (name, round_trips) in ROUND_TRIPS {
            if self.timers.is_due_next(name) {
                let ticks = self
                    .congested_round_trip(name, delays)
                    .saturating_mul(round_trips);
                self.timers.delay(name, ticks);
            }
        }
    }

    /// Returns the round trip time on the congested links that a timer depends on in this role.
    fn congested_round_trip(&self, timer: TimerName, delays: &Delays) -> u16 {
        // The longest delay among the fastest of these peers that form a view change quorum with
        // this replica.
        let quorum_delay =
            |peers| delays.congestion_delay_among(peers, self.quorums.view_change - 1);
        let reachable = self.peers.reachable();
        let all = self.config.replica_count;
        let views_tried = self.view().0.saturating_sub(self.views.log_view().0);
        // On this timer the primary-elect falls back to an election by position. It must not wait
        // for the slowest link, because peers without congestion would leave the view before that.
        let is_fallback = timer == TimerName::Probe
            && self.in_memory.is_some()
            && self.is_primary_by_view_number();
        match &self.role {
            Role::Primary(_) | Role::Backup { .. } => delays.congestion_delay(self.primary()),
            Role::Recovering { .. } => delays
                .congestion_delay(self.primary())
                .max(quorum_delay(reachable)),
            Role::ViewChange(_) if self.peers.is_down_for_quorum(self.primary()) => 0,
            // Every replica has failed as primary-elect, so the fastest quorum may lack an op that
            // a slower replica has.
            Role::ViewChange(_) if views_tried > all.into() && !is_fallback => {
                delays.congestion_delay_among(reachable, all)
            }
            Role::ViewChange(election) => {
                quorum_delay(election.peers()).max(quorum_delay(reachable))
            }
        }
    }
}
