//! Chooses which disk request runs next, so that bulk work does not delay the writes and syncs that
//! clients wait for.
//!
//! Requests belong to queues. A queue runs one request at a time, on any free thread. Each class of
//! requests has a bounded number of threads, so a burst in one class never starves another. When
//! many syncs wait, they share one sync of the whole file system. While writes or syncs are late,
//! uncached reads, state transfers and compressions run one at a time.
//!
//! Those classes are *bulk* work, which `BulkThrottle` limits. A request is *late* after
//! `LATE_TICKS`, and a queue is *ready* while its first request waits for a thread.

mod bulk_throttle;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use biplane_journal::{Chunk, DiskOp, DiskRequest, GroupCommit, QueueId};
use biplane_partition_plane::QueueClass;

use self::bulk_throttle::{BulkThrottle, LATE_TICKS};

const URGENT_THREADS: usize = 8;
const WRITE_THREADS: usize = 4;
const OTHER_THREADS: usize = 8;
/// Each compression keeps a CPU busy.
const COMPRESSION_THREADS: usize = 2;
/// The size of the largest write that may run right after its predecessor, without being scheduled.
const SMALL_WRITE_MAX: u64 = 64 << 10;
/// Syncing one file costs a disk about as much as writing this many bytes.
const SYNC_COST_BYTES: u64 = 256 << 10;

/// Work for one disk thread. This is not a job of the core.
#[derive(Debug)]
pub enum Job {
    /// A request with its own sync, if it needs one.
    One(DiskRequest),
    /// Requests that one sync may make durable together, in any order.
    Shared(Vec<DiskRequest>),
}

/// The classes of requests, in the order in which free threads take them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Class {
    /// Metadata, the redo file, and the files that all partitions share.
    Urgent,
    /// Unsynced writes.
    Write,
    /// Syncs that an acknowledgement waits for.
    Commit,
    /// Removals, cached reads, and reads that writes wait for.
    Other,
    /// Any other sync.
    Sync,
    /// Requests of class `Sync` while they run as one shared sync.
    Shared,
    /// Reads for polls, peers and the scrub that the page cache may be unable to answer.
    UncachedRead,
    /// Background reads and unsynced background writes, such as the staging of a state transfer.
    Background,
    /// The compression of a segment that a state transfer or a repair has written.
    Compression,
}

impl Class {
    const ALL: [Self; 9] = [
        Self::Urgent,
        Self::Write,
        Self::Commit,
        Self::Other,
        Self::Sync,
        Self::Shared,
        Self::UncachedRead,
        Self::Background,
        Self::Compression,
    ];

    fn is_bulk(self) -> bool {
        matches!(
            self,
            Self::UncachedRead | Self::Background | Self::Compression
        )
    }

    fn of(request: &DiskRequest) -> Self {
        let queue = request.queue;
        // `GroupCommit` writes the redo files on its urgent queue. On its other queue it copies
        // their writes to the prepare logs, which no client waits for.
        let is_redo_write_back = GroupCommit::owns(queue) && !GroupCommit::is_urgent(queue);
        let purpose = QueueClass::of(queue);
        if !is_redo_write_back && (purpose == QueueClass::Shared || !QueueClass::is_of_plane(queue))
        {
            return Self::Urgent;
        }
        match &request.op {
            _ if purpose == QueueClass::Compression => Self::Compression,
            DiskOp::Write { sync: false, .. } if purpose != QueueClass::Background => Self::Write,
            DiskOp::Write { sync: true, .. } if QueueClass::is_of_prepare_log(queue) => {
                Self::Commit
            }
            DiskOp::Truncate { .. } => Self::Commit,
            DiskOp::Write { sync: true, .. }
            | DiskOp::Sync { .. }
            | DiskOp::SyncDir { .. }
            | DiskOp::Replace { .. }
            | DiskOp::CreateDirs { .. } => Self::Sync,
            DiskOp::Write { .. } => Self::Background,
            DiskOp::Read { .. } if purpose == QueueClass::Background => Self::Background,
            DiskOp::Read { .. } if QueueClass::is_of_readers(queue) => Self::UncachedRead,
            DiskOp::Read { .. }
            | DiskOp::Rename { .. }
            | DiskOp::Remove { .. }
            | DiskOp::RemoveTree { .. } => Self::Other,
        }
    }
}

/// A queue with requests that wait or run.
#[derive(Debug)]
struct QueueState {
    waiting: VecDeque<DiskRequest>,
    class: Class,
    /// A number that orders the ready queues of a class, oldest first.
    ticket: u64,
    /// The tick at which it became ready.
    since: u64,
    running: usize,
}

