//! The state of a primary-elect between deciding on the log of its view and starting that view. The
//! primary-elect must first fetch the prepares that it lacks. This file tracks that progress, and
//! makes sure that the fetched prepares do not count as its own log if the view never starts.

use biplane_wire::{Checksum, Op};

use crate::log::{Log, Trust};
use crate::mutation::mutated;
use crate::suffix_merge::MergedLog;

#[derive(Debug)]
pub(crate) struct PrimaryElect {
    merged: MergedLog,
    /// Every op up to here is in the log, verified and durable.
    complete_through: Op,
    /// The ops fetched from peers. Until the view starts, they are not part of the log that this
    /// replica's `DoViewChange` describes.
    fetched: Vec<Fetched>,
    /// The identity of the prepare that this replica last requested from all peers, because
    /// ordinary repair did not supply it.
    pub(crate) requested_identity: Option<Checksum>,
}

/// An op that a primary-elect fetched from a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fetched {
    pub(crate) op: Op,
    /// Whether it replaces an unreadable entry, which may have been acknowledged.
    pub(crate) fills_damage: bool,
}

impl PrimaryElect {
    /// Creates the state from the result of a merge. The replica already has the ops up to
    /// `complete_through`.
    pub(crate) fn new(merged: MergedLog, complete_through: Op) -> Self {
        Self {
            complete_through: complete_through.min(merged.head),
            merged,
            fetched: Vec::new(),
            requested_identity: None,
        }
    }

    /// Creates the state for leading with the replica's own log up to `head`. Nothing has to be
    /// fetched.
    pub(crate) fn with_own_log(head: Op, commit: Op) -> Self {
        let merged = MergedLog {
            head,
            commit,
            headers: Vec::new(),
            extras: Vec::new(),
        };
        Self::new(merged, head)
    }

    pub(crate) fn merged(&self) -> &MergedLog {
        &self.merged
    }

    /// Returns the lowest op that may still be missing.
    pub(crate) fn first_unchecked(&self, commit_min: Op) -> Op {
        self.complete_through.max(commit_min).next()
    }

    /// Whether `log` has every op of the merged log above `commit_min`, verified and durable.
    pub(crate) fn is_complete_in(&mut self, log: &Log, commit_min: Op) -> bool {
        // The mutation starts the view with the headers alone, without fetching the prepares.
        mutated!(ElectWithoutBodies)
            || log.advance_over_verified_durable(
                &mut self.complete_through,
                commit_min,
                self.merged.head,
            )
    }

    pub(crate) fn record_fetched(&mut self, fetched: Fetched) {
        self.fetched.push(fetched);
    }

    /// Whether a committed op was fetched, which shows that the primary-elect makes progress.
    pub(crate) fn has_fetched_committed(&self, commit_max: Op) -> bool {
        self.fetched.iter().any(|it| it.op <= commit_max)
    }

    /// Marks the uncommitted fetched ops as not part of this replica's log, because the view did
    /// not start.
    ///
    /// The replica never acknowledged them, and under its old log view they would contradict the
    /// other replicas of that log view. So they become strays. An op that replaced an unreadable
    /// entry may equal what was acknowledged there, so it becomes a suspect, which is neither
    /// present nor nacked.
    pub(crate) fn abandon(self, log: &mut Log, commit_max: Op) {
        let fetched = self.fetched.into_iter();
        // The mutation leaves the fetched ops in the replica's own log.
        let uncommitted = fetched.filter(|it| it.op > commit_max && !mutated!(FetchedIsOwn));
        for Fetched { op, fills_damage } in uncommitted {
            let trust = if fills_damage {
                Trust::Suspect
            } else {
                Trust::Stray
            };
            log.set_trust(op, trust);
        }
    }
}
