//! Decides how many threads are in use, from the CPU time that they took.
//!
//! A thread that shares its CPU with other processes never looks saturated. So nodes on a crowded
//! host stay on one thread each, where more threads would only add wake-ups.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use rustix::time::{ClockId, clock_gettime};
use tracing::debug;

use super::Threads;
use super::cpus::Plan;
use crate::driver::limits::Limits;

/// Ticks between two measurements.
const PERIOD_TICKS: u64 = 10;
/// Periods between two releases of freed memory.
const RELEASE_PERIODS: u64 = 10;
/// The part of a CPU from which on a thread is saturated.
const SATURATED: f64 = 0.75;
/// The average part below which fewer threads will do.
const BUSY: f64 = 0.5;
/// Periods for which that must last.
const CALM_PERIODS: u32 = 5;

fn cpu_nanos() -> u64 {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// The threads that the load needs.
#[derive(Debug)]
struct Demand {
    threads: usize,
    calm_periods: u32,
}

impl Demand {
    /// `loads` has the part of a CPU that each thread took.
    fn follow(&mut self, loads: &[f64]) {
        let (total, used) = (loads.iter().sum::<f64>(), self.threads as f64);
        let is_calm = self.threads > 1 && total < BUSY * (used - 1.0);
        self.calm_periods = if is_calm { self.calm_periods + 1 } else { 0 };
        if self.calm_periods >= CALM_PERIODS {
            self.threads = (total / BUSY) as usize + 1;
        } else if total > BUSY * used && loads.iter().any(|load| *load >= SATURATED) {
            self.threads = (self.threads + 1).min(loads.len());
        }
    }
}

/// Lives on the loop's thread.
pub(crate) struct Balancer {
    threads: Arc<Threads>,
    is_dedicated: bool,
    demand: Demand,
    measured_at: Instant,
    /// Of each thread, at the last measurement.
    cpu_nanos: Vec<u64>,
    /// Of each worker.
    was_ever_used: Vec<bool>,
}

impl Balancer {
    pub(crate) fn new(threads: &Arc<Threads>, plan: &Plan) -> Self {
        let balancer = Self {
            threads: Arc::clone(threads),
            is_dedicated: plan.is_dedicated,
            demand: Demand {
                threads: 1,
                calm_periods: 0,
            },
            measured_at: Instant::now(),
            cpu_nanos: vec![0; threads.count()],
            was_ever_used: vec![false; threads.workers.len()],
        };
        balancer.reseat();
        balancer
    }

    /// Threads for large work. CPUs that the operator has dedicated need not wait for demand.
    pub(crate) fn offered(&self) -> usize {
        match self.is_dedicated {
            true => self.threads.count(),
            false => self.demand.threads,
        }
    }

    pub(crate) fn on_tick(&mut self, tick: u64, limits: &Arc<Limits>) {
        if self.threads.count() == 1 || !tick.is_multiple_of(PERIOD_TICKS) {
            return;
        }
        let (loads, before) = (self.measure(), self.demand.threads);
        self.demand.follow(&loads);
        if self.demand.threads != before {
            debug!(threads = self.demand.threads, "the load has changed");
        }
        self.reseat();
        let is_release_due = tick.is_multiple_of(PERIOD_TICKS * RELEASE_PERIODS);
        for (worker, was_used) in self.threads.workers.iter().zip(&mut self.was_ever_used) {
            // A thread without work is not woken to say so.
            if worker.is_used.swap(false, Relaxed) {
                *was_used = true;
                let time = Arc::clone(&worker.cpu_nanos);
                worker.call(move || time.store(cpu_nanos(), Relaxed));
            }
            // Only the thread that allocated memory can return it.
            if *was_used && is_release_due {
                let limits = Arc::clone(limits);
                worker.call(move || limits.release_memory());
            }
        }
    }

    fn reseat(&self) {
        let seating = &self.threads.seating;
        seating.begin_period(self.offered(), self.demand.threads);
    }

    /// The figures of the workers are one period old.
    fn measure(&mut self) -> Vec<f64> {
        let began = std::mem::replace(&mut self.measured_at, Instant::now());
        let period = (self.measured_at - began).as_nanos().max(1) as f64;
        let workers = self.threads.workers.iter();
        let now = [cpu_nanos()].into_iter();
        let now = now.chain(workers.map(|it| it.cpu_nanos.load(Relaxed)));
        let taken = |(now, last): (u64, &mut u64)| now.saturating_sub(std::mem::replace(last, now));
        let taken = now.zip(&mut self.cpu_nanos).map(taken);
        taken.map(|it| (it as f64 / period).min(1.0)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_are_added_at_saturation_and_given_up_after_a_calm_while() {
        let mut demand = Demand {
            threads: 1,
            calm_periods: 0,
        };
        let mut follow = |loads: [f64; 3]| {
            demand.follow(&loads);
            demand.threads
        };
        assert_eq!(follow([0.6, 0.0, 0.0]), 1, "a crowded host");
        assert_eq!(follow([0.9, 0.0, 0.0]), 2);
        assert_eq!(follow([0.9, 0.0, 0.0]), 2, "the work cannot move");
        assert_eq!(follow([0.9, 0.9, 0.0]), 3);
        assert_eq!(follow([1.0, 1.0, 1.0]), 3);
        let calm: Vec<_> = (0..CALM_PERIODS).map(|_| follow([0.1; 3])).collect();
        assert_eq!(calm, [3, 3, 3, 3, 1]);
    }
}
