//! The thread of a connection, and how its tasks move to another one.
//!
//! Sockets belong to one reactor, so a task moves by being polled elsewhere. Once in each period a
//! connection that is active claims a place. It keeps its thread unless that has its quota.

use std::future::{Future, poll_fn};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::task::Poll;

use futures::channel::oneshot;
use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::Threads;
use crate::driver::os::traffic::Traffic;

/// Bytes for each wake-up from which on the work of a connection outweighs a hop.
const BULK_BYTES_MIN: u64 = 16 << 10;
/// Connections with small requests that a thread needs, so that they share their hops.
const SMALL_PER_THREAD: usize = 16;
/// A connection is judged after this many wake-ups, or the bytes of as many bulk ones. One that
/// takes [`QUIET_PERIODS`] for that is quiet.
const SAMPLE_POLLS: u64 = 16;
const QUIET_PERIODS: u64 = 10;
/// With this many threads the loop's keeps no busy connections: all requests need it.
const RESERVING_THREADS: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Quiet,
    Small,
    Bulk,
}

/// The places for connections of one kind in this period.
#[derive(Debug)]
struct Places {
    threads: Range<usize>,
    /// Connections of the last period.
    expected: usize,
    /// By thread.
    claimed: Vec<usize>,
}

impl Places {
    fn new(threads: usize) -> Self {
        Self {
            threads: 0..1,
            expected: 0,
            claimed: vec![0; threads],
        }
    }

    fn begin_period(&mut self, offered: usize, per_thread: usize) {
        self.expected = self.claimed.iter_mut().map(std::mem::take).sum();
        let wanted = self.expected / per_thread;
        self.threads = match wanted {
            0 | 1 => 0..1,
            _ if offered >= RESERVING_THREADS => 1..offered.min(wanted + 1),
            _ => 0..offered.min(wanted),
        };
    }

    fn claim(&mut self, current: usize) -> usize {
        let quota = match current {
            0 => self.expected / self.threads.len(),
            _ => self.expected.div_ceil(self.threads.len()),
        };
        let thread = if self.threads.contains(&current) && self.claimed[current] < quota {
            current
        } else {
            let threads = self.threads.clone().rev();
            threads.min_by_key(|it| self.claimed[*it]).unwrap_or(0)
        };
        self.claimed[thread] += 1;
        thread
    }
}

/// The places of all connections.
pub(super) struct Seating {
    period: AtomicU64,
    /// Threads for large work.
    offered: AtomicUsize,
    handshakes: AtomicUsize,
    bulk: Mutex<Places>,
    small: Mutex<Places>,
}

impl Seating {
    pub(super) fn new(threads: usize) -> Self {
        Self {
            period: AtomicU64::new(0),
            offered: AtomicUsize::new(1),
            handshakes: AtomicUsize::new(0),
            bulk: Mutex::new(Places::new(threads)),
            small: Mutex::new(Places::new(threads)),
        }
    }

    pub(super) fn begin_period(&self, for_bulk: usize, for_small: usize) {
        self.bulk.lock().begin_period(for_bulk, 1);
        let mut small = self.small.lock();
        // On few CPUs the hops of small requests cost more than the loop's thread is spared.
        let has_cpus = small.claimed.len() >= RESERVING_THREADS;
        small.begin_period(if has_cpus { for_small } else { 1 }, SMALL_PER_THREAD);
        self.offered.store(for_bulk, Relaxed);
        self.period.fetch_add(1, Relaxed);
    }
}

/// What a connection has done since it was last judged.
struct Sample {
    kind: Kind,
    since_period: u64,
    bytes_before: u64,
}

/// The place of one connection. All tasks that are spawned on it run on one thread.
pub(crate) struct Seat {
    threads: Arc<Threads>,
    traffic: Arc<Traffic>,
    thread: AtomicUsize,
    /// The period for which `thread` holds.
    period: AtomicU64,
    polls: AtomicU64,
    sample: Mutex<Sample>,
}

