//! Tracks a replica's view and log view in memory. Both only rise, and the log view never exceeds
//! the view.
//!
//! It also tracks the highest view seen in a peer's frame, which shows that the replica is behind,
//! and whether the replica has been Normal since its boot, because its first election may have to
//! wait for peers with newer data.

use biplane_wire::{Op, ReplicaId, View};

use crate::config::Boot;
use crate::quorum::ReplicaSet;

/// The views of one replica, as they are in memory.
#[derive(Debug)]
pub(crate) struct Views {
    view: View,
    log_view: View,
    /// Whether the log of `log_view` was lost in a restart.
    is_log_lost: bool,
    /// The highest view of the frames that were ignored because their view is later than this
    /// replica's.
    highest_seen: View,
    since_boot: SinceBoot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SinceBoot {
    /// The replica has not been Normal yet. Its peers may have started from data of different ages.
    NeverNormal {
        /// Whether an election waits for an answer of every connected peer, for the time between
        /// two probes, so that the newest data wins.
        hears_all_first: bool,
        /// The peers with newer data. Such an election waits for them without a time limit.
        awaited: ReplicaSet,
    },
    /// The replica has been Normal, and `log_view` started with a log that ended at `head`.
    WasNormal { head: Op },
}

impl Views {
    /// Starts from `boot`, the state that was recovered from disk.
    pub(crate) fn new(boot: &Boot) -> Self {
        Self {
            view: boot.view,
            log_view: boot.log_view,
            is_log_lost: boot.log_lost,
            highest_seen: View(0),
            since_boot: SinceBoot::NeverNormal {
                hears_all_first: false,
                awaited: ReplicaSet::EMPTY,
            },
        }
    }

    pub(crate) fn view(&self) -> View {
        self.view
    }

    pub(crate) fn log_view(&self) -> View {
        self.log_view
    }

    pub(crate) fn is_log_lost(&self) -> bool {
        self.is_log_lost
    }

    /// Returns the head with which the log view started; `None` until the replica has been Normal.
    pub(crate) fn head_at_view_start(&self) -> Option<Op> {
        match self.since_boot {
            SinceBoot::NeverNormal { .. } => None,
            SinceBoot::WasNormal { head } => Some(head),
        }
    }

    pub(crate) fn raise(&mut self, view: View) {
        self.view = self.view.max(view);
    }

    /// Makes the current view the log view.
    pub(crate) fn raise_log_view_to_view(&mut self) {
        self.log_view = self.view;
    }

    /// Records that the replica was in `log_view` before it restarted without its log.
    pub(crate) fn lose_log(&mut self, log_view: View) {
        self.log_view = self.log_view.max(log_view);
        self.raise(self.log_view);
        self.is_log_lost = true;
    }

    /// Records that the replica becomes Normal with the log that it booted with, which ends at
    /// `head`.
    pub(crate) fn start_with_own_log(&mut self, head: Op) {
        self.raise_log_view_to_view();
        self.since_boot = SinceBoot::WasNormal { head };
    }

    /// Records that the replica becomes Normal in `view` with the log of a view change, which ends
    /// at `head`.
    pub(crate) fn start(&mut self, view: View, head: Op) {
        self.raise(view);
        self.start_with_own_log(head);
        self.is_log_lost = false;
    }

    /// Raises the head that the log must reach in this view to `op`, for example because the
    /// replica dropped a log that reached that far.
    pub(crate) fn raise_head_at_view_start(&mut self, op: Op) {
        if let SinceBoot::WasNormal { head } = &mut self.since_boot {
            *head = op.max(*head);
        }
    }

    /// Makes the first election wait for all connected peers. It has no effect once the replica has
    /// been Normal.
    pub(crate) fn hear_all_first(&mut self) {
        if let SinceBoot::NeverNormal {
            hears_all_first, ..
        } = &mut self.since_boot
        {
            *hears_all_first = true;
        }
    }

    pub(crate) fn set_peers_with_newer_data(&mut self, peers: ReplicaSet) {
        if let SinceBoot::NeverNormal { awaited, .. } = &mut self.since_boot {
            *awaited = peers;
        }
    }

    /// Whether the first election must still wait for `peer`, which has not answered. `has_waited`
    /// says whether the time between two probes has passed.
    pub(crate) fn first_election_awaits(&self, peer: ReplicaId, has_waited: bool) -> bool {
        match self.since_boot {
            SinceBoot::NeverNormal {
                hears_all_first,
                awaited,
            } => hears_all_first && (!has_waited || awaited.contains(peer)),
            SinceBoot::WasNormal { .. } => false,
        }
    }

    pub(crate) fn first_election_waits_for_all(&self) -> bool {
        matches!(self.since_boot, SinceBoot::NeverNormal { hears_all_first, .. } if hears_all_first)
    }

    /// Records that a frame of a later view was ignored.
    pub(crate) fn record_later_view(&mut self, view: View) {
        self.highest_seen = self.highest_seen.max(view);
    }

    pub(crate) fn highest_seen(&self) -> View {
        self.highest_seen
    }

    /// Whether a frame of a later view was seen.
    pub(crate) fn has_seen_later_view(&self) -> bool {
        self.highest_seen > self.view
    }

    /// Forgets the later views that were seen. A quorum has joined the current view, so none of
    /// them can have started.
    pub(crate) fn forget_later_views(&mut self) {
        self.highest_seen = self.view;
    }
}
