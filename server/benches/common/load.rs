//! Producers on threads of their own, each with one send in flight, and the record of their sends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::producer::{Batch, Producer, Setback};

/// The time that the sends in flight get when a load ends.
const FINISH_LIMIT: Duration = Duration::from_secs(20);
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(5);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(200);

/// Who sends what.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Producers {
    pub(crate) count: u32,
    /// Each producer keeps to one of them.
    pub(crate) partitions: u32,
    pub(crate) batch: Batch,
    /// From one send of a producer to its next. One that has fallen behind catches up.
    pub(crate) interval: Duration,
}

impl Producers {
    /// Each sends as soon as it has its acknowledgement.
    pub(crate) const fn eager(count: u32, partitions: u32, batch: Batch) -> Self {
        Self {
            count,
            partitions,
            batch,
            interval: Duration::ZERO,
        }
    }

    pub(crate) const fn every_millis(self, millis: u64) -> Self {
        Self {
            interval: Duration::from_millis(millis),
            ..self
        }
    }
}

/// One send with all its attempts.
#[derive(Clone, Copy)]
struct Sent {
    begun: Instant,
    acknowledged: Option<Instant>,
}

/// What became of the sends of a load.
#[derive(Default, Clone)]
pub(crate) struct Record {
    sends: Vec<Sent>,
    pub(crate) refusals: u64,
    pub(crate) failures: u64,
    pub(crate) first_failure: Option<String>,
}

impl Record {
    fn acknowledgements(&self) -> impl Iterator<Item = Instant> {
        self.sends.iter().filter_map(|send| send.acknowledged)
    }

    pub(crate) fn acknowledged(&self) -> u64 {
        self.acknowledgements().count() as u64
    }

    pub(crate) fn unanswered(&self) -> u64 {
        self.sends.len() as u64 - self.acknowledged()
    }

    /// From the first send to the last acknowledgement, or until now if one is missing.
    pub(crate) fn span(&self) -> Duration {
        let begun = self.sends.first().expect("a send").begun;
        let last = self.acknowledgements().max();
        let end = last.filter(|_| self.unanswered() == 0);
        end.unwrap_or_else(Instant::now) - begun
    }

    /// Returns the latencies of the sends that ended after `since`. A send without an answer has
    /// waited until now.
    pub(crate) fn waits(&self, since: Instant) -> Waits {
        let now = Instant::now();
        let wait = |send: &Sent| {
            let end = send.acknowledged.unwrap_or(now);
            (end >= since).then(|| end - send.begun)
        };
        Waits::new(self.sends.iter().filter_map(wait).collect())
    }
}

/// Times, in order of length.
pub(crate) struct Waits(Vec<Duration>);

impl Waits {
    pub(crate) fn new(mut waits: Vec<Duration>) -> Self {
        assert!(!waits.is_empty(), "nothing was measured");
        waits.sort_unstable();
        Self(waits)
    }

    pub(crate) fn count(&self) -> u64 {
        self.0.len() as u64
    }

    pub(crate) fn mean(&self) -> Duration {
        self.0.iter().sum::<Duration>() / self.0.len() as u32
    }

    pub(crate) fn percentile(&self, percent: usize) -> Duration {
        self.0[(self.0.len() * percent).div_ceil(100) - 1]
    }
}

#[derive(Default)]
struct Shared {
    record: Mutex<Record>,
    /// No further send begins.
    ending: AtomicBool,
    /// No send is repeated either.
    abandoned: AtomicBool,
}

/// Running producers. Those that still wait for an answer after the value end with the nodes.
pub(crate) struct Load {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Load {
    /// Connects all producers, and then starts them.
    pub(crate) fn start(producers: Producers, connect: impl Fn() -> Box<dyn Producer>) -> Self {
        let clients: Vec<_> = (0..producers.count).map(|_| connect()).collect();
        let mut load = Self {
            shared: Arc::default(),
            threads: Vec::new(),
        };
        let start = Instant::now();
        for (index, producer) in (0..).zip(clients) {
            let worker = Worker {
                producer,
                partition: index % producers.partitions,
                shared: Arc::clone(&load.shared),
            };
            let first = start + producers.interval * index / producers.count;
            let thread = thread::spawn(move || worker.run(first, producers.interval));
            load.threads.push(thread);
        }
        load
    }

    /// The sends that were acknowledged before `moment`.
    pub(crate) fn acknowledged_before(&self, moment: Instant) -> u64 {
        let record = self.shared.record.lock();
        record.acknowledgements().filter(|at| *at < moment).count() as u64
    }

    /// Lets no further send begin.
    pub(crate) fn end(&self) {
        self.shared.ending.store(true, Ordering::Relaxed);
    }

    /// Ends the load, and waits for the sends in flight up to a deadline.
    pub(crate) fn finish(self) -> Record {
        self.end();
        let start = Instant::now();
        while !self.threads.iter().all(JoinHandle::is_finished) && start.elapsed() < FINISH_LIMIT {
            thread::sleep(Duration::from_millis(10));
        }
        self.record()
    }

    /// What became of the sends so far.
    pub(crate) fn record(&self) -> Record {
        self.shared.record.lock().clone()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.end();
        self.shared.abandoned.store(true, Ordering::Relaxed);
    }
}

struct Worker {
    producer: Box<dyn Producer>,
    partition: u32,
    shared: Arc<Shared>,
}

impl Worker {
    fn run(mut self, mut next: Instant, interval: Duration) {
        loop {
            thread::sleep(next.saturating_duration_since(Instant::now()));
            if self.shared.ending.load(Ordering::Relaxed) {
                return;
            }
            self.send();
            next += interval;
        }
    }

    fn send(&mut self) {
        let index = {
            let mut record = self.shared.record.lock();
            record.sends.push(Sent {
                begun: Instant::now(),
                acknowledged: None,
            });
            record.sends.len() - 1
        };
        let mut pause = RETRY_PAUSE_MIN;
        while !self.shared.abandoned.load(Ordering::Relaxed) {
            let outcome = self.producer.attempt(self.partition);
            let mut record = self.shared.record.lock();
            match outcome {
                Ok(()) => {
                    record.sends[index].acknowledged = Some(Instant::now());
                    return;
                }
                Err(Setback::Refused) => record.refusals += 1,
                Err(Setback::Failed(reason)) => {
                    record.failures += 1;
                    record.first_failure.get_or_insert(reason);
                }
            }
            drop(record);
            thread::sleep(pause);
            pause = RETRY_PAUSE_MAX.min(2 * pause);
        }
    }
}
