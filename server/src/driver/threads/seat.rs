//! Chooses the thread of each connection, its *seat*, and moves the connection's tasks when that
//! changes.
//!
//! A connection runs on the event loop's thread, because a hop to another thread costs more than a
//! small request. While it moves many bytes for each wake-up, it runs on a thread that is chosen
//! round-robin, so that its copying and TLS do not delay the loop.

use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;

use futures::channel::oneshot;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::Threads;
use crate::driver::os::traffic::Traffic;

/// The average bytes per wake-up at which a connection leaves the loop's thread.
const LEAVING_BYTES: u64 = 16 << 10;
/// The average below which it returns. The gap keeps it from moving back and forth.
const RETURNING_BYTES: u64 = LEAVING_BYTES / 4;
/// The number of wake-ups over which the moving average is taken.
const WINDOW: u64 = 16;

/// The recent traffic of a connection, and the thread that follows from it.
#[derive(Default)]
struct SeatState {
    /// The connection's total bytes at its last wake-up.
    bytes: u64,
    /// The moving average of the bytes per wake-up.
    average: u64,
    /// The round-robin ticket of a busy connection; `None` on the loop's thread.
    ticket: Option<usize>,
}

impl SeatState {
    /// Counts a wake-up, at which the connection has moved `bytes` in total. Returns its ticket, or
    /// 0 for the loop's thread.
    fn on_wake(&mut self, bytes: u64, next_ticket: impl FnOnce() -> usize) -> usize {
        let moved = bytes.saturating_sub(std::mem::replace(&mut self.bytes, bytes));
        self.average = (self.average * (WINDOW - 1) + moved) / WINDOW;
        if self.average >= LEAVING_BYTES {
            self.ticket.get_or_insert_with(next_ticket);
        } else if self.average < RETURNING_BYTES {
            self.ticket = None;
        }
        self.ticket.unwrap_or(0)
    }
}

/// The thread assignment of one connection. All tasks that are spawned on it run on the same
/// thread.
pub(crate) struct Seat {
    threads: Arc<Threads>,
    traffic: Arc<Traffic>,
    state: Mutex<SeatState>,
}

impl Seat {
    /// Creates a seat. A connection with a TLS handshake (`has_handshake`) counts as busy from the
    /// start.
    pub(crate) fn new(
        threads: &Arc<Threads>,
        traffic: Arc<Traffic>,
        has_handshake: bool,
    ) -> Arc<Self> {
        let mut state = SeatState::default();
        if has_handshake {
            (state.average, state.ticket) = (LEAVING_BYTES, Some(threads.next_ticket()));
        }
        Arc::new(Self {
            threads: Arc::clone(threads),
            traffic,
            state: Mutex::new(state),
        })
    }

    /// Starts a task of the connection. The task continues even if the receiver of its result is
    /// dropped.
    pub(crate) fn spawn<T: Send + 'static>(
        self: &Arc<Self>,
        task: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, result) = oneshot::channel();
        // The task is boxed first, because an async block that awaits a captured future stores it
        // twice.
        let task = Box::pin(task);
        let task = Box::pin(async move { drop(sender.send(task.await)) });
        match self.threads.count() {
            1 => self.threads.spawn(0, task),
            _ => Arc::clone(self).run_on(self.wanted_thread(), task),
        }
        result
    }

    /// Runs `task` on the thread `here`, until the connection belongs on another one. A socket
    /// registers with the reactor of the thread that waits for it, so a task moves simply by being
    /// polled there.
    fn run_on(self: Arc<Self>, here: usize, mut task: BoxFuture<'static, ()>) {
        let threads = Arc::clone(&self.threads);
        let stay = async move {
            let next = poll_fn(|context| match self.wanted_thread() {
                thread if thread == here => task.as_mut().poll(context).map(|()| None),
                thread => Poll::Ready(Some(thread)),
            });
            if let Some(thread) = next.await {
                self.run_on(thread, task);
            }
        };
        threads.spawn(here, Box::pin(stay));
    }

    fn wanted_thread(&self) -> usize {
        let mut state = self.state.lock();
        let bytes = self.traffic.read.load(Relaxed) + self.traffic.written.load(Relaxed);
        state.on_wake(bytes, || self.threads.next_ticket()) % self.threads.in_use()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_keeps_one_thread_while_it_is_busy_and_then_returns() {
        let (mut state, mut bytes, mut tickets) = (SeatState::default(), 0, 1..);
        let mut threads_for = |sizes: &[u64]| {
            let wake = |size: &u64| {
                bytes += size;
                state.on_wake(bytes, || tickets.next().expect("a number"))
            };
            let mut threads: Vec<_> = sizes.iter().cycle().take(200).map(wake).collect();
            threads.dedup();
            threads
        };
        assert_eq!(threads_for(&[500]), [0]);
        assert_eq!(threads_for(&[1 << 20, 256, 0]), [1]);
        assert_eq!(threads_for(&[LEAVING_BYTES / 2]), [1]);
        assert_eq!(threads_for(&[500]), [1, 0]);
        assert_eq!(threads_for(&[1 << 20]), [2]);
    }
}
