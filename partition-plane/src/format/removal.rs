//! The only way in which messages leave a partition's files.
//!
//! Whoever removes, cuts, overwrites or sets aside messages names a [`Reason`]. The table in
//! `docs/protocol/removal.md` has the evidence that each one needs. Files without messages go by
//! the free functions, which refuse the others.

use biplane_journal::{Chunk, DiskOp, DiskPath};

use super::paths::{self, Paths, STAGING};

/// Why messages may go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The partition's log has committed a purge.
    Purged,
    /// The partition's log has committed a drop marker.
    Dropped,
    /// Confirmed metadata says that they are due, and the log cannot carry a marker.
    DueUnlogged,
    /// The end file records that their removal had begun.
    RemovalResumed,
    /// Metadata has committed the deletion of the partition.
    Deleted,
    /// The folder is of a partition that this node's metadata does not know.
    Foreign,
    /// Verified state of a peer takes their place.
    Installed,
    /// They contradict the group's log.
    Diverged,
    /// A write that was not synced did not reach the disk.
    Torn,
    /// They are not synced, and no checkpoint names their ops.
    BeyondCheckpoint,
    /// They were read, and do not verify.
    Damaged,
    /// An operator has given them up.
    DamageAccepted,
    /// They are gap batches, or have a verified and synced copy in the next segment.
    Shed,
}

impl Reason {
    pub(crate) fn remove_segment(self, paths: &Paths, start: u64) -> [DiskOp; 2] {
        let [log, index] = paths.segment(start);
        [self.remove_file(log), discard(index)]
    }

    pub(crate) fn remove_file(self, path: DiskPath) -> DiskOp {
        self.logged(DiskOp::Remove { path })
    }

    pub(crate) fn remove_folder(self, paths: &Paths) -> DiskOp {
        let path = paths.dir().clone();
        self.logged(DiskOp::RemoveTree { path })
    }

    pub(crate) fn cut(self, path: DiskPath, len: u64) -> DiskOp {
        self.logged(DiskOp::Truncate { path, len })
    }

    pub(crate) fn overwrite(self, path: DiskPath, position: u64, data: Vec<Chunk>) -> DiskOp {
        self.logged(paths::write(path, position, data, true))
    }

    pub(crate) fn set_aside(self, from: DiskPath, to: DiskPath) -> DiskOp {
        self.logged(DiskOp::Rename { from, to })
    }

    fn logged(self, op: DiskOp) -> DiskOp {
        tracing::debug!(reason = ?self, act = ?op.verb(), path = %op.path(), "messages are to go");
        op
    }
}

fn without_messages(path: DiskPath) -> DiskPath {
    let has_messages = path.name().ends_with(".log") || path.name().ends_with(".wal");
    debug_assert!(!has_messages, "{path} needs a reason");
    path
}

fn temporary(path: DiskPath) -> DiskPath {
    let mut suffixes = [STAGING, ".tmp", ".next"].into_iter();
    let is_temporary = suffixes.any(|suffix| path.name().ends_with(suffix));
    debug_assert!(is_temporary, "{path} needs a reason");
    path
}

/// Removes a file that holds no messages.
pub(crate) fn discard(path: DiskPath) -> DiskOp {
    let path = without_messages(path);
    DiskOp::Remove { path }
}

/// Shortens a file that holds no messages.
pub(crate) fn trim(path: DiskPath, len: u64) -> DiskOp {
    let path = without_messages(path);
    DiskOp::Truncate { path, len }
}

/// Removes a folder that was never put in place.
pub(crate) fn discard_folder(path: DiskPath) -> DiskOp {
    let path = temporary(path);
    DiskOp::RemoveTree { path }
}

/// Gives a temporary file or folder its final name.
pub(crate) fn put_in_place(from: DiskPath, to: DiskPath) -> DiskOp {
    let from = temporary(from);
    DiskOp::Rename { from, to }
}

/// Whether `op` sets a segment aside.
pub(crate) fn sets_segment_aside(op: &DiskOp) -> bool {
    matches!(op, DiskOp::Rename { to, .. } if paths::is_fenced_segment(to))
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;
    use crate::format::testing::PARTITION;

    #[test]
    #[should_panic(expected = "needs a reason")]
    fn a_segment_is_not_discarded_without_a_reason() {
        discard(Paths::new(PARTITION).log(0));
    }
}
