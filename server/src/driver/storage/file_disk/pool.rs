//! The disk threads. Each takes whatever job the scheduler has next.
//!
//! There is always one thread more than are busy, so the scheduler's limits bound their number. The
//! threads start each other, because one that the loop started would inherit its CPU.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle, Thread, ThreadId};
use std::time::{Duration, Instant};

use biplane_journal::{DiskCompletion, DiskRequest, GroupCommit, QueueId};
use parking_lot::{Mutex, MutexGuard};

use super::execute::{Files, Worker};
use super::shared_sync;
use crate::core::disk::{Job, Scheduler};
use crate::driver::os::mailbox::Post;
use crate::driver::os::platform;

/// Requests of one queue whose completions wake the loop together.
const TOGETHER_MAX: usize = 8;
/// A thread without work frees its memory after this long.
const IDLE_PERIOD: Duration = Duration::from_millis(500);

pub(super) struct Pool {
    state: Mutex<State>,
    files: Arc<Files>,
    completions: Post<DiskCompletion>,
}

struct State {
    scheduler: Scheduler,
    threads: Vec<JoinHandle<()>>,
    /// Those of them that have a job.
    busy: usize,
    /// Those that sleep or are about to; the last has slept the shortest.
    idle: Vec<Thread>,
    /// One is woken at a time, and it wakes the next.
    waking: Option<ThreadId>,
    /// Those of the machine, once they were looked up in this tick.
    dirty_bytes: Option<u64>,
    is_closed: bool,
}

impl Pool {
    pub(super) fn start(
        scheduler: Scheduler,
        files: Arc<Files>,
        completions: Post<DiskCompletion>,
    ) -> io::Result<Arc<Self>> {
        let state = State {
            scheduler,
            threads: Vec::new(),
            busy: 0,
            idle: Vec::new(),
            waking: None,
            dirty_bytes: None,
            is_closed: false,
        };
        let pool = Arc::new(Self {
            state: Mutex::new(state),
            files,
            completions,
        });
        pool.add_thread(&mut pool.state.lock())?;
        Ok(pool)
    }

    fn add_thread(self: &Arc<Self>, state: &mut State) -> io::Result<()> {
        let pool = Arc::clone(self);
        let builder = thread::Builder::new().name(format!("disk-{}", state.threads.len()));
        state.threads.push(builder.spawn(move || pool.serve())?);
        Ok(())
    }

    /// Whether all completions of a queue are posted.
    pub(super) fn is_idle(&self, queue: QueueId) -> bool {
        self.state.lock().scheduler.is_idle(queue)
    }

    pub(super) fn submit(&self, requests: impl Iterator<Item = DiskRequest>) {
        let mut state = self.state.lock();
        for request in requests {
            // A client waits for both mirrors of a batch, so the second does not wait until the
            // thread of the first has woken.
            if GroupCommit::is_urgent(request.queue) {
                state.waking = None;
            }
            state.scheduler.submit(request);
        }
        wake_one(state);
    }

    pub(super) fn submit_cached(&self, read: DiskRequest) {
        let mut state = self.state.lock();
        state.scheduler.submit_cached(read);
        wake_one(state);
    }

    pub(super) fn tick(&self, now: u64) {
        self.files.handles.tick(now);
        let mut state = self.state.lock();
        state.scheduler.tick(now);
        state.dirty_bytes = None;
        let throttles = state.scheduler.throttles_reads();
        self.files
            .throttles_reads
            .store(throttles, Ordering::Relaxed);
        wake_one(state);
    }

    /// The threads end once they have executed what is queued.
    pub(super) fn close(&self) -> Vec<JoinHandle<()>> {
        let mut state = self.state.lock();
        state.is_closed = true;
        state.idle.iter().for_each(Thread::unpark);
        std::mem::take(&mut state.threads)
    }

    fn serve(self: Arc<Self>) {
        let mut worker = Worker::new(Arc::clone(&self.files));
        let mut next = None;
        let mut done = Vec::new();
        let mut queues = Vec::new();
        while let Some(job) = next.take().or_else(|| self.wait(&mut worker)) {
            self.execute(job, &mut worker, &mut done);
            let sweeps = self.files.handles.claim_sweep();
            queues.extend(done.iter().map(|completion| completion.queue));
            // The woken loop may take this CPU at once. If it found the queue busy then, it would
            // hand over its next request too, and so each one after.
            self.completions.post_all(done.drain(..), || {
                let mut state = self.state.lock();
                state.busy -= 1;
                for queue in queues.drain(..) {
                    state.scheduler.finish(queue);
                }
                next = self.take_job(&mut state);
                // That next request should come to this thread, which needs no wake-up.
                if next.is_none() && !sweeps {
                    state.idle.push(thread::current());
                }
                wake_one(state);
            });
            if sweeps {
                self.files.handles.sweep();
            }
        }
    }

    fn execute(&self, job: Job, worker: &mut Worker, done: &mut Vec<DiskCompletion>) {
        match job {
            Job::One(request) => {
                let queue = request.queue;
                done.push(worker.execute(request));
                let follower = || self.state.lock().scheduler.next_small_write(queue);
                for request in std::iter::from_fn(follower).take(TOGETHER_MAX - 1) {
                    done.push(worker.execute(request));
                }
            }
            Job::Shared(requests) => {
                done.extend(shared_sync::execute(requests, worker));
                if !self.files.systems.can_share() {
                    self.state.lock().scheduler.stop_sharing();
                }
            }
        }
    }

    fn take_job(self: &Arc<Self>, state: &mut State) -> Option<Job> {
        let look_up = || platform::dirty_bytes().unwrap_or(0);
        let dirty_bytes = || *state.dirty_bytes.get_or_insert_with(look_up);
        state.scheduler.update_shared_sync_cost(dirty_bytes);
        let job = state.scheduler.next_job()?;
        state.busy += 1;
        if state.busy == state.threads.len() && !state.is_closed {
            // The next job waits for a thread that exists.
            let _ = self.add_thread(state);
        }
        Some(job)
    }

    /// Sleeps until there is a job; `None` when the pool is closed.
    fn wait(self: &Arc<Self>, worker: &mut Worker) -> Option<Job> {
        let (own, idle_since) = (thread::current(), Instant::now());
        let mut has_memory = true;
        loop {
            let mut state = self.state.lock();
            state.waking.take_if(|woken| *woken == own.id());
            let place = state.idle.iter().rposition(|idle| idle.id() == own.id());
            if let Some(place) = place {
                state.idle.remove(place);
            }
            let job = self.take_job(&mut state);
            if job.is_some() || state.is_closed {
                wake_one(state);
                return job;
            }
            let place = place.unwrap_or(state.idle.len());
            state.idle.insert(place, own.clone());
            drop(state);
            if idle_since.elapsed() >= IDLE_PERIOD && std::mem::take(&mut has_memory) {
                worker.release_memory();
            }
            if has_memory {
                thread::park_timeout(IDLE_PERIOD)
            } else {
                thread::park()
            }
        }
    }
}

/// Wakes a thread if a job waits for one. It does so without the lock, which that thread needs.
fn wake_one(mut state: MutexGuard<'_, State>) {
    if state.waking.is_none()
        && state.scheduler.has_job()
        && let Some(sleeper) = state.idle.pop()
    {
        state.waking = Some(sleeper.id());
        drop(state);
        sleeper.unpark();
    }
}
