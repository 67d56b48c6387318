//! Rare heartbeats, for an owner that knows by other means that the primary works.
//!
//! Only timers change, so safety does not depend on the owner being right. Each deadline is
//! postponed once: a backup that hears nothing still starts a view change in the end.

use super::Replica;
use crate::timeout::TimerName;

/// Intervals by which a heartbeat, or the timeout for one, is postponed.
const INTERVALS: u64 = 15;

impl Replica {
    /// Postpones what the next tick would do: the heartbeat of a primary that has long been idle,
    /// or the view change of a backup. The owner calls it before each tick while the primary's
    /// node vouches for its groups, and [`Replica::resume_heartbeats`] when that ends.
    pub fn postpone_heartbeat(&mut self) {
        let timers = &self.config.timers;
        let (name, interval) = match self.role.primary() {
            _ if self.views.is_behind() => return,
            Some(primary) if primary.is_long_idle() => (TimerName::Commit, timers.commit_idle),
            None if self.awaits_heartbeats() => (TimerName::Heartbeat, timers.heartbeat),
            _ => return,
        };
        self.timers.postpone(name, INTERVALS * u64::from(interval));
    }

    /// The primary's node last vouched `age` ticks ago, which a backup counts as a heartbeat. A
    /// primary sends one at some tick of the idle interval, chosen by `seed`.
    pub fn resume_heartbeats(&mut self, age: u32, seed: u64) {
        let timers = &self.config.timers;
        if self.leads() {
            let ticks = 1 + seed % u64::from(timers.commit_idle);
            self.timers.cut_postponement(TimerName::Commit, ticks);
        } else if self.awaits_heartbeats() && !self.views.is_behind() {
            let left = timers.heartbeat.saturating_sub(age).max(1);
            self.timers.extend_to(TimerName::Heartbeat, left);
        }
    }

    fn awaits_heartbeats(&self) -> bool {
        self.role.backup().is_some() && !self.peers.is_gone(self.primary())
    }

    /// A replica that has heard of a later view asks for it at its next deadline.
    pub(super) fn end_postponement_if_behind(&mut self) {
        if self.views.is_behind() {
            self.timers.cut_postponement(TimerName::Commit, 1);
            self.timers.cut_postponement(TimerName::Heartbeat, 1);
        }
    }
}
