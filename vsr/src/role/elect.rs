//! The log that a primary-elect has decided on, and how much of it is here.

use biplane_wire::{Checksum, Op};

use crate::log::{Log, Trust};
use crate::mutation::mutated;
use crate::suffix_merge::MergedLog;

#[derive(Debug)]
pub(crate) struct Elect {
    merged: MergedLog,
    /// Every op up to here is held, verified and durable.
    covered: Op,
    /// Until the view starts these are not part of the log that this replica's `DoViewChange`
    /// describes.
    fetched: Vec<Fetched>,
    /// The prepare that it has last asked for by identity.
    pub(crate) asked: Option<Checksum>,
}

/// An op that a primary-elect took from a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fetched {
    pub(crate) op: Op,
    /// It replaces an unreadable entry, which may have been acknowledged.
    pub(crate) fills_damage: bool,
}

impl Elect {
    /// The outcome of a merge, of which the ops up to `covered` are here.
    pub(crate) fn new(merged: MergedLog, covered: Op) -> Self {
        Self {
            covered: covered.min(merged.head),
            merged,
            fetched: Vec::new(),
            asked: None,
        }
    }

    /// The replica's own log up to `head`, of which nothing is missing.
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

    /// The lowest op that may be missing.
    pub(crate) fn first_unchecked(&self, commit_min: Op) -> Op {
        self.covered.max(commit_min).next()
    }

    /// Whether `log` durably holds every op above `commit_min`.
    pub(crate) fn is_covered_by(&mut self, log: &Log, commit_min: Op) -> bool {
        mutated!(ElectWithoutBodies)
            || log.extend_intact(&mut self.covered, commit_min, self.merged.head)
    }

    pub(crate) fn note_fetched(&mut self, fetched: Fetched) {
        self.fetched.push(fetched);
    }

    pub(crate) fn has_fetched_committed(&self, commit_max: Op) -> bool {
        self.fetched.iter().any(|it| it.op <= commit_max)
    }

    /// The view did not start. The uncommitted ops fetched for it were never acknowledged, and as
    /// part of this replica's last log they would contradict the replicas that have the rest of
    /// that log. One that replaced an unreadable entry may equal what was acknowledged there, so it
    /// is neither offered nor nacked.
    pub(crate) fn abandon(self, log: &mut Log, commit_max: Op) {
        let fetched = self.fetched.into_iter();
        let uncommitted = fetched.filter(|it| it.op > commit_max && !mutated!(FetchedIsOwn));
        for Fetched { op, fills_damage } in uncommitted {
            let trust = match fills_damage {
                true => Trust::Suspect,
                false => Trust::Stray,
            };
            log.set_trust(op, trust);
        }
    }
}
