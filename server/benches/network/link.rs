//! One direction of a link: when the bytes that enter it arrive, and how many have.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::support::random::Random;

/// What a packet carries on Ethernet.
pub(crate) const PACKET_BYTES: usize = 1448;
/// Linux's shortest wait before it sends a lost packet again.
const STALL: Duration = Duration::from_millis(200);
const PACKETS_PER_STALL: u64 = 50;

/// The properties of a link, which are the same in both directions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Shape {
    megabits: u32,
    pub(crate) round_trip: Duration,
    stalls: bool,
}

impl Shape {
    /// Faster than the nodes, to store what a row starts from.
    pub(crate) const OPEN: Self = Self::new(10_000, 0);

    pub(crate) const fn new(megabits: u32, round_trip_millis: u64) -> Self {
        Self {
            megabits,
            round_trip: Duration::from_millis(round_trip_millis),
            stalls: false,
        }
    }

    /// The same, with 2 % of the packets 200 ms late.
    pub(crate) const fn stalling(self) -> Self {
        Self {
            stalls: true,
            ..self
        }
    }

    fn bytes_per_second(self) -> f64 {
        f64::from(self.megabits) * 1e6 / 8.0
    }

    pub(crate) fn bytes_in(self, time: Duration) -> usize {
        (self.bytes_per_second() * time.as_secs_f64()) as usize
    }

    pub(crate) fn time_for(self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.bytes_per_second())
    }

    /// The share of the rate that these bytes use in this time.
    pub(crate) fn share(self, bytes: u64, time: Duration) -> f64 {
        self.time_for(bytes).div_duration_f64(time)
    }
}

/// When the last of some bytes leaves one end, and when it reaches the other.
pub(crate) struct Passage {
    pub(crate) departure: Instant,
    pub(crate) arrival: Instant,
}

/// All connections from one node to another share this, and so its rate.
pub(crate) struct Direction {
    schedule: Mutex<Schedule>,
    delivered: AtomicU64,
}

struct Schedule {
    shape: Shape,
    busy_until: Instant,
    random: Random,
}

impl Direction {
    pub(crate) fn new(shape: Shape, seed: u64) -> Self {
        let schedule = Schedule {
            shape,
            busy_until: Instant::now(),
            random: Random::new(seed),
        };
        Self {
            schedule: Mutex::new(schedule),
            delivered: AtomicU64::new(0),
        }
    }

    pub(crate) fn shape(&self) -> Shape {
        self.schedule.lock().shape
    }

    pub(crate) fn reshape(&self, shape: Shape) {
        self.schedule.lock().shape = shape;
    }

    /// Books the link for these bytes, behind all that entered before.
    pub(crate) fn enter(&self, bytes: usize) -> Passage {
        let mut schedule = self.schedule.lock();
        let shape = schedule.shape;
        let departure = schedule.busy_until.max(Instant::now()) + shape.time_for(bytes as u64);
        schedule.busy_until = departure;
        let mut arrival = departure + shape.round_trip / 2;
        let mut packets = 0..bytes.div_ceil(PACKET_BYTES);
        if shape.stalls && packets.any(|_| schedule.random.one_in(PACKETS_PER_STALL)) {
            arrival += STALL;
        }
        Passage { departure, arrival }
    }

    pub(crate) fn note_delivered(&self, bytes: usize) {
        self.delivered.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn delivered(&self) -> u64 {
        self.delivered.load(Ordering::Relaxed)
    }
}
