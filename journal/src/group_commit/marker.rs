//! The empty file that says that both redo files exist, so that a start notices a missing one.
//!
//! It lies outside their folder. It is created after them and removed before them, so no crash
//! leaves it without them.

use super::{GroupCommit, QUEUE_FILES, QUEUE_REDO, RETRY_TICKS};
use crate::disk::{DiskOp, DiskRequest};
use crate::path::DiskPath;

pub(super) fn path() -> DiskPath {
    DiskPath::new("redo.in-use").expect("a legal path")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Marker {
    /// It is not written before this tick.
    Absent(u64),
    /// It is being written by the request with this token.
    Writing(u64),
    Present,
}

impl GroupCommit {
    /// Whether the machine records that its redo files exist. A host allows it only once no build
    /// without such records can open the folder.
    pub fn set_file_records(&mut self, is_allowed: bool) {
        self.has_file_records = is_allowed;
    }

    /// Creates the marker, once both files exist. The request shares the queue of the batches, so
    /// it precedes the first.
    pub(super) fn write_marker(&mut self, out: &mut Vec<DiskRequest>) {
        if self.has_file_records && matches!(self.marker, Marker::Absent(tick) if self.now >= tick)
        {
            let create = DiskOp::Replace {
                path: path(),
                data: Vec::new(),
            };
            let token = self.submit_own(QUEUE_REDO, create, out);
            self.marker = Marker::Writing(token);
        }
    }

    /// Batches go on without the marker. Retries are rare, because batches wait behind them.
    pub(super) fn on_marker_written(&mut self, has_succeeded: bool) {
        self.marker = if has_succeeded {
            Marker::Present
        } else {
            Marker::Absent(self.now + 50 * RETRY_TICKS)
        };
    }

    pub(super) fn remove_marker(&mut self, out: &mut Vec<DiskRequest>) {
        let root = DiskPath::root();
        self.submit_own(QUEUE_FILES, DiskOp::Remove { path: path() }, out);
        self.submit_own(QUEUE_FILES, DiskOp::SyncDir { path: root }, out);
        self.changes_left += 2;
    }
}
