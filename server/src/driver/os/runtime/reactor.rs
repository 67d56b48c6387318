//! The reactor: how a node's thread waits for its sockets, timers and tasks with one system call.
//!
//! # The problem
//!
//! The async runtime's own reactor re-arms a socket, a timer descriptor and an event descriptor for
//! each wait, which is half of the system calls of a small request. This reactor registers each
//! socket once with `mio`, edge-triggered, and keeps its timers in a map.
//!
//! It runs as one more task on the thread's executor, [`Reactor::drive`], and blocks the whole
//! thread while it waits. So it must know whether any other task is runnable, which the executor
//! does not tell it. Every other task of the thread is therefore of one of two kinds:
//!
//! - A *tracked* task ([`Reactor::track`]) runs on the executor, with a waker that also counts it
//!   as runnable here.
//! - A *direct* task ([`Reactor::spawn_direct`]) is polled by `drive` itself, which saves each
//!   wake-up two passes through the executor's queues. The tasks that every request passes are
//!   direct.
//!
//! A task that is started in another way may stay unpolled for up to [`WAIT_MAX`].
//!
//! # Example
//!
//! 1. No task is runnable. `drive` sets `is_waiting`, checks the tasks and timers once more, and
//!    blocks until the next timer is due.
//! 2. A request arrives. The wait returns, marks the socket as readable, and wakes the connection's
//!    task.
//! 3. `drive` polls that task, which reads the request and wakes the node's event loop. In the next
//!    round the loop handles the request and submits a disk write. `is_waiting` is false, so the
//!    wake-up made no system call.
//! 4. Nothing is runnable, so `drive` blocks again.
//! 5. A disk thread finishes the write and wakes the loop. It queues the task first, then finds
//!    `is_waiting` set, and interrupts the wait. Had it come just before step 4 set the flag, the
//!    check after setting it would have found the task.
//!
//! # Invariants
//!
//! The tests are in this file, unless another is named.
//!
//! - `runnable` counts each woken tracked task once, and never a task that has ended. A count that
//!   is too low would stall a task, and one that is too high would keep the thread from sleeping:
//!   `a_task_counts_once_while_runnable_and_never_after_its_end`.
//! - A wake-up from another thread reaches its task, and a busy direct task starves no other:
//!   `direct_and_tracked_tasks_timers_and_other_threads_all_get_their_turn`.
//! - A thread that is never idle still checks its sockets and timers, and a dropped timer leaves no
//!   entry: `timers_fire_beside_a_task_that_never_waits_and_leave_nothing`.
//! - A socket loses no event when it moves to another thread's reactor, including the end of its
//!   stream: `a_socket_moves_between_threads_and_sees_an_end_that_came_with_its_last_bytes` in
//!   `tcp.rs`.
//! - A socket that never blocks cannot occupy the thread:
//!   `a_socket_that_never_blocks_moves_one_slice_in_each_round` in `slice.rs`.
//! - No other module of the server starts a task on the runtime itself:
//!   `the_runtime_is_named_in_one_file` in `server/tests/tidy.rs`.

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::os::fd::RawFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use async_task::Runnable;
use futures::task::AtomicWaker;
use mio::unix::SourceFd;
use mio::{Events, Interest, Registry, Token};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use super::spin::{SPIN_MAX, Spin};
use crate::driver::os::platform;

/// The maximum number of events that one wait returns.
const EVENTS_MAX: usize = 1024;
/// A thread that always has a runnable task checks its sockets and timers this often.
const BUSY_PERIOD: Duration = Duration::from_millis(1);
/// The longest wait, and so the longest delay of a task that an embedding program starts itself.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// The token of the event with which another thread interrupts a wait.
const INTERRUPT: Token = Token(0);

