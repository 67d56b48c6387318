//! The load generator: clients with one request in flight each, and the record of their requests.
//!
//! The requests of a load are numbered from 0. Of `n` clients, the first makes requests 0, `n`,
//! `2 * n` and so on, and derives its partition or offset from that number.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::report::{Report, Target};

/// The time that the requests in flight get when a load ends.
const FINISH_LIMIT: Duration = Duration::from_secs(20);
/// A request that is repeated for this long fails the turn.
const RETRY_LIMIT: Duration = Duration::from_secs(300);
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(5);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(200);

/// Waits for a future on the runtime of the current turn.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    Handle::current().block_on(future)
}

/// Why an attempt was not acknowledged.
#[derive(Debug)]
pub(crate) enum Setback {
    /// The node did not accept it, and said to try again.
    Refused,
    /// An error, an unknown outcome, a lost connection or no answer.
    Failed(String),
}

pub(crate) type Outcome = Result<(), Setback>;

pub(crate) trait Client: Send + 'static {
    /// A client that blocks gets a thread of its own. The others share the runtime's threads.
    const BLOCKS: bool = false;

    /// Makes one attempt at a request. After a setback, the next attempt has the same number.
    fn attempt(&mut self, number: u64) -> impl Future<Output = Outcome> + Send;
}

pub(crate) type Blocking = Box<dyn FnMut(u64) -> Outcome + Send>;

impl Client for Blocking {
    const BLOCKS: bool = true;

