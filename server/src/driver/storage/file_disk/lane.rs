//! One disk thread and the requests that wait for it.
//!
//! Waking a thread and being woken by it costs more than a copy to or from the page cache. So the
//! caller executes such a request itself if nothing is ahead of it and it has little else to do.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use biplane_journal::{DiskCompletion, DiskRequest};
use crossbeam::channel::{self, Receiver, RecvTimeoutError, Sender};
use parking_lot::Mutex;

use super::execute::Worker;
use crate::driver::os::mailbox::Post;

/// Requests that may wait for a thread whose disk keeps up.
const WAITING_MAX: usize = 8;
/// A thread without work closes deleted files after this long.
const IDLE_PERIOD: Duration = Duration::from_millis(500);

/// The handle of one thread.
pub(super) struct Lane {
    requests: Sender<DiskRequest>,
    shared: Arc<Shared>,
    thread: thread::JoinHandle<()>,
}

struct Shared {
    worker: Mutex<Worker>,
    /// Requests that were given to the thread and whose completions are not posted.
    pending: AtomicUsize,
    completions: Post<DiskCompletion>,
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
        let shared = Arc::new(Shared {
            worker: Mutex::new(worker),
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
            && let Some(mut worker) = shared.worker.try_lock()
            && worker.is_quick(&request.op)
        {
            shared.completions.post(worker.execute(request, false));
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
                    self.worker.lock().idle();
                    continue;
                }
                Err(RecvTimeoutError::Disconnected) => return,
            };
            let (queue, mut worker) = (request.queue, self.worker.lock());
            done.push(worker.execute(request, requests.len() > WAITING_MAX));
            next = requests.try_recv().ok();
            // The small writes that end a flush wake the loop together with its first.
            let follows = |it: &DiskRequest| it.queue == queue && Worker::is_small_write(&it.op);
            if done.len() < WAITING_MAX && next.as_ref().is_some_and(follows) {
                continue;
            }
            drop(worker);
            let count = done.len();
            // The woken loop may take this CPU at once. If it found the lane busy then, it would
            // hand over its next request too, and so each one after.
            self.completions.post_all(done.drain(..), || {
                self.pending.fetch_sub(count, Ordering::AcqRel);
            });
        }
    }
}
