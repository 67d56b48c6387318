//! Assigns a disk queue to each of the core's small files.
//!
//! A completion names only its queue, so no two files may share one. A single enum makes a
//! duplicate number a compile error.

use biplane_journal::QueueId;

/// The bit that distinguishes these queues from those of the planes and the redo files.
const CORE_QUEUE_BIT: u64 = 1 << 60;

/// The small files of the core, each with the number of its queue.
#[derive(Clone, Copy, Debug)]
pub(in crate::core::agreement) enum FileQueue {
    RootUser = 0,
    DiskTestWrite = 1,
    ViewFloor = 2,
    OffsetJumpsFlag = 3,
    LevelRecord = 4,
    OldCopyCounters = 5,
    Freeze = 6,
    Origin = 9,
    HistoryId = 12,
    UsedKeys = 14,
    RootPasswordReset = 20,
}

impl FileQueue {
    pub(in crate::core::agreement) const fn id(self) -> QueueId {
        QueueId(CORE_QUEUE_BIT | self as u64)
    }
}
