//! Whether a replica has fallen behind its group.

use biplane_wire::{Op, View};

use crate::constants::LAG_TICKS_MAX;
use crate::replica::Replica;

/// Tells a replica that keeps up with a busy group from one that has fallen behind.
///
/// Under load a backup is always some ops short of the commit point. It counts as current while it
/// holds what was committed five seconds ago, or a heartbeat timeout ago if that is shorter, and
/// only after it has caught up once.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lag {
    target: Option<Target>,
    view: View,
    has_caught_up: bool,
}

/// An op that is to be reached, and the tick since which it is known.
#[derive(Clone, Copy, Debug)]
struct Target {
    op: Op,
    since: u64,
}

impl Lag {
    /// Call it whenever the replica may have moved, and on every tick while it is behind.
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
        // What the view began with may have been acknowledged before.
        let known = match self.has_caught_up {
            true => replica.commit_max(),
            false => replica.commit_max().max(replica.op_head()),
        };
        if self.target.is_none() && applied < known {
            self.target = Some(Target {
                op: known,
                since: now,
            });
        }
    }

    /// Whether the replica lacks what it should have by now.
    #[must_use]
    pub const fn is_behind(&self) -> bool {
        !self.has_caught_up
    }
}
