//! The time that the core goes by, for the tasks that issue and check HTTP tokens.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::driver::os::clock;

/// After a pause of the process this long, the core needs as long to hear its peers' clocks again.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Reading {
    micros: u64,
    at: Instant,
    /// When the loop last offered one, and from when on it is trusted.
    offered: Instant,
    trusted_from: Instant,
}

/// The core's last reading, advanced by the monotonic clock.
#[derive(Debug)]
pub(crate) struct SharedTime(Mutex<Reading>);

impl Default for SharedTime {
    fn default() -> Self {
        let now = Instant::now();
        let micros = clock::wall_micros();
        Self(Mutex::new(Reading {
            micros,
            at: now,
            offered: now,
            trusted_from: now,
        }))
    }
}

impl SharedTime {
    pub(crate) fn set(&self, micros: u64) {
        let now = Instant::now();
        let mut reading = self.0.lock();
        if now - std::mem::replace(&mut reading.offered, now) > PAUSE {
            reading.trusted_from = now + PAUSE;
        }
        if now >= reading.trusted_from {
            reading.micros = micros;
            reading.at = now;
        }
    }

    /// Seconds since the epoch.
    pub(crate) fn seconds(&self) -> u64 {
        let reading = self.0.lock();
        (Duration::from_micros(reading.micros) + reading.at.elapsed()).as_secs()
    }
}
