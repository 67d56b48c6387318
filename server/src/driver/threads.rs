//! The threads that run shards and connections. Thread 0 is the loop's own; the others sleep until
//! it has more work than it can do.
//!
//! ```text
//!   thread 0:  loop, shard 0, listeners, HTTP, quiet connections
//!   thread n:  busy connections of clients and peers with their TLS, and the jobs of shards
//! ```
//!
//! A hop between two threads costs more than a small request, so nothing is placed for good:
//! [`Balancer`] measures the load, and connections follow it.

mod balancer;
pub(crate) mod cpus;
mod seat;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use futures::future::BoxFuture;
use tracing::Span;

pub(crate) use self::balancer::Balancer;
use self::cpus::Plan;
pub(crate) use self::seat::Seat;
use self::seat::Seating;
use crate::driver::limits::descriptors;
use crate::driver::os::runtime::{self, Receiver, Sender};

enum Work {
    Call(Box<dyn FnOnce() + Send>),
    Task(BoxFuture<'static, ()>),
}

/// A thread beside the loop's.
struct Worker {
    inbox: Sender<Work>,
    /// It has had work since the balancer last looked.
    is_used: AtomicBool,
    /// Its CPU time when it was last asked.
    cpu_nanos: Arc<AtomicU64>,
}

/// The threads of one node. They end when this is dropped.
pub(crate) struct Threads {
    /// Thread 1 comes first.
    workers: Vec<Worker>,
    seating: Seating,
}

impl Threads {
    /// # Errors
    /// When the operating system refuses a thread.
    pub(crate) fn start(plan: &Plan) -> io::Result<Arc<Self>> {
        let start = |index| {
            let (inbox, work) = runtime::unbounded();
            let plan = plan.clone();
            let thread = thread::Builder::new().name(format!("shard-{index}"));
            thread.spawn(move || {
                plan.pin(index);
                runtime::run_local(index <= descriptors::reactors_max(), serve(work));
            })?;
            Ok(Worker {
                inbox,
                is_used: AtomicBool::new(false),
                cpu_nanos: Arc::default(),
            })
        };
        Ok(Arc::new(Self {
            workers: (1..plan.threads).map(start).collect::<io::Result<_>>()?,
            seating: Seating::new(plan.threads),
        }))
    }

    /// The loop's thread alone.
    #[cfg(test)]
    pub(crate) fn single() -> Arc<Self> {
        Arc::new(Self {
            workers: Vec::new(),
            seating: Seating::new(1),
        })
    }

    /// How many there are, the loop's included.
    pub(crate) fn count(&self) -> usize {
        self.workers.len() + 1
    }

    /// Calls `job` on a thread above 0, in the caller's span.
    pub(crate) fn call(&self, thread: usize, job: impl FnOnce() + Send + 'static) {
        let span = Span::current();
        self.note_use(thread);
        self.workers[thread - 1].call(move || span.in_scope(job));
    }

    fn spawn(&self, thread: usize, task: BoxFuture<'static, ()>) {
        self.note_use(thread);
        match thread.checked_sub(1) {
            Some(index) => self.workers[index].send(Work::Task(task)),
            None => drop(runtime::spawn(task)),
        }
    }

    fn note_use(&self, thread: usize) {
        if let Some(index) = thread.checked_sub(1) {
            self.workers[index].is_used.store(true, Ordering::Relaxed);
        }
    }
}

impl Worker {
    fn call(&self, job: impl FnOnce() + Send + 'static) {
        self.send(Work::Call(Box::new(job)));
    }

    fn send(&self, work: Work) {
        assert!(self.inbox.try_send(work).is_ok(), "the thread runs");
    }
}

async fn serve(inbox: Receiver<Work>) {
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