/// The queues of one class.
#[derive(Debug, Default)]
struct ClassState {
    /// The ready queues, by ticket.
    ready: BTreeMap<u64, QueueId>,
    /// Requests in the ready queues.
    waiting: usize,
    /// The number of queues that are running.
    running: usize,
}

/// The disk requests of a node that have not completed.
#[derive(Debug)]
pub struct Scheduler {
    syncs_max: usize,
    /// The least number of waiting syncs that are replaced by one shared sync, or `None` if the
    /// file system cannot do that.
    shared_sync_min: Option<usize>,
    /// The number of syncs that must wait in addition, because a shared sync also writes out all
    /// dirty pages.
    shared_sync_extra: usize,
    queues: BTreeMap<QueueId, QueueState>,
    classes: [ClassState; Class::ALL.len()],
    /// The last ticket that was given out.
    tickets: u64,
    now: u64,
    throttle: BulkThrottle,
}

impl Scheduler {
    /// Creates a scheduler with `syncs_max` threads for the syncs that acknowledgements wait for,
    /// and as many for all other syncs. The latter are shared once twice that number wait.
    pub fn new(syncs_max: usize) -> Self {
        Self {
            syncs_max,
            shared_sync_min: Some(2 * syncs_max),
            shared_sync_extra: 0,
            queues: BTreeMap::new(),
            classes: Default::default(),
            tickets: 0,
            now: 0,
            throttle: BulkThrottle::default(),
        }
    }

    /// Gives each request its own sync from now on.
    pub fn stop_sharing(&mut self) {
        self.shared_sync_min = None;
    }

    /// Sets the time, in ticks. Without these calls no request is ever late.
    pub fn tick(&mut self, now: u64) {
        self.now = self.now.max(now);
        let is_late =
            |state: &QueueState| !state.class.is_bulk() && self.now - state.since >= LATE_TICKS;
        self.throttle
            .tick(self.now, || self.queues.values().any(is_late));
    }

    /// Whether the driver should read no more from the disk than a request asks for.
    pub fn throttles_reads(&self) -> bool {
        self.throttle.is_on(self.now)
    }

    /// Updates the cost of a shared sync from the dirty pages of all programs on the machine. Calls
    /// `dirty_bytes` only if enough syncs wait to be shared.
    pub fn update_shared_sync_cost(&mut self, dirty_bytes: impl FnOnce() -> u64) {
        if self.should_share(0) {
            self.shared_sync_extra = (dirty_bytes() / SYNC_COST_BYTES) as usize;
        }
    }

    fn should_share(&self, extra: usize) -> bool {
        let syncs = self.classes[Class::Sync as usize].waiting;
        self.shared_sync_min
            .is_some_and(|shared_sync_min| syncs >= shared_sync_min + extra)
    }

    /// Whether a queue has nothing waiting or running.
    pub fn is_idle(&self, queue: QueueId) -> bool {
        !self.queues.contains_key(&queue)
    }

    /// Puts a request behind the others of its queue.
    pub fn submit(&mut self, request: DiskRequest) {
        let queue = request.queue;
        let Some(state) = self.queues.get_mut(&queue) else {
            let class = Class::of(&request);
            return self.make_ready(queue, class, VecDeque::from([request]));
        };
        let is_flush =
            Class::of(&request) == Class::Write && request.op.path().name().ends_with(".log");
        state.waiting.push_back(request);
        if state.running > 0 {
            return;
        }
        let class_state = &mut self.classes[state.class as usize];
        class_state.waiting += 1;
        // Acknowledged messages would wait for the sync ahead of them in their queue, and so for
        // all waiting syncs. The queue therefore moves to a higher class.
        if is_flush && state.class == Class::Sync {
            class_state.ready.remove(&state.ticket);
            class_state.waiting -= state.waiting.len();
            let waiting = std::mem::take(&mut state.waiting);
            self.make_ready(queue, Class::Commit, waiting);
        }
    }

    /// Submits a read that the page cache can answer, which need not wait behind uncached reads.
    pub fn submit_cached(&mut self, read: DiskRequest) {
        let is_read = matches!(Class::of(&read), Class::UncachedRead | Class::Background);
        if self.is_idle(read.queue) && is_read {
            self.make_ready(read.queue, Class::Other, VecDeque::from([read]))
        } else {
            self.submit(read)
        }
    }

