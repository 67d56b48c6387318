//! Assigns a disk queue to each of the core's small files.
//!
//! A completion names only its queue, so no two files may share one. A single enum makes a
//! duplicate number a compile error.

use biplane_journal::QueueId;

/// The bit that distinguishes these queues from those of the planes and the redo files.
const CORE_MARK: u64 = 1 << 60;

/// The small files of the core, each with the number of its queue.
#[derive(Clone, Copy, Debug)]
pub(in crate::core::agreement) enum FileQueue {
    Root = 0,
    Probe = 1,
    ViewFloor = 2,
    Jumps = 3,
    Level = 4,
    Counters = 5,
    Freeze = 6,
    Origin = 9,
    HistoryId = 12,
    Keys = 14,
    RootOrder = 20,
}

impl FileQueue {
    pub(in crate::core::agreement) const fn id(self) -> QueueId {
        QueueId(CORE_MARK | self as u64)
    }
}
