//! Coalesced heartbeats: while a node's reports stand in for the heartbeats of all its partitions,
//! an idle primary sends its own heartbeats rarely, and its backups wait longer for them. This
//! saves most of the traffic of thousands of idle groups.
//!
//! Only timers change, so safety does not depend on the caller being right. Each deadline is
//! postponed only once, so a backup that receives no heartbeat still starts a view change in the
//! end.
//!
//! A replica that has seen a later view probes for it when its heartbeat timer or timeout expires,
//! so neither is postponed then.

use super::Replica;
use crate::timeout::TimerName;

/// The number of intervals by which a heartbeat, or the timeout for one, is postponed.
const INTERVALS: u64 = 15;

impl Replica {
    /// Postpones a heartbeat of a long idle primary, or the heartbeat timeout of a backup, if it is
    /// due on the next tick. The caller calls it before each tick while the reports of the
    /// primary's node count as heartbeats, and calls [`Replica::resume_heartbeats`] when that ends.
    pub fn postpone_heartbeat(&mut self) {
        let timers = &self.config.timers;
        let (name, interval) = match self.role.primary() {
            _ if self.views.has_seen_later_view() => return,
            Some(primary) if primary.is_long_idle() => {
                (TimerName::SendHeartbeat, timers.commit_idle)
            }
            None if self.awaits_heartbeats() => (TimerName::HeartbeatTimeout, timers.heartbeat),
            _ => return,
        };
        self.timers.postpone(name, INTERVALS * u64::from(interval));
    }

    /// Returns to ordinary heartbeats. A backup counts the last report of the primary's node, `age`
    /// ticks ago, as a heartbeat. A primary sends one within the idle interval, at a tick that
    /// `seed` chooses, so that not all groups send at once.
    pub fn resume_heartbeats(&mut self, age: u32, seed: u64) {
        let timers = &self.config.timers;
        if self.leads() {
            let ticks = 1 + seed % u64::from(timers.commit_idle);
            self.timers
                .shorten_postponement(TimerName::SendHeartbeat, ticks);
        } else if self.awaits_heartbeats() && !self.views.has_seen_later_view() {
            let left = timers.heartbeat.saturating_sub(age).max(1);
            self.timers.extend_to(TimerName::HeartbeatTimeout, left);
        }
    }

    /// Whether this replica is a backup, and its primary is not known to be disconnected from a
    /// quorum.
    fn awaits_heartbeats(&self) -> bool {
        self.role.backup().is_some() && !self.peers.is_down_for_quorum(self.primary())
    }

    /// Ends the postponement if the replica has seen a later view, so that it probes for that view
    /// on the next tick.
    pub(super) fn end_postponement_if_behind(&mut self) {
        if self.views.has_seen_later_view() {
            self.timers
                .shorten_postponement(TimerName::SendHeartbeat, 1);
            self.timers
                .shorten_postponement(TimerName::HeartbeatTimeout, 1);
        }
    }
}