thread_local! {
    static OWN: OnceCell<Arc<Reactor>> = const { OnceCell::new() };
    static SPUN: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Returns how long the calling thread has busy-polled since the last call.
pub(crate) fn take_spin_time() -> Duration {
    SPUN.take()
}

/// The readiness of one direction of a socket.
#[derive(Debug, Default)]
pub(super) struct Readiness {
    /// The number of events so far. If it changes during a system call, that call's `WouldBlock`
    /// may already be outdated.
    pub(super) events: u64,
    /// Whether a read or write would block.
    pub(super) is_blocked: bool,
    /// Whether the stream has ended or failed. No further event will report that.
    pub(super) is_closed: bool,
    pub(super) waiters: Vec<Waker>,
}

impl Readiness {
    pub(super) fn wake_later(&mut self, waker: &Waker) {
        if !self.waiters.iter().any(|waiter| waiter.will_wake(waker)) {
            self.waiters.push(waker.clone());
        }
    }
}

/// The readiness of a socket for reading and for writing, in that order.
pub(super) type Directions = Arc<Mutex<[Readiness; 2]>>;

/// Waits for the sockets and timers of one thread.
#[derive(Debug)]
pub(super) struct Reactor {
    poll: Mutex<(mio::Poll, Events)>,
    registry: Registry,
    interrupt: mio::Waker,
    /// Whether the thread is blocked in a wait, or about to be, so that a wake-up must interrupt
    /// it.
    is_waiting: AtomicBool,
    /// The number of tracked tasks that were woken and not yet polled.
    runnable: AtomicUsize,
    /// The direct tasks that were woken and not yet polled, in the order of their wake-ups.
    direct_tasks: Mutex<VecDeque<Runnable>>,
    next_key: AtomicUsize,
    sockets: Mutex<FxHashMap<Token, Directions>>,
    timers: Mutex<BTreeMap<(Instant, usize), Waker>>,
}

impl Reactor {
    pub(super) fn new() -> io::Result<Arc<Self>> {
        let poll = mio::Poll::new()?;
        Ok(Arc::new(Self {
            registry: poll.registry().try_clone()?,
            interrupt: mio::Waker::new(poll.registry(), INTERRUPT)?,
            poll: Mutex::new((poll, Events::with_capacity(EVENTS_MAX))),
            is_waiting: AtomicBool::new(false),
            runnable: AtomicUsize::new(0),
            direct_tasks: Mutex::default(),
            next_key: AtomicUsize::new(INTERRUPT.0 + 1),
            sockets: Mutex::default(),
            timers: Mutex::default(),
        }))
    }

    /// Returns the reactor of the calling thread, if it has one.
    pub(super) fn own() -> Option<Arc<Self>> {
        OWN.with(|own| own.get().cloned())
    }

    /// Makes this the reactor of the calling thread, which must then run [`Self::drive`].
    pub(super) fn install(self: &Arc<Self>) {
        OWN.with(|own| drop(own.set(Arc::clone(self))));
    }

    /// Returns the calling thread's reactor, or else the executor's. In tools and embedding
    /// programs the executor has none, so this starts a shared reactor on a thread of its own.
    pub(super) fn own_or_shared() -> io::Result<Arc<Self>> {
        static SHARED: Mutex<Option<Arc<Reactor>>> = Mutex::new(None);
        if let Some(own) = Self::own().or_else(|| super::EXECUTOR.get().cloned()) {
            return Ok(own);
        }
        let mut shared = SHARED.lock();
        if let Some(shared) = &*shared {
            return Ok(Arc::clone(shared));
        }
        let reactor = Self::new()?;
        let driven = Arc::clone(&reactor);
        let thread = std::thread::Builder::new().name("reactor".to_owned());
        thread.spawn(move || {
            loop {
                driven.wait(WAIT_MAX, &mut Vec::new());
            }
        })?;
        Ok(Arc::clone(shared.insert(reactor)))
    }

    /// Runs the reactor forever. Each round waits for events if needed, polls the direct tasks, and
    /// yields to the tracked ones.
    pub(super) async fn drive(&self, mut spin: Option<Spin>) {
        let mut check_at = Instant::now();
        let mut woken = Vec::new();
        let mut round = VecDeque::new();
        loop {
            if !self.has_runnable() {
                check_at = self.idle(spin.as_mut(), &mut woken) + BUSY_PERIOD;
            } else if Instant::now() >= check_at {
                check_at = self.wait(Duration::ZERO, &mut woken) + BUSY_PERIOD;
            }
            super::slice::begin_round();
            // Only the tasks woken so far run in this round, so one that wakes itself cannot starve
            // the others.
            std::mem::swap(&mut round, &mut self.direct_tasks.lock());
            let is_round_empty = round.is_empty();
            while let Some(task) = round.pop_front() {
                task.run();
            }
            if is_round_empty || self.runnable.load(SeqCst) != 0 {
                super::yield_now().await;
            }
        }
    }

    fn has_runnable(&self) -> bool {
        self.runnable.load(SeqCst) != 0 || !self.direct_tasks.lock().is_empty()
    }

    /// Starts a task that [`Self::drive`] polls itself. If the task panics, `drive` ends too.
    pub(super) fn spawn_direct(
        self: &Arc<Self>,
        future: impl Future<Output = ()> + Send + 'static,
    ) {
        let reactor = Arc::clone(self);
        let (runnable, task) = async_task::spawn(future, move |runnable| {
            reactor.direct_tasks.lock().push_back(runnable);
            reactor.interrupt();
        });
        task.detach();
        runnable.schedule();
    }

    /// Waits for work, and busy-polls first if `spin` allows it. Returns the current time.
    fn idle(&self, spin: Option<&mut Spin>, woken: &mut Vec<Waker>) -> Instant {
        let Some(spin) = spin else {
            return self.wait(WAIT_MAX, woken);
        };
        let began = Instant::now();
        let mut now = began;
        if spin.is_due(began, platform::runnable_threads) {
            while !self.has_runnable() && now - began < SPIN_MAX {
                now = self.wait(Duration::ZERO, woken);
            }
            SPUN.set(SPUN.get() + (now - began));
        }
        if now == began || !self.has_runnable() {
            now = self.wait(WAIT_MAX, woken);
        }
        spin.record_wait(now - began);
        now
    }

    /// Blocks for at most `longest`, and not at all if a task is runnable. Then it wakes the tasks
    /// whose sockets or timers are ready, and returns the current time.
    fn wait(&self, longest: Duration, woken: &mut Vec<Waker>) -> Instant {
        let mut guard = self.poll.lock();
        let (poll, events) = &mut *guard;
        loop {
            // The flag is set before the checks below. So another thread's new task or timer is
            // either seen there, or that thread sees the flag and interrupts the wait.
            self.is_waiting.store(!longest.is_zero(), SeqCst);
            let next = self.timers.lock().first_key_value().map(|(key, _)| key.0);
            let limit = match next {
                _ if longest.is_zero() || self.has_runnable() => Duration::ZERO,
                Some(at) => at.saturating_duration_since(Instant::now()).min(longest),
                None => longest,
            };
            match poll.poll(events, Some(limit)) {
                Ok(()) => break,
                // After the process was suspended, poll again: it must see the data that arrived
                // meanwhile before its timeouts fire.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => panic!("cannot wait for sockets: {error}"),
            }
        }
        self.is_waiting.store(false, SeqCst);
        let sockets = self.sockets.lock();
        for event in events.iter() {
            let Some(socket) = sockets.get(&event.token()) else {
                continue;
            };
            let flags = [
                (event.is_readable(), event.is_read_closed()),
                (event.is_writable(), event.is_write_closed()),
            ];
            for (direction, (is_ready, is_closed)) in socket.lock().iter_mut().zip(flags) {
                direction.is_closed |= is_closed || event.is_error();
                if is_ready || direction.is_closed {
                    direction.events += 1;
                    direction.is_blocked = false;
                    if !direction.waiters.is_empty() {
                        woken.append(&mut direction.waiters);
                    }
                }
            }
        }
        drop(sockets);
        let (now, mut timers) = (Instant::now(), self.timers.lock());
        while let Some(due) = timers.first_entry().filter(|it| it.key().0 <= now) {
            woken.push(due.remove());
        }
        drop(timers);
        woken.drain(..).for_each(Waker::wake);
        now
    }

    /// Ends the current wait, if there is one. Only the first caller makes the system call.
    fn interrupt(&self) {
        if self.is_waiting.load(SeqCst) && self.is_waiting.swap(false, SeqCst) {
            // Should this fail, the wait still ends at its limit.
            let _ = self.interrupt.wake();
        }
    }

    /// Registers a socket. Its first event reports what it is already ready for.
    pub(super) fn add_socket(&self, socket: RawFd, state: &Directions) -> io::Result<Token> {
        let token = Token(self.next_key.fetch_add(1, Relaxed));
        self.sockets.lock().insert(token, Arc::clone(state));
        let both = Interest::READABLE | Interest::WRITABLE;
        let added = self.registry.register(&mut SourceFd(&socket), token, both);
        added.inspect_err(|_| self.remove_socket(socket, token))?;
        Ok(token)
    }

    pub(super) fn remove_socket(&self, socket: RawFd, token: Token) {
        let _ = self.registry.deregister(&mut SourceFd(&socket));
        self.sockets.lock().remove(&token);
    }

    pub(super) fn add_timer(&self, at: Instant, waker: Waker) -> usize {
        let key = self.next_key.fetch_add(1, Relaxed);
        self.timers.lock().insert((at, key), waker);
        self.interrupt();
        key
    }

    pub(super) fn remove_timer(&self, at: Instant, key: usize) {
        self.timers.lock().remove(&(at, key));
    }

    /// Wraps `future` so that this thread does not block while it is runnable, and passes it to
    /// `spawn`.
    pub(super) fn track<F, T>(
        self: &Arc<Self>,
        future: F,
        spawn: impl FnOnce(Tracked<F>) -> T,
    ) -> T {
        let state = Arc::new(TaskState {
            reactor: Arc::clone(self),
            is_runnable: AtomicBool::new(true),
            executor: AtomicWaker::new(),
        });
        self.runnable.fetch_add(1, SeqCst);
        let handle = spawn(Tracked {
            future: Box::pin(future),
            waker: Waker::from(Arc::clone(&state)),
            state,
        });
        self.interrupt();
        handle
    }
}

/// The waker of a tracked task. It counts the task as runnable, and then wakes it on the executor.
struct TaskState {
    reactor: Arc<Reactor>,
    /// Stays set once the task has ended, so that late wake-ups do not count.
    is_runnable: AtomicBool,
    executor: AtomicWaker,
}

impl Wake for TaskState {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_runnable.swap(true, SeqCst) {
            self.reactor.runnable.fetch_add(1, SeqCst);
            self.executor.wake();
            self.reactor.interrupt();
        }
    }
}

