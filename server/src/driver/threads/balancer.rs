//! Decides how many threads are in use, from the CPU time that they consume. It adds a thread when
//! one is saturated, and gives threads up after a period of low load.
//!
//! A thread that shares its CPU with other work never appears saturated. So a node on an
//! oversubscribed machine stays on one thread, where more threads would only add wake-ups.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use biplane_vsr::constants::ticks_from_millis;
use rustix::time::{ClockId, clock_gettime};

use super::Threads;
use crate::driver::os::runtime;

/// The time between two measurements.
const PERIOD_TICKS: u64 = ticks_from_millis(100);
/// The fraction of a CPU at or above which a thread is saturated.
const SATURATED: f64 = 0.75;
/// The average fraction of a CPU below which fewer threads suffice.
const BUSY: f64 = 0.5;
/// The number of consecutive periods of low load after which threads are given up.
const LOW_LOAD_PERIODS: u32 = 5;

fn cpu_nanos() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// Measures the threads' load. It runs on the event loop's thread.
pub(crate) struct Balancer {
    /// The CPU time in nanoseconds that each thread has reported since the last measurement.
    cpu_time: Arc<[AtomicU64]>,
    measured_at: Instant,
    low_load_periods: u32,
}

impl Balancer {
    pub(crate) fn new(threads: usize) -> Self {
        Self {
            cpu_time: (0..threads).map(|_| AtomicU64::new(0)).collect(),
            measured_at: Instant::now(),
            low_load_periods: 0,
        }
    }

    pub(crate) fn on_tick(&mut self, tick: u64, threads: &Threads) {
        if !tick.is_multiple_of(PERIOD_TICKS) || !threads.follows_load {
            return;
        }
        // A thread reads its own CPU clock, so the other threads' reports count one period late.
        // Unused threads are not woken for a report.
        let used = threads.in_use();
        report(&self.cpu_time[0]);
        let began = std::mem::replace(&mut self.measured_at, Instant::now());
        let period = (self.measured_at - began).as_nanos().max(1) as f64;
        let load = |cpu_time: &AtomicU64| (cpu_time.swap(0, Relaxed) as f64 / period).min(1.0);
        let loads: Vec<f64> = self.cpu_time.iter().map(load).collect();
        threads.used.store(self.needed(used, &loads), Relaxed);
        for thread in 1..used {
            let cpu_time = Arc::clone(&self.cpu_time);
            threads.call(thread, move || report(&cpu_time[thread]));
        }
    }

    /// Returns how many threads are needed. `loads` has the fraction of a CPU that each thread
    /// consumed while `used` of them had work.
    fn needed(&mut self, used: usize, loads: &[f64]) -> usize {
        let total: f64 = loads.iter().sum();
        let is_low_load = total < BUSY * (used - 1) as f64;
        self.low_load_periods = if is_low_load {
            self.low_load_periods + 1
        } else {
            0
        };
        if self.low_load_periods >= LOW_LOAD_PERIODS {
            (total / BUSY) as usize + 1
        } else if total > BUSY * used as f64 && loads.iter().any(|load| *load >= SATURATED) {
            loads.len().min(used + 1)
        } else {
            used
        }
    }
}

/// Adds the CPU time of the calling thread since its last report. Busy-polling does not count as
/// load.
fn report(cpu_time: &AtomicU64) {
    thread_local!(static REPORTED: std::cell::Cell<u64> = const { std::cell::Cell::new(0) });
    let now = cpu_nanos();
    let spun = runtime::take_spin_time().as_nanos() as u64;
    cpu_time.fetch_add((now - REPORTED.replace(now)).saturating_sub(spun), Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_are_added_at_saturation_and_given_up_after_a_period_of_low_load() {
        let (mut balancer, mut used) = (Balancer::new(3), 1);
        let mut follow = |loads: [f64; 3]| {
            used = balancer.needed(used, &loads);
            used
        };
        assert_eq!(follow([0.6, 0.0, 0.0]), 1, "a crowded host");
        assert_eq!(follow([0.9, 0.0, 0.0]), 2);
        assert_eq!(follow([0.9, 0.0, 0.0]), 2, "the work cannot move");
        assert_eq!(follow([0.9, 0.9, 0.0]), 3);
        assert_eq!(follow([1.0, 1.0, 1.0]), 3);
        let low_load: Vec<_> = (0..LOW_LOAD_PERIODS).map(|_| follow([0.1; 3])).collect();
        assert_eq!(low_load, [3, 3, 3, 3, 1]);
    }
}
