//! Tracks the log that a backup has *adopted* from a `StartView` message. The message has only
//! headers, so they are kept here until the backup has fetched the prepares.
//!
//! This state outlives view changes, because a `DoViewChange` describes the log of the last adopted
//! view.
//!
//! The new log view is not written to the superblock while prepares are missing, because their
//! headers are only in memory. A replica that restarted with the new log view and without them
//! could have its log chosen as the merged log although it ends too early, and committed ops that
//! older logs still have would be truncated.

use biplane_wire::{Op, PrepareHeader};

use crate::log::Log;

/// The adopted log. It is *complete* once the replica has all its uncommitted ops, verified and
/// durable. The default value has no headers and counts as complete.
#[derive(Debug, Default)]
pub(crate) struct Adoption {
    head: Op,
    /// The headers, descending from the head; `None` where the message has none.
    headers: Vec<Option<PrepareHeader>>,
    /// The op up to which all uncommitted ops are in the log, verified and durable; `None` once
    /// that is true of the whole adopted log.
    complete_through: Option<Op>,
    /// Whether the message had no header at its commit point. The hash chain of the committed ops
    /// then has no known header to be verified against. This flag stays when the headers are freed.
    lacks_commit_header: bool,
}

impl Adoption {
    pub(crate) fn new(head: Op, commit: Op, headers: Vec<Option<PrepareHeader>>) -> Self {
        let mut adoption = Self {
            head,
            headers,
            complete_through: Some(commit),
            lacks_commit_header: false,
        };
        adoption.lacks_commit_header = commit > Op::ZERO && adoption.at(commit).is_none();
        adoption
    }

    /// Returns the adopted header of `op`.
    pub(crate) fn at(&self, op: Op) -> Option<&PrepareHeader> {
        let index = usize::try_from(self.head.0.checked_sub(op.0)?).ok()?;
        self.headers.get(index)?.as_ref()
    }

    /// Whether the replica has every uncommitted op. Only then may the log view be written to the
    /// superblock.
    pub(crate) fn is_complete(&self) -> bool {
        self.complete_through.is_none()
    }

    pub(crate) fn lacks_commit_header(&self) -> bool {
        self.lacks_commit_header
    }

    /// Returns the lowest op above `op` that has a header here and is not verified in `log`.
    pub(crate) fn first_missing_above(&self, op: Op, log: &Log) -> Option<Op> {
        let listed = self.headers.iter().flatten().map(PrepareHeader::op);
        listed.filter(|it| *it > op && !log.is_verified(*it)).min()
    }

    /// Advances `complete_through` over the ops above `commit_max` that have become verified and
    /// durable in `log`.
    pub(crate) fn advance(&mut self, log: &Log, commit_max: Op) {
        let Some(covered) = &mut self.complete_through else {
            return;
        };
        if log.advance_over_verified_durable(covered, commit_max, self.head) {
            self.complete_through = None;
        }
    }

    /// Frees the headers once `log` has all their prepares. Until then they are needed to verify
    /// the hash chain of the committed ops.
    pub(crate) fn release_if_fetched(&mut self, log: &Log, commit_min: Op) {
        let may_release = !self.headers.is_empty() && self.is_complete();
        if may_release && self.first_missing_above(commit_min, log).is_none() {
            self.release();
        }
    }

    /// Frees the headers, and stops waiting for their prepares.
    pub(crate) fn release(&mut self) {
        self.headers = Vec::new();
        self.complete_through = None;
    }
}
