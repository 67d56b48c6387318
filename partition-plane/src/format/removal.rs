//! The only way in which messages leave a partition's files.
//!
//! Whoever removes, cuts, overwrites or sets aside messages names a [`Reason`]. The table in
//! `docs/protocol/removal.md` has the evidence that each one needs. Files without messages go by
//! the free functions, which refuse the others.

use biplane_journal::{Chunk, DiskOp, DiskPath};

use super::paths::{self, Paths, STAGING};
use super::tail;

/// A file that no data folder has.
const NEVER_WRITTEN: &str = "refused-rename";

/// Stands between a partition's id and a number, in the name of a folder that is being removed.
const DELETED: &str = ".deleted.";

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
    /// They were set aside behind a torn write, and the segments have synced them again.
    Refetched,
    /// They are not synced, and no checkpoint names their ops.
    BeyondCheckpoint,
    /// They were read, and do not verify.
    Damaged,
    /// An operator has given them up.
    DamageAccepted,
    /// They are gap batches, or have a verified and synced copy in the next segment.
    Shed,
    /// There are none: it is the reserved space behind the end of a sealed segment.
    Unused,
    /// They are records of the tail log that their partitions have synced, or need no more.
    Covered,
}

impl Reason {
    pub(crate) fn remove_segment(self, paths: &Paths, start: u64) -> [DiskOp; 2] {
        let [log, index] = paths.segment(start);
        [self.remove_file(log), discard(index)]
    }

    pub(crate) fn remove_file(self, path: DiskPath) -> DiskOp {
        self.logged(DiskOp::Remove { path })
    }

    /// Removes a partition's folder. A crash can leave any subset of a tree that is being removed,
    /// such as a segment without the files that name its partition. So the folder first gets,
    /// durably, a name that no partition opens. `number` keeps that name apart from earlier ones.
    pub(crate) fn remove_folder(self, paths: &Paths, number: u64) -> [DiskOp; 3] {
        let deleted = paths.dir().with_suffix(&format!("{DELETED}{number}"));
        let deleted = deleted.expect("a suffix of allowed characters");
        [
            self.set_aside(paths.dir().clone(), deleted.clone()),
            paths::sync_dir(paths.parent()),
            self.remove_tree(deleted),
        ]
    }

    pub(crate) fn remove_tree(self, path: DiskPath) -> DiskOp {
        self.logged(DiskOp::RemoveTree { path })
    }

    pub(crate) fn cut(self, path: DiskPath, len: u64) -> DiskOp {
        self.logged(DiskOp::Truncate { path, len })
    }

    pub(crate) fn overwrite(self, path: DiskPath, position: u64, data: Vec<Chunk>) -> DiskOp {
        self.logged(paths::write(path, position, data, true))
    }

    pub(crate) fn replace(self, path: DiskPath, content: Vec<u8>) -> DiskOp {
        self.logged(paths::replace(path, content))
    }

    pub(crate) fn set_aside(self, from: DiskPath, to: DiskPath) -> DiskOp {
        self.logged(DiskOp::Rename { from, to })
    }

    fn logged(self, op: DiskOp) -> DiskOp {
        tracing::debug!(reason = ?self, act = ?op.verb(), path = %op.path(), "messages are to go");
        op
    }
}

/// Removes a file that holds no messages.
pub(crate) fn discard(path: DiskPath) -> DiskOp {
    without_reason(DiskOp::Remove { path })
}

/// Shortens a file that holds no messages.
pub(crate) fn trim(path: DiskPath, len: u64) -> DiskOp {
    without_reason(DiskOp::Truncate { path, len })
}

/// Removes a folder that was never put in place.
pub(crate) fn discard_folder(path: DiskPath) -> DiskOp {
    without_reason(DiskOp::RemoveTree { path })
}

/// Gives a temporary file or folder its final name.
pub(crate) fn put_in_place(from: DiskPath, to: DiskPath) -> DiskOp {
    without_reason(DiskOp::Rename { from, to })
}

