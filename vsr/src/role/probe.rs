//! What a recovering replica keeps: how often it has sent `RequestStartView`, and which peers it
//! has heard send the same.
//!
//! When that is all of them, no replica leads and no answer will come. The argument, with `w` the
//! highest view named by any of them or by this replica:
//!
//! - A replica that asks is not normal: it neither leads nor acknowledges.
//! - The primary of `w` asked under `w` (or is this replica). A primary-elect does not ask, so it
//!   was recovering, and it leaves `w` for a higher view only. So view `w` has not started since,
//!   and never will.
//! - A lower view can have started meanwhile only among replicas that have seen `w` or will hear
//!   of `w + 1` in any case.
//!
//! So all replicas must go to the next view anyway, and going there at once only saves time. Safety
//! rests on none of this: a replica votes with what its disk holds, as it would some seconds later,
//! and a wrong guess costs one view change. Replicas that do not do this ignore the messages of
//! the view change until their own probes have run out, and then find that view under way.

use biplane_wire::{ReplicaId, View};

use crate::config::Config;
use crate::quorum::ReplicaSet;
use crate::status::Begins;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Probe {
    attempts: u8,
    /// Peers that were not heard probing.
    silent: ReplicaSet,
    /// Highest view named.
    view: View,
    /// Whether the primary of that view probes.
    includes_primary: bool,
    has_heard_primary: bool,
}

impl Probe {
    pub(crate) fn new(config: &Config, view: View) -> Self {
        Self {
            attempts: 0,
            silent: ReplicaSet::all(config.replica_count).without(config.replica),
            view,
            includes_primary: view.primary(config.replica_count) == config.replica,
            has_heard_primary: false,
        }
    }

    /// A primary is at work; whether that is news which the first probe need not wait for.
    pub(crate) fn hear_primary(&mut self) -> bool {
        !std::mem::replace(&mut self.has_heard_primary, true) && self.attempts == 0
    }

    /// The replica has moved to `view`: what it heard before no longer counts.
    pub(crate) fn move_to(&mut self, config: &Config, view: View) {
        *self = Self {
            attempts: self.attempts,
            ..Self::new(config, view)
        };
    }

    /// The probe timer has expired; whether to ask again rather than start a view change.
    pub(crate) fn count_attempt(&mut self, config: &Config) -> bool {
        self.attempts = self.attempts.saturating_add(1);
        self.attempts < config.limits.view_probe_attempts_max
    }

    pub(crate) fn forget_attempts(&mut self) {
        self.attempts = 0;
    }

    /// What the next expiry of the probe timer begins. An amnesic replica never stops asking.
    pub(crate) fn begins(mut self, config: &Config, is_amnesic: bool) -> Option<Begins> {
        match self.count_attempt(config) || is_amnesic {
            true => (self.attempts == 1).then_some(Begins::Question),
            false => Some(Begins::Election),
        }
    }

    /// The peer `from` probes in `view`.
    pub(crate) fn hear(&mut self, config: &Config, from: ReplicaId, view: View) {
        self.silent.remove(from);
        let primary = view.primary(config.replica_count);
        if view > self.view {
            self.view = view;
            // A replica that recovers in a lower view has not started this one.
            self.includes_primary = primary == config.replica;
        }
        self.includes_primary |= view == self.view && primary == from;
    }

    /// The highest view, once it is known to have no primary. Not before this replica has sent its
    /// own probe, or the others could not know.
    pub(crate) fn dead_view(&self) -> Option<View> {
        let is_dead = self.attempts > 0 && self.includes_primary && self.silent.is_empty();
        is_dead.then_some(self.view)
    }

    /// The peer `from` starts a view change; whether to join it, because all peers have probed.
    pub(crate) fn joins(&mut self, from: ReplicaId, hears_all_first: bool) -> bool {
        // The last node to start may have missed the probes, and the primary-elect waits for its
        // `DoViewChange` only one probe interval.
        if hears_all_first {
            self.silent.remove(from);
        }
        self.silent.is_empty() && (self.attempts > 0 || hears_all_first)
    }
}
