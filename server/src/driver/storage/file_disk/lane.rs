//! One disk thread and the requests that wait for it.
//!
//! Waking a thread and being woken by it costs more than a copy to or from the page cache. So the
//! caller executes such a request itself if nothing is ahead of it and it has little else to do.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use biplane_journal::{DiskCompletion, DiskRequest};
use crossbeam::channel::{self, Receiver, RecvTimeoutError, Sender};
use parking_lot::Mutex;

use super::execute::Worker;
use crate::driver::os::mailbox::Post;

/// Requests that may wait for a thread whose disk keeps up.
const WAITING_MAX: usize = 8;
/// A thread without work closes deleted files after this long.
const IDLE_PERIOD: Duration = Duration::from_millis(500);
/// The kernel delays writes to the page cache when the disk is behind. After a request that took
/// this long, the caller leaves all to the thread for [`REST_FACTOR`] times as long.
const SLOW: Duration = Duration::from_millis(2);
const REST_FACTOR: u32 = 20;

/// The handle of one thread.
pub(super) struct Lane {
    requests: Sender<DiskRequest>,
    shared: Arc<Shared>,
    thread: thread::JoinHandle<()>,
}

struct Shared {
    state: Mutex<State>,
    /// Requests that were given to the thread and whose completions are not posted.
    pending: AtomicUsize,
    completions: Post<DiskCompletion>,
}

struct State {
    worker: Worker,
    /// Until then the caller executes nothing.
    rest_until: Instant,
}

impl std::fmt::Debug for Lane {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Lane")
    }
}

impl Lane {
    pub(super) fn start(
        name: String,
        worker: Worker,
        completions: Post<DiskCompletion>,
    ) -> io::Result<Self> {
        let (requests, receiver) = channel::unbounded();
        let rest_until = Instant::now();
        let shared = Arc::new(Shared {
            state: Mutex::new(State { worker, rest_until }),
            pending: AtomicUsize::new(0),
            completions,
        });
        let own = Arc::clone(&shared);
        let thread = thread::Builder::new().name(name);
        let thread = thread.spawn(move || own.serve(&receiver))?;
        Ok(Self {
            requests,
            shared,
            thread,
        })
    }

    /// Executes `request` after those that were submitted before.
    pub(super) fn submit(&self, request: DiskRequest, is_caller_busy: bool) {
        let shared = &self.shared;
        if !is_caller_busy
            && shared.pending.load(Ordering::Acquire) == 0
            && let Some(mut state) = shared.state.try_lock()
            && let start = Instant::now()
            && start >= state.rest_until
            && state.worker.is_quick(&request.op)
        {
            shared.completions.post(state.execute(request, false));
            let took = start.elapsed();
            if took > SLOW {
                state.rest_until = start + took * REST_FACTOR;
            }
            return;
        }
        shared.pending.fetch_add(1, Ordering::AcqRel);
        // The thread ends only after the sender is dropped, so this cannot fail.
        let _ = self.requests.send(request);
    }

    /// The thread ends once it has executed what is queued.
    pub(super) fn close(self) -> thread::JoinHandle<()> {
        self.thread
    }
}

impl Shared {
    fn serve(&self, requests: &Receiver<DiskRequest>) {
        let (mut next, mut done) = (None, Vec::new());
        loop {
            let request = match next
                .take()
                .map_or_else(|| requests.recv_timeout(IDLE_PERIOD), Ok)
            {
                Ok(request) => request,
                Err(RecvTimeoutError::Timeout) => {
                    self.state.lock().worker.idle();
                    continue;
                }
                Err(RecvTimeoutError::Disconnected) => return,
            };
            let (queue, mut state) = (request.queue, self.state.lock());
            done.push(state.execute(request, requests.len() > WAITING_MAX));
            next = requests.try_recv().ok();
            // The small writes that end a flush wake the loop together with its first.
            let follows = |it: &DiskRequest| it.queue == queue && Worker::is_small_write(&it.op);
            if done.len() < WAITING_MAX && next.as_ref().is_some_and(follows) {
                continue;
            }
            drop(state);
            let count = done.len();
            // The woken loop may take this CPU at once. If it found the lane busy then, it would
            // hand over its next request too, and so each one after.
            self.completions.post_all(done.drain(..), || {
                self.pending.fetch_sub(count, Ordering::AcqRel);
            });
        }
    }
}

impl State {
    fn execute(&mut self, request: DiskRequest, is_behind: bool) -> DiskCompletion {
        let DiskRequest { queue, token, op } = request;
        let result = self.worker.execute(op, queue, is_behind);
        DiskCompletion {
            queue,
            token,
            result,
        }
    }
}
