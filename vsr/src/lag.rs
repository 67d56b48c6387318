//! Decides whether a replica has fallen behind its group. A node uses this to report whether it is
//! ready to serve clients.

use biplane_wire::{Op, View};

use crate::constants::LAG_TICKS_MAX;
use crate::replica::Replica;

/// Distinguishes a replica that keeps up with a busy group from one that has fallen behind.
///
/// Under load a backup is always some ops short of the commit point, so lag is measured in time. A
/// replica that has caught up once counts as up to date while it has applied what was committed
/// five seconds ago, or a heartbeat timeout ago if that is shorter.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lag {
    target: Option<Target>,
    view: View,
    has_caught_up: bool,
}

/// An op that the replica must apply to count as up to date, and the tick at which the replica
/// learned of it.
#[derive(Clone, Copy, Debug)]
struct Target {
    op: Op,
    since: u64,
}

impl Lag {
    /// Updates the result of `is_behind` at tick `now`. Call it whenever the replica may have
    /// advanced, and on every tick while it is behind.
    pub fn observe(&mut self, replica: &Replica, now: u64) {
        if !replica.is_normal() || replica.view() != self.view {
            (self.view, self.target, self.has_caught_up) = (replica.view(), None, false);
        }
        if !replica.is_normal() {
            return;
        }
        let applied = replica.commit_min();
        let timeout = u64::from(replica.config().timers.heartbeat).min(LAG_TICKS_MAX);
        match self.target {
            Some(Target { op, since }) if applied < op => {
                self.has_caught_up &= now - since <= timeout
            }
            Some(Target { since, .. }) => {
                self.has_caught_up = now - since <= timeout || applied >= replica.commit_max();
                self.target = None;
            }
            None => self.has_caught_up |= applied >= replica.op_head().max(replica.commit_max()),
        }
        // Until the replica has caught up, its target includes the uncommitted ops: an earlier
        // primary may have acknowledged them to clients.
        let known = if self.has_caught_up {
            replica.commit_max()
        } else {
            replica.commit_max().max(replica.op_head())
        };
        if self.target.is_none() && applied < known {
            self.target = Some(Target {
                op: known,
                since: now,
            });
        }
    }

    /// Whether the replica has fallen behind, or has not caught up in this view yet.
    #[must_use]
    pub const fn is_behind(&self) -> bool {
        !self.has_caught_up
    }
}