    async fn attempt(&mut self, number: u64) -> Outcome {
        self(number)
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Pace {
    /// Each client has a request due at this interval, and catches up when it has fallen behind.
    /// The pause before a repetition doubles each time.
    Every(Duration),
    /// Each client pauses for this long after every attempt.
    Pausing(Duration),
    /// Each client pauses for this long before a repetition, and makes none once the load ends.
    Polling(Duration),
}

impl Pace {
    pub(crate) const EAGER: Self = Self::Every(Duration::ZERO);
}

/// One request with all its attempts.
#[derive(Clone, Copy)]
struct Request {
    begun: Instant,
    acknowledged: Option<Instant>,
}

#[derive(Default, Clone)]
pub(crate) struct Record {
    requests: Vec<Request>,
    refusals: u64,
    failures: u64,
    first_failure: Option<String>,
}

impl Record {
    /// The times of the acknowledgements, in the order in which their requests began.
    pub(crate) fn acknowledgements(&self) -> impl Iterator<Item = Instant> {
        self.requests.iter().filter_map(|it| it.acknowledged)
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledgements().count() as u64
    }

    pub(crate) fn acknowledged_in(&self, times: impl std::ops::RangeBounds<Instant>) -> u64 {
        let within = self.acknowledgements().filter(|at| times.contains(at));
        within.count() as u64
    }

    pub(crate) fn unanswered(&self) -> u64 {
        self.requests.len() as u64 - self.acknowledged()
    }

    pub(crate) fn start(&self) -> Instant {
        self.requests.first().expect("a request").begun
    }

    /// From the first request to the last acknowledgement, or until now if one is missing.
    pub(crate) fn span(&self) -> Duration {
        let last = self.acknowledgements().max();
        let end = last.filter(|_| self.unanswered() == 0);
        end.unwrap_or_else(Instant::now) - self.start()
    }

    /// Returns the latencies of the requests that ended after `since`. A request without an answer
    /// has waited until now.
    pub(crate) fn waits(&self, since: Instant) -> Waits {
        let now = Instant::now();
        let wait = |request: &Request| {
            let end = request.acknowledged.unwrap_or(now);
            (end >= since).then(|| end - request.begun)
        };
        self.requests.iter().filter_map(wait).collect()
    }

    /// A full link or a slow disk may slow clients, but not fail them.
    pub(crate) fn setbacks(&self, refusals: Target) -> Report {
        let mut report = Report::default()
            .check("refusals", self.refusals as f64, refusals)
            .check("failed attempts", self.failures as f64, Target::ZERO);
        if let Some(failure) = &self.first_failure {
            report = report.remark(&format!("first failure: {failure}"));
        }
        match self.unanswered() {
            0 => report,
            count => report.failed(&format!("{count} requests have no answer")),
        }
    }
}

/// Times, in order of length.
pub(crate) struct Waits(Vec<Duration>);

impl FromIterator<Duration> for Waits {
    fn from_iter<Times: IntoIterator<Item = Duration>>(times: Times) -> Self {
        let mut waits = Vec::from_iter(times);
        assert!(!waits.is_empty(), "nothing was measured");
        waits.sort_unstable();
        Self(waits)
    }
}

impl Waits {
    pub(crate) fn mean(&self) -> Duration {
        self.0.iter().sum::<Duration>() / self.0.len() as u32
    }

    pub(crate) fn percentile(&self, percent: usize) -> Duration {
        self.0[(self.0.len() * percent).div_ceil(100) - 1]
    }
}

pub(crate) fn timed(action: impl FnOnce()) -> Duration {
    let start = Instant::now();
    action();
    start.elapsed()
}

#[derive(Default)]
struct Shared {
    record: Mutex<Record>,
    /// No further request begins.
    ending: AtomicBool,
    /// No request is repeated either.
    abandoned: AtomicBool,
}

/// Running clients. A blocking client that still waits when this is dropped ends with the nodes.
pub(crate) struct Load<C = Blocking> {
    shared: Arc<Shared>,
    tasks: Vec<JoinHandle<C>>,
}

impl<C: Client> Load<C> {
    /// Starts a load that runs until it is ended.
    pub(crate) fn start(clients: Vec<C>, pace: Pace) -> Self {
        Self::spawn(clients, pace, u64::MAX)
    }

    /// Makes so many requests, and gives the clients back.
    pub(crate) fn run(clients: &mut Vec<C>, pace: Pace, requests: u64) -> Record {
        let mut load = Self::spawn(std::mem::take(clients), pace, requests);
        let ended: Result<Vec<C>, _> = load.tasks.drain(..).map(block_on).collect();
        *clients = ended.expect("no client panics");
        load.record().clone()
    }

    fn spawn(clients: Vec<C>, pace: Pace, requests: u64) -> Self {
        let shared = Arc::new(Shared::default());
        let (count, start) = (clients.len(), Instant::now());
        let interval = match pace {
            Pace::Every(interval) => interval,
            Pace::Pausing(_) | Pace::Polling(_) => Duration::ZERO,
        };
        let spawn = |(index, mut client): (u32, C)| {
            let shared = Arc::clone(&shared);
            let mut due = start + interval * index / count as u32;
            let work = async move {
                for number in (u64::from(index)..requests).step_by(count) {
                    sleep::<C>(due.saturating_duration_since(Instant::now())).await;
                    if shared.ending.load(Ordering::Relaxed) {
                        break;
                    }
                    shared.request(&mut client, number, pace).await;
                    due += interval;
                }
                client
            };
            if C::BLOCKS {
                tokio::task::spawn_blocking(|| block_on(work))
            } else {
                tokio::spawn(work)
            }
        };
        let tasks = (0..).zip(clients).map(spawn).collect();
        Self { shared, tasks }
    }

    /// What became of the requests so far. The clients wait while the guard exists.
    pub(crate) fn record(&self) -> MutexGuard<'_, Record> {
        self.shared.record.lock()
    }

    /// Lets no further request begin.
    pub(crate) fn end(&self) {
        self.shared.ending.store(true, Ordering::Relaxed);
    }

    /// Ends the load, and waits for the requests in flight up to a deadline.
    pub(crate) fn finish(mut self) -> Record {
        self.end();
        let start = Instant::now();
        while !self.tasks.iter().all(JoinHandle::is_finished) && start.elapsed() < FINISH_LIMIT {
            thread::sleep(Duration::from_millis(10));
        }
        for task in self.tasks.extract_if(.., |task| task.is_finished()) {
            block_on(task).expect("no client panics");
        }
        self.record().clone()
    }
}

impl<C> Drop for Load<C> {
    fn drop(&mut self) {
        self.shared.ending.store(true, Ordering::Relaxed);
        self.shared.abandoned.store(true, Ordering::Relaxed);
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Shared {
    async fn request<C: Client>(&self, client: &mut C, number: u64, pace: Pace) {
        let begun = Instant::now();
        let index = {
            let requests = &mut self.record.lock().requests;
            requests.push(Request {
                begun,
                acknowledged: None,
            });
            requests.len() - 1
        };
        let mut backoff = RETRY_PAUSE_MIN;
        let mut is_done = false;
        while !is_done && !self.abandoned.load(Ordering::Relaxed) {
            let outcome = client.attempt(number).await;
            is_done = outcome.is_ok();
            assert!(is_done || begun.elapsed() < RETRY_LIMIT, "{outcome:?}");
            self.on_outcome(index, outcome);
            match pace {
                Pace::Pausing(pause) => sleep::<C>(pause).await,
                _ if is_done => {}
                Pace::Polling(_) if self.ending.load(Ordering::Relaxed) => break,
                Pace::Polling(pause) => sleep::<C>(pause).await,
                Pace::Every(_) => sleep::<C>(backoff).await,
            }
            backoff = RETRY_PAUSE_MAX.min(2 * backoff);
        }
    }

    fn on_outcome(&self, index: usize, outcome: Outcome) {
        let now = Instant::now();
        let mut record = self.record.lock();
        match outcome {
            Ok(()) => record.requests[index].acknowledged = Some(now),
            Err(Setback::Refused) => record.refusals += 1,
            Err(Setback::Failed(reason)) => {
                record.failures += 1;
                record.first_failure.get_or_insert(reason);
            }
        }
    }
}

async fn sleep<C: Client>(time: Duration) {
    if C::BLOCKS {
        thread::sleep(time);
    } else if !time.is_zero() {
        tokio::time::sleep(time).await;
    }
}
