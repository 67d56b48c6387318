//! The disk queues of the core's small files.

use biplane_journal::QueueId;

/// Sets these queues apart from those of the planes and the group commit.
const CORE_MARK: u64 = 1 << 60;

/// A completion names its file only by the queue, so no two files may share one.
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
