//! The thread on which large HTTP requests are parsed and encoded, so that they do not block the
//! event loop.
//!
//! A request begins on the loop's thread, because a hop to another thread costs more than a small
//! request. Once it turns out to be large, it calls [`leave_loop`], and the rest of its future runs
//! on the bulk thread. There is one such thread, so only one reply at a time is in memory both as
//! batches and as JSON.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::task::Poll;
use std::thread;

use futures::FutureExt as _;
use futures::future::BoxFuture;

use super::{Threads, Work, serve};
use crate::driver::limits::{Limits, descriptors};
use crate::driver::os::runtime::{self, Sender};

/// Converting this many bytes from or to JSON takes about a millisecond.
const LARGE_BYTES: usize = 128 << 10;

/// Whether a future may move to the bulk thread, and whether it has asked to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mobility {
    Fixed,
    Movable,
    Leaving,
}

thread_local! {
    /// The mobility of the future that this thread is polling.
    static MOBILITY: Cell<Mobility> = const { Cell::new(Mobility::Fixed) };
}

/// The handle of the bulk thread. The thread ends when this is dropped.
pub(crate) struct BulkThread(Sender<Work>);

impl BulkThread {
    /// Starts the thread. It inherits the caller's CPU affinity, so the caller must not be pinned.
    ///
    /// # Errors
    /// When the operating system refuses a thread.
    pub(crate) fn start(shards: &Threads, limits: &Arc<Limits>) -> io::Result<Self> {
        let (inbox, work) = runtime::unbounded();
        let has_reactor = shards.count() <= descriptors::reactors_max();
        let limits = Arc::clone(limits);
        let thread = thread::Builder::new().name("bulk".to_owned());
        thread.spawn(move || runtime::run_local(has_reactor, serve(work, limits)))?;
        Ok(Self(inbox))
    }

    /// Polls `request` in the caller's task until it calls [`leave_loop`], and from then on on the
    /// bulk thread. Dropping the returned future cancels the request in either place.
    pub(crate) async fn run_movable<T: Send + 'static>(
        &self,
        mut request: BoxFuture<'static, T>,
    ) -> T {
        let here = poll_fn(|context| {
            let outer = MOBILITY.replace(Mobility::Movable);
            let polled = request.as_mut().poll(context);
            match (polled, MOBILITY.replace(outer)) {
                (Poll::Pending, Mobility::Leaving) => Poll::Ready(None),
                (polled, _) => polled.map(Some),
            }
        });
        if let Some(output) = here.await {
            return output;
        }
        let (task, output) = request.remote_handle();
        let sent = self.0.try_send(Work::Task(task.boxed()));
        assert!(sent.is_ok(), "the thread runs");
        output.await
    }
}

/// Moves the calling request to the bulk thread. It does nothing on that thread, and outside
/// [`BulkThread::run_movable`].
pub(crate) async fn leave_loop() {
    if MOBILITY.get() != Mobility::Fixed {
        MOBILITY.set(Mobility::Leaving);
        // The yield returns `Pending` to `run_movable`, which then sees the request to move.
        runtime::yield_now().await;
    }
}

/// Calls [`leave_loop`] if converting this many `bytes` would delay the loop.
pub(crate) async fn leave_loop_for(bytes: usize) {
    if bytes >= LARGE_BYTES {
        leave_loop().await;
    }
}
