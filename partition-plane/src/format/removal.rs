//! Builds every disk request (`DiskOp`, here also "op") that destroys messages, so that each one is
//! logged with a reason.
//!
//! Code that removes, truncates, overwrites or quarantines messages must call a method of
//! [`RemovalReason`]. The table in `docs/protocol/removal.md` lists the evidence that each reason
//! needs. Files without messages use the free functions, which reject a path that can contain
//! messages.

use biplane_journal::{Chunk, DiskErrorKind, DiskOp, DiskPath};

use super::paths::{self, Paths, STAGING};
use super::tail_log;

/// A file that no data folder has, so that reading it always fails.
const NEVER_WRITTEN: &str = "refused-rename";

/// The text between the partition id and a number, in the name of a folder that is being removed.
const DELETED: &str = ".deleted.";

/// The error of a rename to another file system, or of a folder in a lower layer of an overlay.
const EXDEV: i32 = 18;
/// The error of a rename of a mount point.
const EBUSY: i32 = 16;

/// Why messages may be removed. The names of the variants appear in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RemovalReason {
    /// The partition's log has committed a purge.
    Purged,
    /// The partition's log has committed a drop marker.
    Dropped,
    /// Retention is due by topic options that a read index has confirmed, and the log cannot carry
    /// a drop marker, for example because of an Apache Iggy peer.
    DueUnlogged,
    /// The segment manifest (`segments.end`) records that their removal had begun before a restart.
    RemovalResumed,
    /// Metadata has committed the deletion of the partition.
    Deleted,
    /// The folder belongs to a partition that this node's metadata does not know.
    Foreign,
    /// The verified state of a peer replaces them.
    Installed,
    /// They precede the state that a peer offers, and its transfer needs their space.
    Superseded,
    /// They contradict the group's log.
    Diverged,
    /// They belong to an unsynced write that did not fully reach the disk.
    Torn,
    /// Only failed flushes have written them, so the partition does not list their segment.
    Unfinished,
    /// They were placed before their commit, no flush has completed them, and the prepare log has
    /// no reference to them.
    Unflushed,
    /// They were quarantined after a torn write, and have since been fetched and synced again.
    Refetched,
    /// They are not synced, and no checkpoint says which ops of the partition's log wrote them.
    BeyondCheckpoint,
    /// They were read, and do not verify.
    Damaged,
    /// An operator has accepted their loss.
    DamageAccepted,
    /// A segment is being split around a gap run, to free the run's space. The truncated bytes are
    /// gap batches, or have a verified and synced copy in a later segment.
    Shed,
    /// No messages are affected: only the preallocated space after the end of a sealed segment.
    Unused,
    /// They are tail log records or kept commits that their partitions have synced, or no longer
    /// need.
    Covered,
}

impl RemovalReason {
    pub(crate) fn remove_segment(self, paths: &Paths, start: u64) -> [DiskOp; 2] {
        let [log, index] = paths.segment(start);
        [self.remove_file(log), discard(index)]
    }

    pub(crate) fn remove_file(self, path: DiskPath) -> DiskOp {
        self.logged(DiskOp::Remove { path })
    }

    /// Removes a partition's folder. A crash can leave any subset of a tree that is being removed,
    /// such as a segment without the files that name its partition. So the folder is first renamed,
    /// durably, to a name that no partition opens. `number` makes that name unique.
    pub(crate) fn remove_folder(self, paths: &Paths, number: u64) -> [DiskOp; 3] {
        // The number 0 is that of the removal marker.
        let deleted = deleted_name(paths.dir(), number.max(1));
        [
            self.move_away(paths.dir().clone(), deleted.clone()),
            paths::sync_dir(paths.parent()),
            self.remove_tree(deleted),
        ]
    }

    pub(crate) fn remove_tree(self, path: DiskPath) -> DiskOp {
        self.logged(DiskOp::RemoveTree { path })
    }

    pub(crate) fn truncate(self, path: DiskPath, len: u64) -> DiskOp {
        self.logged(DiskOp::Truncate { path, len })
    }

    pub(crate) fn overwrite(self, path: DiskPath, position: u64, data: Vec<Chunk>) -> DiskOp {
        self.logged(paths::write(path, position, data, true))
    }

    pub(crate) fn replace(self, path: DiskPath, content: Vec<u8>) -> DiskOp {
        self.logged(paths::replace(path, content))
    }

