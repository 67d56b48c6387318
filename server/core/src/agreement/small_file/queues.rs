//! Assigns a disk queue to each of the small files in which the agreement stores its state.
//!
//! When the disk reports that a request has completed, the agreement finds the file by the
//! request's queue, so no two files may share one. A single enum makes a duplicate number a compile
//! error.

use biplane_journal::QueueId;

/// The bit that distinguishes these queues from those of the planes and the redo files.
const CORE_QUEUE_BIT: u64 = 1 << 60;

/// The agreement's files, each with the number of its queue.
#[derive(Clone, Copy, Debug)]
pub(in crate::agreement) enum FileQueue {
    /// The name and the first password hash of root.
    RootUser = 0,
    /// The file that the node writes to test whether its disk works.
    DiskTestWrite = 1,
    /// The view floor.
    ViewFloor = 2,
    /// The level record, `roster.level`.
    LevelRecord = 4,
    /// Counters that only rise, by which nodes detect that a data folder is an old copy.
    OldCopyCounters = 5,
    /// The state of a freeze, which must survive a restart.
    Freeze = 6,
    /// The restore with which the cluster's history began.
    Origin = 9,
    /// The id of that history.
    HistoryId = 12,
    /// The record of the encryption keys that the cluster has used.
    UsedKeys = 14,
    /// An operator's pending command to reset root's password.
    RootPasswordReset = 20,
    /// The checksums of the root user's file.
    RootChecksums = 21,
}

impl FileQueue {
    pub(in crate::agreement) const fn id(self) -> QueueId {
        QueueId(CORE_QUEUE_BIT | self as u64)
    }
}