impl Seat {
    /// A connection begins beside the loop, unless it `has_handshake` of TLS and another thread is
    /// in use.
    pub(crate) fn new(
        threads: &Arc<Threads>,
        traffic: Arc<Traffic>,
        has_handshake: bool,
    ) -> Arc<Self> {
        let seating = &threads.seating;
        let (period, others) = (
            seating.period.load(Relaxed),
            seating.offered.load(Relaxed) - 1,
        );
        let thread = match has_handshake && others > 0 {
            true => 1 + seating.handshakes.fetch_add(1, Relaxed) % others,
            false => 0,
        };
        Arc::new(Self {
            threads: Arc::clone(threads),
            traffic,
            thread: AtomicUsize::new(thread),
            period: AtomicU64::new(period),
            polls: AtomicU64::new(0),
            sample: Mutex::new(Sample {
                kind: Kind::Quiet,
                since_period: period,
                bytes_before: 0,
            }),
        })
    }

    /// Starts a task of the connection. It goes on when the receiver of its result is dropped.
    pub(crate) fn spawn<T: Send + 'static>(
        self: &Arc<Self>,
        task: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, result) = oneshot::channel();
        // Boxed first: a block that awaits a future which it has captured holds it twice.
        let task = Box::pin(task);
        let task = Box::pin(async move { drop(sender.send(task.await)) });
        match self.threads.count() {
            1 => self.threads.spawn(0, task),
            _ => Arc::clone(self).run_on(self.thread.load(Relaxed), task),
        }
        result
    }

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

    /// Counts a wake-up.
    fn wanted_thread(&self) -> usize {
        self.polls.fetch_add(1, Relaxed);
        let seating = &self.threads.seating;
        let (period, current) = (seating.period.load(Relaxed), self.thread.load(Relaxed));
        if self.period.load(Relaxed) >= period || self.period.fetch_max(period, Relaxed) >= period {
            return current;
        }
        let thread = match self.judge(period) {
            Kind::Quiet => 0,
            Kind::Small => seating.small.lock().claim(current),
            Kind::Bulk => seating.bulk.lock().claim(current),
        };
        self.threads.note_use(thread);
        self.thread.store(thread, Relaxed);
        thread
    }

    fn judge(&self, period: u64) -> Kind {
        let mut sample = self.sample.lock();
        let is_quiet = period > sample.since_period + QUIET_PERIODS;
        let bytes = self.traffic.read.load(Relaxed) + self.traffic.written.load(Relaxed);
        let moved = bytes.saturating_sub(sample.bytes_before);
        let is_due = self.polls.load(Relaxed).max(moved / BULK_BYTES_MIN) >= SAMPLE_POLLS;
        if is_quiet || is_due {
            let kind = match moved / self.polls.swap(0, Relaxed).max(1) {
                _ if is_quiet => Kind::Quiet,
                BULK_BYTES_MIN.. => Kind::Bulk,
                _ => Kind::Small,
            };
            *sample = Sample {
                kind,
                since_period: period,
                bytes_before: bytes,
            };
        }
        sample.kind
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The threads of `count` connections after two periods, and whether a third moved any.
    fn settle(count: usize, offered: usize, per_thread: usize) -> (Vec<usize>, bool) {
        let (mut places, mut seats) = (Places::new(8), vec![0; count]);
        let mut period = |seats: &mut Vec<usize>| {
            places.begin_period(offered, per_thread);
            seats.iter_mut().for_each(|it| *it = places.claim(*it));
            places.claimed[..offered].to_vec()
        };
        period(&mut seats);
        let claimed = period(&mut seats);
        let before = seats.clone();
        seats.reverse();
        period(&mut seats);
        seats.reverse();
        (claimed, seats != before)
    }

    #[test]
    fn connections_spread_where_it_pays_and_then_stay() {
        for (count, offered, per_thread, expected) in [
            (1, 2, 1, &[1, 0][..]),
            (9, 1, 1, &[9]),
            (3, 2, 1, &[1, 2]),
            (8, 2, 1, &[4, 4]),
            (2, 4, 1, &[0, 1, 1, 0]),
            (9, 4, 1, &[0, 3, 3, 3]),
            (31, 2, 16, &[31, 0]),
            (32, 2, 16, &[16, 16]),
        ] {
            let settled = settle(count, offered, per_thread);
            assert_eq!(settled, (expected.to_vec(), false), "{count} on {offered}");
        }
    }
}
