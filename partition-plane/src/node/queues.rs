//! The disk queues of a group.

use biplane_journal::QueueId;

/// Top bit pattern of every disk queue of this plane.
const QUEUE_MARK: u64 = 1 << 62;
/// Distance between the queues of two groups. Odd, so that drivers that deal queues out to
/// threads by their number spread the same kind of work of many groups.
const QUEUE_STRIDE: u64 = 13;
const READ_QUEUES: u64 = 3;
const SYNC_QUEUES: u64 = 3;

/// What a disk queue is for, so that a driver can keep slow requests out of the way of quick ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum QueueClass {
    /// A file that all groups share.
    Shared,
    /// No client waits for its requests, which can take seconds.
    Background,
    /// Any other queue, also of another plane.
    Ordinary,
}

impl QueueClass {
    /// A host of several planes may add a multiple of this to the number of a group's queue, which
    /// keeps its class.
    pub const PERIOD: u64 = QUEUE_STRIDE;

    /// The class of `queue`.
    #[must_use]
    pub fn of(queue: QueueId) -> Self {
        match Queues::owner(queue) {
            Some(Queues::SHARED) => Self::Shared,
            Some(owner) if owner.spool() <= queue => Self::Background,
            _ => Self::Ordinary,
        }
    }

    /// Whether a partition plane uses `queue`.
    #[must_use]
    pub fn is_of_plane(queue: QueueId) -> bool {
        Queues::owner(queue).is_some()
    }

    /// Whether `queue` is that of a prepare log, whose syncs acknowledgements wait for.
    #[must_use]
    pub fn is_of_prepare_log(queue: QueueId) -> bool {
        Queues::owner(queue).is_some_and(|owner| owner.prepare_log() == queue)
    }

    /// Whether `queue` has only reads that no write waits for: of polls, peers and the scrub.
    #[must_use]
    pub fn is_of_readers(queue: QueueId) -> bool {
        let has_it = |owner: Queues| (0..READ_QUEUES).any(|turn| owner.reads(turn) == queue);
        Queues::owner(queue).is_some_and(has_it)
    }
}

/// The disk queues of one group. Requests of one queue are executed in order, and each queue
/// has one subject: what must be ordered shares a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Queues(u64);

impl Queues {
    /// The queues of what all groups share.
    pub(crate) const SHARED: Self = Self(0);

    /// The queues of the `slot`-th group opened since the node started, counted from 1; slots are
    /// never reused, so an answer for a closed group finds no owner.
    pub(crate) fn of_slot(slot: u64) -> Self {
        Self(slot)
    }

    /// Whose queue this is.
    pub(crate) fn owner(queue: QueueId) -> Option<Self> {
        (queue.0 >> 62 == 1).then_some(Self((queue.0 & !QUEUE_MARK) / QUEUE_STRIDE))
    }

    const fn queue(self, kind: u64) -> QueueId {
        QueueId(QUEUE_MARK | (self.0 * QUEUE_STRIDE + kind))
    }

    pub(crate) const fn superblock(self) -> QueueId {
        self.queue(0)
    }

    pub(crate) fn prepare_log(self) -> QueueId {
        self.queue(1)
    }

    /// Segments, folders and every script that moves files.
    pub(crate) const fn files(self) -> QueueId {
        self.queue(2)
    }

    pub(crate) const fn offsets(self) -> QueueId {
        self.queue(3)
    }

    /// One of several queues for reads, which need no order among themselves.
    pub(crate) fn reads(self, token: u64) -> QueueId {
        self.queue(4 + token % READ_QUEUES)
    }

    /// Spooling of a state transfer, and syncs that nothing waits for. This queue and the later
    /// ones are the background queues.
    pub(crate) const fn spool(self) -> QueueId {
        self.queue(7)
    }

    /// The first sync of a new segment.
    pub(crate) const fn anchor(self) -> QueueId {
        self.queue(8)
    }

    /// Removing old segments, and freeing the reserved space of sealed ones.
    pub(crate) const fn removal(self) -> QueueId {
        self.queue(9)
    }

    /// One of several queues for the syncs of small files and folders, which need no order.
    pub(crate) fn syncs(self, turn: u64) -> QueueId {
        self.queue(10 + turn % SYNC_QUEUES)
    }
}

/// Takes `token` out of the requests under way; `false` when it is not among them.
pub(crate) fn take_token(tokens: &mut Vec<u64>, token: u64) -> bool {
    let at = tokens.iter().position(|it| *it == token);
    at.map(|at| tokens.swap_remove(at)).is_some()
}