    /// Renames a file or folder to a name that no partition reads, usually to quarantine it.
    pub(crate) fn move_away(self, from: DiskPath, to: DiskPath) -> DiskOp {
        self.logged(DiskOp::Rename { from, to })
    }

    fn logged(self, op: DiskOp) -> DiskOp {
        tracing::debug!(reason = ?self, act = ?op.verb(), path = %op.path(), "messages are to go");
        op
    }
}

/// Removes a file that contains no messages.
pub(crate) fn discard(path: DiskPath) -> DiskOp {
    without_reason(DiskOp::Remove { path })
}

/// Truncates a file that contains no messages.
pub(crate) fn trim(path: DiskPath, len: u64) -> DiskOp {
    without_reason(DiskOp::Truncate { path, len })
}

/// Removes a temporary folder that never got its final name.
pub(crate) fn discard_folder(path: DiskPath) -> DiskOp {
    without_reason(DiskOp::RemoveTree { path })
}

/// Gives a temporary file or folder its final name.
pub(crate) fn rename_temporary(from: DiskPath, to: DiskPath) -> DiskOp {
    without_reason(DiskOp::Rename { from, to })
}

/// Checks that `op` cannot destroy messages. Only a debug build panics: the bug would recur on
/// every replica and at every start, so a panic would keep a whole cluster down.
fn without_reason(op: DiskOp) -> DiskOp {
    debug_assert!(!needs_reason(&op), "{} needs a reason", op.path());
    guarded(op)
}

/// Whether the path of `op` can contain messages, going by its suffix.
fn needs_reason(op: &DiskOp) -> bool {
    let has_suffix = |suffix: &&str| op.path().name().ends_with(suffix);
    match op {
        // These suffixes mark staged files, temporary files, and a folder that is being built to
        // replace a quarantined one.
        DiskOp::RemoveTree { .. } | DiskOp::Rename { .. } => {
            ![STAGING, ".tmp", ".next"].iter().any(has_suffix)
        }
        // These are segments, prepare logs and tail log files.
        _ => [".log", ".wal", tail_log::SUFFIX].iter().any(has_suffix),
    }
}

/// Returns `op` or, if it would need a reason, a substitute that changes nothing.
fn guarded(op: DiskOp) -> DiskOp {
    if !needs_reason(&op) {
        return op;
    }
    tracing::error!(
        act = ?op.verb(), path = %op.path(),
        "refused to take messages without a reason; this is a bug, please report it"
    );
    match op {
        // Later steps assume that the renamed file exists, and may truncate the file from which its
        // messages were copied. So the substitute for a rename must fail.
        DiskOp::Rename { .. } => DiskOp::Read {
            path: DiskPath::new(NEVER_WRITTEN).expect("letters and a dash"),
            offset: 0,
            len: 1,
        },
        _ => paths::sync_dir(DiskPath::root()),
    }
}

/// Returns the path that `op` acts on. For a rename that is the new path.
pub(crate) fn target(op: &DiskOp) -> &DiskPath {
    match op {
        DiskOp::Rename { to, .. } => to,
        other => other.path(),
    }
}

/// Whether `op` takes files away from their paths.
pub(crate) fn is_removal(op: &DiskOp) -> bool {
    matches!(
        op,
        DiskOp::Rename { .. } | DiskOp::Remove { .. } | DiskOp::RemoveTree { .. }
    )
}

/// Whether the path `file` names another file, or none, after `op`.
pub(crate) fn removes(op: &DiskOp, file: &DiskPath) -> bool {
    is_removal(op) && (file.is_within(op.path()) || file.is_within(target(op)))
}

/// Returns the partition id in a name that [`RemovalReason::remove_folder`] has given to a folder.
pub(crate) fn deleted_partition(name: &str) -> Option<u32> {
    let (partition, number) = name.split_once(DELETED)?;
    number.parse::<u64>().ok().and(partition.parse().ok())
}

/// Whether `op` is the last step of [`RemovalReason::remove_folder`].
pub(crate) fn removes_renamed_folder(op: &DiskOp) -> bool {
    let is_renamed = |name: &str| {
        // The number 0 is that of the removal marker.
        deleted_partition(name).is_some() && !name.ends_with(&format!("{DELETED}0"))
    };
    matches!(op, DiskOp::RemoveTree { path } if is_renamed(path.name()))
}

