//! The threads that run shards and connections. Thread 0 is the event loop's own. By default the
//! others get no work until [`Balancer`] finds it saturated.
//!
//! ```text
//!   thread 0:     loop, shard 0, listeners, HTTP, connections with small requests
//!   each thread:  its share of the busy connections with their TLS, and the jobs of its shard
//!   bulk thread:  the JSON of large HTTP requests and replies
//! ```
//!
//! # Lending a shard
//!
//! The node's core is a single-threaded state machine, and one CPU cannot verify all messages of a
//! busy node. But a hop to another thread costs more than a small request, and locks would make the
//! core's runs impossible to replay. So a shard has exactly one owner at a time. With little work,
//! the core steps it on the loop's thread. With enough work, the core *lends* it: it moves the
//! shard and its queued inputs into a `ShardJob`, which shares nothing with the core.
//!
//! The core decides when to lend. The event loop passes the job to [`Threads::call`], and
//! returns the result to the core.
//!
//! # Example
//!
//! 1. Producers saturate thread 0. The balancer raises [`Threads::in_use`] to 2, and the loop tells
//!    the core.
//! 2. The inputs queued for shard 1 reach 64 KiB of work. The core outputs a job with the shard and
//!    those inputs, and the loop sends it to thread 1.
//! 3. Thread 1 steps the shard and collects its outputs; it does no IO for it. Meanwhile the loop
//!    serves shard 0, and the core queues new inputs for shard 1 in order.
//! 4. Thread 1 posts the shard and its outputs to the loop, which handles them before its next
//!    input. If the job panicked, the loop resumes that panic.
//! 5. The core lends the shard again if enough inputs have queued, and otherwise steps it itself.
//!    When the load drops, the balancer returns to one thread and lending stops.
//!
//! # Invariants
//!
//! - A shard has one owner at a time. The type system enforces this: the job owns the shard.
//! - The node stays correct whenever jobs return, in whichever order, and if it crashes while a
//!   shard is lent: `nodes_with_several_shards_survive_crashes_and_changes_of_their_number` in
//!   `simulator/tests/seeds.rs`.
//! - Nothing on disk depends on the number of shards, and a node's report includes the groups of
//!   lent shards: `persisted_messages_outlive_kills_with_another_number_of_shards` in
//!   `server/tests/answers/shards.rs`.
//! - A thread is added only at saturation, and given up only after a period of low load:
//!   `threads_are_added_at_saturation_and_given_up_after_a_period_of_low_load` in
//!   `threads/balancer.rs`.
//! - Under load, a second thread really gets work:
//!   `busy_tls_connections_and_their_partitions_use_the_second_thread` in
//!   `server/tests/answers/shards.rs`.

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
use self::cpus::CpuPlan;
pub(crate) use self::seat::Seat;
use crate::driver::limits::{Limits, descriptors};
use crate::driver::os::runtime::{self, Receiver, Sender};

/// The interval at which a thread returns its freed memory.
const RELEASE_PERIOD: Duration = Duration::from_secs(1);

/// What a thread's inbox carries: a closure to run at once, or a task to spawn there.
enum Work {
    Call(Box<dyn FnOnce() + Send>),
    Task(BoxFuture<'static, ()>),
}

/// The threads of one node. They end when this is dropped. By default there is only the loop's.
#[derive(Default)]
pub(crate) struct Threads {
    /// The inbox of each thread, starting with thread 1.
    inboxes: Vec<Sender<Work>>,
    /// The next ticket for a busy connection.
    tickets: AtomicUsize,
    /// Whether the load decides how many threads are in use. It is false if the operator has
    /// dedicated CPUs: all threads are then in use.
    follows_load: bool,
    /// The number of threads that the load needs.
    used: AtomicUsize,
}

impl Threads {
    /// Starts the threads of `plan` other than the loop's.
    ///
    /// # Errors
    /// When the operating system refuses a thread.
    pub(crate) fn start(plan: &CpuPlan, limits: &Arc<Limits>) -> io::Result<Arc<Self>> {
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
            tickets: AtomicUsize::new(0),
            follows_load: plan.threads > 1 && !plan.is_dedicated,
            used: AtomicUsize::new(1),
        }))
    }

    /// Returns the number of threads, including the loop's.
    pub(crate) fn count(&self) -> usize {
        self.inboxes.len() + 1
    }

    /// Returns the number of threads that get work.
    pub(crate) fn in_use(&self) -> usize {
        if self.follows_load {
            self.used.load(Ordering::Relaxed)
        } else {
            self.count()
        }
    }

    /// Runs `job` on a thread above 0, in the caller's tracing span.
    pub(crate) fn call(&self, thread: usize, job: impl FnOnce() + Send + 'static) {
        let span = Span::current();
        self.send(thread, Work::Call(Box::new(move || span.in_scope(job))));
    }

    /// Returns a ticket for a busy connection. Its thread is the ticket modulo the threads in use,
    /// which spreads the connections round-robin.
    fn next_ticket(&self) -> usize {
        self.tickets.fetch_add(1, Ordering::Relaxed)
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

/// Runs the work from a thread's inbox until the inbox is closed.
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
