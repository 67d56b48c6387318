//! Assigns ids to the disk queues of each group.
//!
//! The host runs the requests of one queue in order, and different queues in parallel. A queue's id
//! encodes its group and its purpose, so the plane can route a completion and the host can
//! prioritise a request without a table.

use biplane_journal::QueueId;

/// The top bits of every queue id of a partition plane.
const QUEUE_TAG: u64 = 1 << 62;
/// The distance between the queue ids of two groups. It is odd, so that a host which assigns queues
/// to threads by id does not put the same kind of queue of all groups on one thread.
const QUEUE_STRIDE: u64 = 15;
const READ_QUEUES: u64 = 3;
const SYNC_QUEUES: u64 = 3;

/// The purpose of a disk queue, by which a host can keep slow requests from delaying quick ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum QueueClass {
    /// The queue writes a file that all groups of the node use.
    Shared,
    /// No client waits for its requests, which can take seconds.
    Background,
    /// Any other queue, including those of the metadata plane.
    Ordinary,
    /// Each request is a read of no bytes, which asks the host to compress that segment file before
    /// it answers. A lack of space must fail the request. Only a plane that
    /// [compresses](crate::RecoveryOptions::compresses) uses such a queue.
    Compression,
}

impl QueueClass {
    /// A host with several planes may add a multiple of this to the id of a group's queue. The
    /// queue keeps its class.
    pub const PERIOD: u64 = QUEUE_STRIDE;

    /// Returns the class of `queue`.
    #[must_use]
    pub fn of(queue: QueueId) -> Self {
        match Queues::owner(queue) {
            Some(Queues::SHARED) => Self::Shared,
            Some(owner) if owner.compression() == queue => Self::Compression,
            Some(owner) if owner.background() <= queue => Self::Background,
            _ => Self::Ordinary,
        }
    }

    /// Whether a partition plane uses `queue`.
    #[must_use]
    pub fn is_of_plane(queue: QueueId) -> bool {
        Queues::owner(queue).is_some()
    }

    /// Whether `queue` belongs to a prepare log. Acknowledgements wait for its syncs.
    #[must_use]
    pub fn is_of_prepare_log(queue: QueueId) -> bool {
        Queues::owner(queue).is_some_and(|owner| owner.prepare_log() == queue)
    }

    /// Whether `queue` has only reads that no write waits for: those for polls, peers and the
    /// scrub.
    #[must_use]
    pub fn is_of_readers(queue: QueueId) -> bool {
        let has_it = |owner: Queues| (0..READ_QUEUES).any(|number| owner.reads(number) == queue);
        Queues::owner(queue).is_some_and(has_it)
    }
}

/// The disk queues of one group. Requests that must run in order share a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Queues(u64);

impl Queues {
    /// The queues of the files that all groups share.
    pub(crate) const SHARED: Self = Self(0);

    /// Returns the queues of the `slot`-th group opened since the node started, counted from 1.
    /// These numbers are never reused, so a late completion for a closed group reaches no other
    /// group.
    pub(crate) fn of_slot(slot: u64) -> Self {
        Self(slot)
    }

    /// Returns the set that `queue` belongs to, or `None` if no partition plane uses it.
    pub(crate) fn owner(queue: QueueId) -> Option<Self> {
        (queue.0 >> 62 == 1).then_some(Self((queue.0 & !QUEUE_TAG) / QUEUE_STRIDE))
    }

    const fn queue(self, kind: u64) -> QueueId {
        QueueId(QUEUE_TAG | (self.0 * QUEUE_STRIDE + kind))
    }

    pub(crate) const fn superblock(self) -> QueueId {
        self.queue(0)
    }

    pub(crate) fn prepare_log(self) -> QueueId {
        self.queue(1)
    }

    /// Returns the queue for segments and folders, and for every series of requests that moves
    /// files.
    pub(crate) const fn files(self) -> QueueId {
        self.queue(2)
    }

    /// Returns the queue for the files of consumer offsets.
    pub(crate) const fn offsets(self) -> QueueId {
        self.queue(3)
    }

    /// Returns one of several queues for reads, which need no order among themselves.
    pub(crate) fn reads(self, token: u64) -> QueueId {
        self.queue(4 + token % READ_QUEUES)
    }

    /// Returns the queue for the files that a state transfer stages, and for syncs that no client
    /// waits for. The next three kinds of queues also belong to the background class.
    pub(crate) const fn background(self) -> QueueId {
        self.queue(7)
    }

    /// Returns the queue that syncs the first batches of a new segment, ahead of its sync round, so
    /// that the next roll need not wait for the disk.
    pub(crate) const fn early_sync(self) -> QueueId {
        self.queue(8)
    }

    /// Returns the queue that removes old segments, and frees the preallocated space of sealed
    /// ones.
    pub(crate) const fn removal(self) -> QueueId {
        self.queue(9)
    }

    /// Returns one of several queues for the syncs of small files and folders, which need no order.
    pub(crate) fn syncs(self, number: u64) -> QueueId {
        self.queue(10 + number % SYNC_QUEUES)
    }

    /// Returns the queue for the compression of segments. That can take many seconds, for which no
    /// sync round may wait.
    pub(crate) const fn compression(self) -> QueueId {
        self.queue(13)
    }
}

/// Removes `token` from a list of requests in flight. Returns `false` if it is not in the list.
pub(crate) fn take_token(tokens: &mut Vec<u64>, token: u64) -> bool {
    let at = tokens.iter().position(|it| *it == token);
    at.map(|at| tokens.swap_remove(at)).is_some()
}