fn deleted_name(folder: &DiskPath, number: u64) -> DiskPath {
    let name = folder.with_suffix(&format!("{DELETED}{number}"));
    name.expect("a suffix of allowed characters")
}

/// Returns the *removal marker* of a partition's folder: an empty folder beside it, which exists
/// while it is being removed in place. It has the name of a deleted folder, so that a release that
/// does not know it removes it.
pub(crate) fn removal_marker(folder: &DiskPath) -> DiskPath {
    deleted_name(folder, 0)
}

/// Returns the ops that durably remove the removal marker of a partition's folder.
pub(crate) fn discard_removal_marker(folder: &DiskPath) -> [DiskOp; 2] {
    let path = removal_marker(folder);
    [DiskOp::RemoveTree { path }, sync_parent(folder)]
}

fn sync_parent(path: &DiskPath) -> DiskOp {
    paths::sync_dir(path.parent().unwrap_or_else(DiskPath::root))
}

/// Returns the ops that take the place of `op` after it has failed with `error`, or `None` if it
/// must be retried. Some renames can never succeed, such as that of a mount point.
pub(crate) fn fallback(op: &DiskOp, error: DiskErrorKind) -> Option<Vec<DiskOp>> {
    let is_deleted = |path: &DiskPath| deleted_partition(path.name()).is_some();
    match (op, error) {
        // A partition may be deleted before its folder was created.
        (DiskOp::Rename { to, .. }, DiskErrorKind::NotFound) if is_deleted(to) => Some(Vec::new()),
        (DiskOp::Rename { from, to }, _) if is_deleted(to) => Some(remove_in_place(from)),
        // A deletion must work on a full disk, so it does without the marker there.
        (DiskOp::CreateDirs { path }, DiskErrorKind::NoSpace) if is_deleted(path) => {
            Some(Vec::new())
        }
        // Recovery also quarantines the segments that it has found missing.
        (DiskOp::Rename { from, to }, DiskErrorKind::NotFound)
            if paths::is_quarantined_segment(to)
                || to.name().ends_with(paths::QUARANTINED_IN_PLACE)
                    && from.parent() == to.parent() =>
        {
            Some(Vec::new())
        }
        (DiskOp::Rename { from, to }, DiskErrorKind::Io(Some(EXDEV | EBUSY))) => {
            quarantine_in_place(from, paths::quarantine_number(&to.parent()?)?)
        }
        _ => None,
    }
}

/// Removes a partition's folder without renaming it. A crash can leave any subset of its files, so
/// the removal marker is durable first, and stays until their removal is durable.
fn remove_in_place(folder: &DiskPath) -> Vec<DiskOp> {
    let path = removal_marker(folder);
    let mut steps = vec![
        DiskOp::CreateDirs { path },
        RemovalReason::Deleted.remove_tree(folder.clone()),
        sync_parent(folder),
    ];
    steps.extend(discard_removal_marker(folder));
    steps
}

/// Quarantines a file, or the folder of a prepare log, that cannot move to the quarantine folder
/// with this number. Each file stays in its folder, under a name that no partition reads.
fn quarantine_in_place(path: &DiskPath, number: u64) -> Option<Vec<DiskOp>> {
    let files = if path.name().starts_with("prepares-") {
        // The log goes first, because a log without its witness would count as intact.
        let names = ["prepares.wal", "prepares.witness"];
        names.iter().flat_map(|name| path.join(name)).collect()
    } else {
        vec![path.clone()]
    };
    let suffix = format!(".{number}{}", paths::QUARANTINED_IN_PLACE);
    let mut steps = Vec::new();
    for from in files {
        let to = from.with_suffix(&suffix).ok()?;
        tracing::warn!(%to, "a file cannot leave its folder, and is quarantined there");
        let sync = sync_parent(&from);
        steps.extend([DiskOp::Rename { from, to }, sync]);
    }
    Some(steps)
}

#[cfg(test)]
mod tests {
    use biplane_journal::{Disk as _, DiskRequest, MemoryDisk, QueueId};

    use super::*;
    use crate::format::testing::PARTITION;

    #[test]
    fn a_rejected_op_leaves_the_messages_and_only_a_rename_fails() {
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
