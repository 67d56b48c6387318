//! The state of a recovering replica: how many probes (`RequestStartView`) it has sent, and which
//! peers it has seen probing. With it, a cluster that restarts as a whole starts an election
//! without waiting for all probes to time out.
//!
//! If all peers probe, no replica is primary and no answer will come. Let `w` be the highest view
//! of this replica and of those probes:
//!
//! - A replica that probes is not Normal, so it neither leads nor acknowledges.
//! - The primary of `w` probed in `w`, or is this replica. A primary-elect does not probe, so it
//!   was recovering, and it leaves `w` only for a higher view. So view `w` has not started since,
//!   and never will.
//! - A lower view can have started meanwhile only among replicas that have seen `w`, or that will
//!   learn of `w + 1` in any case.
//!
//! So all replicas must move to the next view anyway, and doing so at once only saves time. Safety
//! does not depend on this argument: a replica votes with what is on its disk, as it would some
//! seconds later, and a wrong guess costs one view change. Replicas without this optimization
//! ignore the view change until their own probes have timed out, and then join it.

use biplane_wire::{ReplicaId, View};

use crate::config::Config;
use crate::quorum::ReplicaSet;
use crate::status::Begins;

/// The progress of one replica's probing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Probe {
    /// How often the probe timer has expired.
    attempts: u8,
    /// The peers from which no probe has arrived.
    not_seen_probing: ReplicaSet,
    /// The highest view of this replica and of the peers' probes.
    view: View,
    /// Whether the replica that this view names as primary probes too.
    includes_primary: bool,
    /// Whether a frame from a working primary has arrived.
    has_heard_primary: bool,
}

impl Probe {
    pub(crate) fn new(config: &Config, view: View) -> Self {
        Self {
            attempts: 0,
            not_seen_probing: ReplicaSet::all(config.replica_count).without(config.replica),
            view,
            includes_primary: view.primary(config.replica_count) == config.replica,
            has_heard_primary: false,
        }
    }

    /// Records that a primary is active. Returns whether this is the first such sign and no probe
    /// was sent yet, so that the first probe need not wait.
    pub(crate) fn on_primary_seen(&mut self) -> bool {
        !std::mem::replace(&mut self.has_heard_primary, true) && self.attempts == 0
    }

    /// Moves to `view`, and forgets the peers' earlier probes.
    pub(crate) fn move_to(&mut self, config: &Config, view: View) {
        *self = Self {
            attempts: self.attempts,
            ..Self::new(config, view)
        };
    }

    /// Counts an expiry of the probe timer. Returns whether to probe again instead of starting a
    /// view change.
    pub(crate) fn count_attempt(&mut self, config: &Config) -> bool {
        self.attempts = self.attempts.saturating_add(1);
        self.attempts < config.limits.view_probe_attempts_max
    }

    pub(crate) fn forget_attempts(&mut self) {
        self.attempts = 0;
    }

    /// Returns what the next expiry of the probe timer would begin: the first probe, or an
    /// election. An amnesic replica never stops probing.
    pub(crate) fn next_expiry_begins(
        mut self,
        config: &Config,
        is_amnesic: bool,
    ) -> Option<Begins> {
        if self.count_attempt(config) || is_amnesic {
            (self.attempts == 1).then_some(Begins::Question)
        } else {
            Some(Begins::Election)
        }
    }

    /// Records that the peer `from` probes in `view`.
    pub(crate) fn record_probe(&mut self, config: &Config, from: ReplicaId, view: View) {
        self.not_seen_probing.remove(from);
        let primary = view.primary(config.replica_count);
        if view > self.view {
            self.view = view;
            // If this replica is the primary of that higher view, it knows that it has not started
            // it.
            self.includes_primary = primary == config.replica;
        }
        self.includes_primary |= view == self.view && primary == from;
    }

    /// Returns the highest view once it is known to have no primary. This replica must have sent
    /// its own probe first, or its peers could not reach the same conclusion.
    pub(crate) fn view_without_primary(&self) -> Option<View> {
        let has_no_primary =
            self.attempts > 0 && self.includes_primary && self.not_seen_probing.is_empty();
        has_no_primary.then_some(self.view)
    }

    /// Whether to join the view change that `from` starts, because all peers have probed.
    pub(crate) fn joins(&mut self, from: ReplicaId, first_election_waits_for_all: bool) -> bool {
        // The last node to start may have missed the probes, and the primary-elect waits for its
        // `DoViewChange` for only one such period.
        if first_election_waits_for_all {
            self.not_seen_probing.remove(from);
        }
        self.not_seen_probing.is_empty() && (self.attempts > 0 || first_election_waits_for_all)
    }
}