    fn make_ready(&mut self, queue: QueueId, class: Class, waiting: VecDeque<DiskRequest>) {
        self.tickets += 1;
        let class_state = &mut self.classes[class as usize];
        class_state.ready.insert(self.tickets, queue);
        class_state.waiting += waiting.len();
        let state = QueueState {
            waiting,
            class,
            ticket: self.tickets,
            since: self.now,
            running: 0,
        };
        self.queues.insert(queue, state);
    }

    /// Whether [`Self::next_job`] would return a job.
    pub fn has_job(&self) -> bool {
        self.next_class().is_some()
    }

    fn next_class(&self) -> Option<Class> {
        let should_share = self.should_share(self.shared_sync_extra);
        Class::ALL.into_iter().find(|class| {
            let class_state = &self.classes[*class as usize];
            let threads = match class {
                Class::Shared => return should_share && class_state.running == 0,
                Class::Sync if should_share => 0,
                Class::Urgent => URGENT_THREADS,
                Class::Write => WRITE_THREADS,
                Class::Other => OTHER_THREADS,
                Class::Commit | Class::Sync => self.syncs_max,
                Class::UncachedRead | Class::Background => self.throttle.threads(self.now),
                Class::Compression => self.throttle.threads(self.now).min(COMPRESSION_THREADS),
            };
            class_state.waiting > 0 && class_state.running < threads
        })
    }

    /// Returns work for a free thread. Call [`Self::finish`] for each of its requests afterwards.
    pub fn next_job(&mut self) -> Option<Job> {
        let class = self.next_class()?;
        if class != Class::Shared {
            return self.start(class, class).map(Job::One);
        }
        let mut requests = Vec::new();
        while let Some(first) = self.start(Class::Sync, Class::Shared) {
            let queue = first.queue;
            let may_join = is_unordered(&first);
            requests.push(first);
            while may_join && let Some(next) = self.take_next_if(queue, is_unordered) {
                requests.push(next);
            }
        }
        Some(Job::Shared(requests))
    }

    /// Starts the first request of the oldest queue that is ready in class `ready_in`, and counts
    /// it as running in class `runs_in`.
    fn start(&mut self, ready_in: Class, runs_in: Class) -> Option<DiskRequest> {
        let class_state = &mut self.classes[ready_in as usize];
        let (_, queue) = class_state.ready.pop_first()?;
        let state = self.queues.get_mut(&queue)?;
        class_state.waiting -= state.waiting.len();
        self.classes[runs_in as usize].running += 1;
        state.class = runs_in;
        state.running = 1;
        state.waiting.pop_front()
    }

    fn take_next_if(
        &mut self,
        queue: QueueId,
        is_wanted: fn(&DiskRequest) -> bool,
    ) -> Option<DiskRequest> {
        let state = self.queues.get_mut(&queue)?;
        state.waiting.front().filter(|next| is_wanted(next))?;
        state.running += 1;
        state.waiting.pop_front()
    }

    /// Returns the next request of a running queue, if it is a small write. The small writes at the
    /// end of a flush then complete together with its first write.
    pub fn next_small_write(&mut self, queue: QueueId) -> Option<DiskRequest> {
        self.take_next_if(queue, Self::is_small_write)
    }

    /// Whether a request writes a few pages and does not wait for the disk.
    pub fn is_small_write(request: &DiskRequest) -> bool {
        matches!(&request.op, DiskOp::Write { data, sync: false, .. }
            if (1..=SMALL_WRITE_MAX).contains(&Chunk::total(data)))
    }

    /// Records that a request of this queue has completed.
    ///
    /// # Panics
    /// When none was running.
    pub fn finish(&mut self, queue: QueueId) {
        let state = self.queues.get_mut(&queue).expect("a request runs");
        state.running -= 1;
        if state.running > 0 {
            return;
        }
        self.classes[state.class as usize].running -= 1;
        let waiting = std::mem::take(&mut state.waiting);
        match waiting.front().map(Class::of) {
            Some(class) => self.make_ready(queue, class, waiting),
            None => _ = self.queues.remove(&queue),
        }
    }
}

/// Whether a request may become durable before earlier such requests of its queue.
fn is_unordered(request: &DiskRequest) -> bool {
    match request.op {
        DiskOp::Sync { .. } | DiskOp::SyncDir { .. } => true,
        // The redo file keeps these writes until all of them are synced.
        DiskOp::Write { .. } => GroupCommit::owns(request.queue),
        _ => false,
    }
}
