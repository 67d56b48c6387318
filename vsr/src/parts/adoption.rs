//! The log that a `StartView` message named, for as long as parts of it are missing here.
//!
//! It outlives view changes, because a `DoViewChange` describes the log of the last adopted view.
//!
//! While it is incomplete the log view is not recorded on disk. Its headers are known in memory
//! only. A replica that restarted under the new log view without them would pass for an authority
//! on a log that ends too early, and committed ops that older logs still hold would be cut.

use biplane_wire::{Op, PrepareHeader};

use crate::log::Log;

/// The default is a complete log that names nothing.
#[derive(Debug, Default)]
pub(crate) struct Adoption {
    head: Op,
    /// Descending from the head; `None` where the message names nothing.
    headers: Vec<Option<PrepareHeader>>,
    /// While uncommitted ops are missing: all up to here are held, verified and durable.
    covered: Option<Op>,
    /// The message named nothing at its commit point, so no header anchors the chain of committed
    /// ops. This outlives the headers.
    lacks_anchor: bool,
}

impl Adoption {
    pub(crate) fn new(head: Op, commit: Op, headers: Vec<Option<PrepareHeader>>) -> Self {
        let mut adoption = Self {
            head,
            headers,
            covered: Some(commit),
            lacks_anchor: false,
        };
        adoption.lacks_anchor = commit > Op::ZERO && adoption.at(commit).is_none();
        adoption
    }

    pub(crate) fn at(&self, op: Op) -> Option<&PrepareHeader> {
        let index = usize::try_from(self.head.0.checked_sub(op.0)?).ok()?;
        self.headers.get(index)?.as_ref()
    }

    /// Whether every uncommitted op is here. Then the log view may be recorded.
    pub(crate) fn is_complete(&self) -> bool {
        self.covered.is_none()
    }

    pub(crate) fn lacks_anchor(&self) -> bool {
        self.lacks_anchor
    }

    /// The lowest named op above `op` that is not verified in `log`.
    pub(crate) fn first_missing_above(&self, op: Op, log: &Log) -> Option<Op> {
        let named = self.headers.iter().flatten().map(PrepareHeader::op);
        named.filter(|it| *it > op && !log.is_verified(*it)).min()
    }

    /// Follows the ops above `commit_max` as they become durable in `log`.
    pub(crate) fn advance(&mut self, log: &Log, commit_max: Op) {
        let Some(covered) = &mut self.covered else {
            return;
        };
        if log.extend_intact(covered, commit_max, self.head) {
            self.covered = None;
        }
    }

    /// Frees the headers once every prepare that they name is here. Until then the chain of
    /// committed ops depends on them.
    pub(crate) fn release_if_served(&mut self, log: &Log, commit_min: Op) {
        let may_release = !self.headers.is_empty() && self.is_complete();
        if may_release && self.first_missing_above(commit_min, log).is_none() {
            self.release();
        }
    }

    /// Stops working toward this log.
    pub(crate) fn release(&mut self) {
        self.headers = Vec::new();
        self.covered = None;
    }
}