/// A release build goes on: the same bug would stop every replica, at every start.
fn without_reason(op: DiskOp) -> DiskOp {
    debug_assert!(!needs_reason(&op), "{} needs a reason", op.path());
    guarded(op)
}

fn needs_reason(op: &DiskOp) -> bool {
    let has_suffix = |suffix: &&str| op.path().name().ends_with(suffix);
    match op {
        DiskOp::RemoveTree { .. } | DiskOp::Rename { .. } => {
            ![STAGING, ".tmp", ".next"].iter().any(has_suffix)
        }
        _ => [".log", ".wal", tail::SUFFIX].iter().any(has_suffix),
    }
}

/// `op`, or in its place one that changes nothing.
fn guarded(op: DiskOp) -> DiskOp {
    if !needs_reason(&op) {
        return op;
    }
    tracing::error!(
        act = ?op.verb(), path = %op.path(),
        "refused to take messages without a reason; this is a bug, please report it"
    );
    match op {
        // Later steps count on the new name, and may cut the other copy. So this one must fail.
        DiskOp::Rename { .. } => DiskOp::Read {
            path: DiskPath::new(NEVER_WRITTEN).expect("letters and a dash"),
            offset: 0,
            len: 1,
        },
        _ => paths::sync_dir(DiskPath::root()),
    }
}

/// The path that `op` acts on; for a rename, the new one.
pub(crate) fn target(op: &DiskOp) -> &DiskPath {
    match op {
        DiskOp::Rename { to, .. } => to,
        other => other.path(),
    }
}

/// The partition whose folder [`Reason::remove_folder`] has given this name.
pub(crate) fn deleted_partition(name: &str) -> Option<u32> {
    let (partition, number) = name.split_once(DELETED)?;
    number.parse::<u64>().ok().and(partition.parse().ok())
}

/// Whether `op` is the rename with which [`Reason::remove_folder`] begins.
pub(crate) fn begins_folder_removal(op: &DiskOp) -> bool {
    matches!(op, DiskOp::Rename { to, .. } if deleted_partition(to.name()).is_some())
}

/// Whether `op` sets a segment aside.
pub(crate) fn sets_segment_aside(op: &DiskOp) -> bool {
    matches!(op, DiskOp::Rename { to, .. } if paths::is_fenced_segment(to))
}

#[cfg(test)]
mod tests {
    use biplane_journal::{Disk as _, DiskRequest, MemoryDisk, QueueId};

    use super::*;
    use crate::format::testing::PARTITION;

    #[test]
    fn a_refused_act_leaves_the_messages_and_only_a_rename_fails() {
        let paths = Paths::new(PARTITION);
        for file in [paths.log(0), paths.file("prepares.wal")] {
            let path = || file.clone();
            let folder = paths.dir().clone();
            let to = paths.log(9);
            for (op, succeeds) in [
                (DiskOp::Remove { path: path() }, true),
                (
                    DiskOp::Truncate {
                        path: path(),
                        len: 1,
                    },
                    true,
                ),
                (DiskOp::RemoveTree { path: folder }, true),
                (DiskOp::Rename { from: path(), to }, false),
            ] {
                let mut disk = MemoryDisk::new();
                disk.put(&file, b"messages");
                disk.submit(DiskRequest {
                    queue: QueueId(1),
                    token: 1,
                    op: guarded(op),
                });
                while disk.step() {}
                assert_eq!(disk.poll().unwrap().result.is_ok(), succeeds);
                assert_eq!(disk.get(&file).unwrap(), b"messages");
            }
        }
    }

    #[test]
    #[cfg_attr(debug_assertions, should_panic(expected = "needs a reason"))]
    fn a_segment_is_not_discarded_without_a_reason() {
        let op = discard(Paths::new(PARTITION).log(0));
        assert!(matches!(op, DiskOp::SyncDir { .. }));
    }
}
