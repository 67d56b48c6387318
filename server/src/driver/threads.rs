//! The threads that run shards and connections. Thread 0 is the loop's own; by default the others
//! sleep until [`Balancer`] finds it saturated.
//!
//! ```text
//!   thread 0:     loop, shard 0, listeners, HTTP, connections with small requests
//!   each thread:  its turn of the busy connections with their TLS, and the jobs of its shard
//!   bulk thread:  the JSON of large HTTP requests and replies
//! ```

mod balancer;
pub(crate) mod bulk;
pub(crate) mod cpus;
mod seat;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use futures::future::BoxFuture;
use tracing::Span;

pub(crate) use self::balancer::Balancer;
use self::cpus::Plan;
pub(crate) use self::seat::Seat;
use crate::driver::limits::{Limits, descriptors};
use crate::driver::os::runtime::{self, Receiver, Sender};

/// Time between two releases of a thread's freed memory.
const RELEASE_PERIOD: Duration = Duration::from_secs(1);

enum Work {
    Call(Box<dyn FnOnce() + Send>),
    Task(BoxFuture<'static, ()>),
}

/// The threads of one node. They end when this is dropped. By default there is only the loop's.
#[derive(Default)]
pub(crate) struct Threads {
    /// Thread 1 comes first.
    inboxes: Vec<Sender<Work>>,
    turns: AtomicUsize,
    /// False if the operator has dedicated CPUs: all threads are then in use.
    follows_load: bool,
    /// How many the load needs.
    used: AtomicUsize,
}

impl Threads {
    /// # Errors
    /// When the operating system refuses a thread.
    pub(crate) fn start(plan: &Plan, limits: &Arc<Limits>) -> io::Result<Arc<Self>> {
        let start = |index| {
            let (inbox, work) = runtime::unbounded();
            let (plan, limits) = (plan.clone(), Arc::clone(limits));
            let thread = thread::Builder::new().name(format!("shard-{index}"));
            thread.spawn(move || {
                plan.pin(index);
                runtime::run_local(index <= descriptors::reactors_max(), serve(work, limits));
            })?;
            Ok(inbox)
        };
        Ok(Arc::new(Self {
            inboxes: (1..plan.threads).map(start).collect::<io::Result<_>>()?,
            turns: AtomicUsize::new(0),
            follows_load: plan.threads > 1 && !plan.is_dedicated,
            used: AtomicUsize::new(1),
        }))
    }

    /// How many there are, the loop's included.
    pub(crate) fn count(&self) -> usize {
        self.inboxes.len() + 1
    }

    /// How many of them get work.
    pub(crate) fn in_use(&self) -> usize {
        match self.follows_load {
            true => self.used.load(Ordering::Relaxed),
            false => self.count(),
        }
    }

    /// Calls `job` on a thread above 0, in the caller's span.
    pub(crate) fn call(&self, thread: usize, job: impl FnOnce() + Send + 'static) {
        let span = Span::current();
        self.send(thread, Work::Call(Box::new(move || span.in_scope(job))));
    }

    /// Numbers the busy connections, which the threads in use take in turn.
    fn next_turn(&self) -> usize {
        self.turns.fetch_add(1, Ordering::Relaxed)
    }

    fn spawn(&self, thread: usize, task: BoxFuture<'static, ()>) {
        match thread {
            0 => runtime::spawn_hot(task),
            _ => self.send(thread, Work::Task(task)),
        }
    }

    fn send(&self, thread: usize, work: Work) {
        let sent = self.inboxes[thread - 1].try_send(work);
        assert!(sent.is_ok(), "the thread runs");
    }
}

async fn serve(inbox: Receiver<Work>, limits: Arc<Limits>) {
    // Only the thread that allocated memory can return it.
    runtime::spawn_local(async move {
        loop {
            runtime::sleep(RELEASE_PERIOD).await;
            limits.release_memory();
        }
    });
    while let Ok(work) = inbox.recv().await {
        match work {
            Work::Call(job) => job(),
            Work::Task(task) => runtime::spawn_local(task),
        }
        // A stream of jobs must not keep this thread's connections waiting.
        if !inbox.is_empty() {
            runtime::yield_now().await;
        }
    }
}
