//! The server's async runtime: tasks, sockets, timers and channels. Only this file names the
//! runtime crates, so replacing them touches one file.
//!
//! Every task must be started through this module. A node's threads sleep in their own reactor (see
//! `runtime/reactor.rs`), which notices only the wake-ups of tasks that were started here.

use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

pub(crate) use async_std::channel::{Receiver, Sender, TrySendError, bounded, unbounded};
pub use async_std::task::{JoinHandle, block_on};
use futures::future::{Either, select};
pub(crate) use quic::QuicRuntime;
use reactor::Reactor;
pub(crate) use reactor::take_spin_time;
use spin::Spin;
pub(crate) use tcp::{TcpListener, TcpStream};

use super::platform;

mod quic;
mod reactor;
mod slice;
mod source;
mod spin;
mod tcp;
mod timer;

/// The reactor of the executor's only thread, after [`configure_for_node`].
static EXECUTOR: OnceLock<Arc<Reactor>> = OnceLock::new();

/// Sets the number of executor threads. Must run before the first task is spawned.
///
/// A node needs one, for its event loop and the sockets next to it. It starts further threads
/// itself, since it must choose which task runs where.
pub(crate) fn configure(threads: usize) {
    let config = async_global_executor::GlobalExecutorConfig::default()
        // No variable has this name, so none overrides the number.
        .with_env_var("")
        .with_min_threads(threads.max(1))
        .with_max_threads(threads.max(1))
        .with_thread_name_fn(Box::new(|| "biplane".to_owned()));
    async_global_executor::init_with_config(config);
}

/// Gives the executor one thread with its own reactor. A request then goes from socket to plane to
/// socket without waking another thread.
pub(crate) fn configure_for_node() {
    configure(1);
    // If there are no file descriptors for a reactor, the thread uses the shared one.
    if let Ok(reactor) = Reactor::new()
        && EXECUTOR.set(Arc::clone(&reactor)).is_ok()
    {
        let usable = std::thread::available_parallelism().map_or(1, usize::from);
        let spin = Spin::on(platform::allowed_cpus().len(), usable, Instant::now());
        async_std::task::spawn(async move {
            reactor.install();
            reactor.drive(spin).await;
        });
    }
}

/// Starts a task.
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    match EXECUTOR.get() {
        Some(reactor) => reactor.track(future, async_std::task::spawn),
        None => async_std::task::spawn(future),
    }
}

/// Starts a task that is woken for most requests. On a node, the reactor polls it directly, so its
/// wake-ups cost less than those of [`spawn`]. If it panics, all tasks of the thread end.
pub(crate) fn spawn_hot(task: impl Future<Output = ()> + Send + 'static) {
    match EXECUTOR.get() {
        Some(reactor) => reactor.spawn_direct(task),
        None => drop(async_std::task::spawn(task)),
    }
}

/// Runs `main`, and the tasks of [`spawn_local`], on the calling thread until `main` ends.
pub(crate) fn run_local(has_reactor: bool, main: impl Future<Output = ()> + 'static) {
    let main = async move {
        let Some(Ok(reactor)) = has_reactor.then(Reactor::new) else {
            return main.await;
        };
        reactor.install();
        let main = reactor.track(main, async_global_executor::spawn_local);
        select(main, pin!(reactor.drive(None))).await;
    };
    // `main` runs as a task so that it takes turns with the others. `block_on` polls its own future
    // only now and then.
    async_global_executor::block_on(async_global_executor::spawn_local(main));
}

/// Starts a task that stays on the calling thread. That thread must be inside [`run_local`].
pub(crate) fn spawn_local(task: impl Future<Output = ()> + 'static) {
    let task = match Reactor::own() {
        Some(reactor) => reactor.track(task, async_global_executor::spawn_local),
        None => async_global_executor::spawn_local(task),
    };
    task.detach();
}

/// Runs blocking work (password hashing) outside the executor threads.
pub(crate) fn spawn_blocking<F, T>(work: F) -> JoinHandle<T>
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    // The function of async-std awaits the work in a task whose wake-up the reactor would miss.
    spawn(async_global_executor::spawn_blocking(work))
}

/// Waits for `duration`.
pub(crate) async fn sleep(duration: Duration) {
    match Instant::now().checked_add(duration) {
        Some(at) => timer::Timer::at(at).await,
        None => std::future::pending().await,
    }
}

/// Returns the result of `future`, or `None` if `duration` passes first.
pub async fn timeout<F: Future>(duration: Duration, future: F) -> Option<F::Output> {
    let (future, limit) = (pin!(future), pin!(sleep(duration)));
    match select(future, limit).await {
        Either::Left((output, _)) => Some(output),
        Either::Right(_) => None,
    }
}

/// Awaits `future`, and lets the other tasks run first even if it is ready at once.
pub(crate) async fn after_others(future: impl Future<Output = ()>) {
    let mut future = pin!(future);
    if futures::poll!(future.as_mut()).is_ready() {
        return yield_now().await;
    }
    futures::pending!();
    future.await;
}

/// Yields, so that every other runnable task can run.
pub(crate) async fn yield_now() {
    async_std::task::yield_now().await;
}