/// A task whose wake-ups are counted.
pub(super) struct Tracked<F> {
    future: Pin<Box<F>>,
    waker: Waker,
    state: Arc<TaskState>,
}

impl<F: Future> Future for Tracked<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.get_mut();
        this.state.executor.register(context.waker());
        // The flag is cleared before the poll, so that a wake-up during the poll counts again.
        if this.state.is_runnable.swap(false, SeqCst) {
            this.state.reactor.runnable.fetch_sub(1, SeqCst);
        }
        let mut context = Context::from_waker(&this.waker);
        this.future.as_mut().poll(&mut context)
    }
}

impl<F> Drop for Tracked<F> {
    fn drop(&mut self) {
        drop(self.state.executor.take());
        if self.state.is_runnable.swap(true, SeqCst) {
            self.state.reactor.runnable.fetch_sub(1, SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::os::runtime;

    #[test]
    fn a_task_counts_once_while_runnable_and_never_after_its_end() {
        let reactor = Reactor::new().expect("a reactor");
        let mut task = reactor.track(std::future::pending::<()>(), |task| task);
        let (waker, runnable) = (task.waker.clone(), || reactor.runnable.load(SeqCst));
        assert_eq!(runnable(), 1);
        let _ = Pin::new(&mut task).poll(&mut Context::from_waker(Waker::noop()));
        assert_eq!(runnable(), 0);
        waker.wake_by_ref();
        waker.wake_by_ref();
        assert_eq!(runnable(), 1);
        drop(task);
        waker.wake();
        assert_eq!(runnable(), 0);
    }

    #[test]
    fn direct_and_tracked_tasks_timers_and_other_threads_all_get_their_turn() {
        let (to_direct, from_outside) = runtime::bounded(1);
        let (to_outside, from_direct) = runtime::bounded(1);
        let thread = std::thread::spawn(|| {
            runtime::run_local(true, async move {
                let reactor = Reactor::own().expect("its own");
                let (to_tracked, from_direct) = runtime::bounded(1);
                let (busy, is_busy) = runtime::bounded::<()>(1);
                reactor.spawn_direct(async move {
                    while !is_busy.is_closed() {
                        runtime::yield_now().await;
                    }
                });
                reactor.spawn_direct(async move {
                    runtime::sleep(Duration::from_millis(5)).await;
                    drop(busy);
                    to_outside.send(()).await.expect("it waits");
                    let number = from_outside.recv().await.expect("a number");
                    to_tracked.send(number).await.expect("it waits");
                });
                assert_eq!(from_direct.recv().await, Ok(7));
            });
        });
        from_direct.recv_blocking().expect("the timer has fired");
        to_direct.send_blocking(7).expect("it waits");
        thread.join().expect("no panic");
    }

    #[test]
    fn timers_fire_beside_a_task_that_never_waits_and_leave_nothing() {
        let thread = std::thread::spawn(|| {
            runtime::run_local(true, async {
                runtime::spawn_local(async {
                    loop {
                        runtime::yield_now().await;
                    }
                });
                let short = runtime::sleep(Duration::from_millis(5));
                let limit = Duration::from_secs(60);
                assert_eq!(runtime::timeout(limit, short).await, Some(()));
                assert!(Reactor::own().expect("its own").timers.lock().is_empty());
            });
        });
        thread.join().expect("no panic");
    }
}
