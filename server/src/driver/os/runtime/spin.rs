//! Decides whether the event loop's thread busy-polls (spins) for a moment before it sleeps.
//!
//! For a client with one request in flight, waking the thread takes longer than serving the
//! request. Spinning avoids that but costs CPU time. So the thread spins only while nearly all its
//! waits are short and the machine has a CPU for every runnable thread.

use std::time::{Duration, Instant};

/// The longest spin. A wait that ends within this time counts as short.
pub(super) const SPIN_MAX: Duration = Duration::from_micros(100);
/// Each short wait earns one credit, and the thread spins while it has this many.
const CREDITS_NEEDED: u32 = 16;
const CREDITS_MAX: u32 = 2 * CREDITS_NEEDED;
/// The credits that a long wait costs.
const LONG_WAIT_COST: u32 = 4;
/// The time between two checks of the machine's load while the thread spins.
const CHECK_PERIOD: Duration = Duration::from_millis(1);
/// Each check that finds more runnable threads than CPUs doubles the pause in spinning, up to this
/// time.
const PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Spin {
    cpus: usize,
    credits: u32,
    is_oversubscribed: bool,
    check_at: Instant,
    pause: Duration,
}

impl Spin {
    /// Creates the state for a process that may run on `allowed` CPUs, and whose CPU quota covers
    /// `usable` ones. Returns `None` if spinning would take the only CPU, or use up the quota.
    pub(super) fn on(allowed: usize, usable: usize, now: Instant) -> Option<Self> {
        (allowed > 1 && usable >= allowed).then_some(Self {
            cpus: allowed,
            credits: 0,
            is_oversubscribed: true,
            check_at: now,
            pause: CHECK_PERIOD,
        })
    }

    /// Whether to spin now. `runnable` counts the machine's runnable threads, including the caller.
    pub(super) fn is_due(
        &mut self,
        now: Instant,
        runnable: impl FnOnce() -> Option<usize>,
    ) -> bool {
        if self.credits < CREDITS_NEEDED {
            return false;
        }
        if now >= self.check_at {
            self.is_oversubscribed = runnable().is_none_or(|threads| threads > self.cpus);
            if self.is_oversubscribed {
                self.check_at = now + self.pause;
                self.pause = PAUSE_MAX.min(self.pause * 2);
            } else {
                self.check_at = now + CHECK_PERIOD;
                self.pause = CHECK_PERIOD.max(self.pause * 7 / 8);
            }
        }
        !self.is_oversubscribed
    }

    /// Records that the thread was without work for this long, spinning or asleep.
    pub(super) fn record_wait(&mut self, wait: Duration) {
        self.credits = if wait <= SPIN_MAX {
            CREDITS_MAX.min(self.credits + 1)
        } else {
            self.credits.saturating_sub(LONG_WAIT_COST)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAITS: usize = 100_000;

    /// Returns how many of the waits begin with a spin on two CPUs. Both lists repeat.
    fn spins(wait_micros: &[u64], runnable: &[Option<usize>]) -> usize {
        let mut now = Instant::now();
        let mut spin = Spin::on(2, 2, now).expect("two whole CPUs");
        let mut runnable = runnable.iter().cycle();
        let mut count = 0;
        for micros in wait_micros.iter().cycle().take(WAITS) {
            count += usize::from(spin.is_due(now, || *runnable.next()?));
            now += Duration::from_micros(*micros);
            spin.record_wait(Duration::from_micros(*micros));
        }
        count
    }

    #[test]
    fn only_a_run_of_short_waits_makes_the_thread_spin() {
        assert_eq!(spins(&[50], &[Some(2)]), WAITS - CREDITS_NEEDED as usize);
        assert_eq!(spins(&[10_000], &[Some(1)]), 0);
        assert_eq!(spins(&[200], &[Some(1)]), 0);
        assert_eq!(spins(&[20, 20, 20, 1_000], &[Some(1)]), 0);
    }

    #[test]
    fn the_thread_takes_no_cpu_that_is_wanted() {
        assert_eq!(spins(&[50], &[Some(3)]), 0);
        assert_eq!(spins(&[50], &[None]), 0);
        assert!(spins(&[50], &[Some(2), Some(2), Some(3)]) < WAITS / 100);
        assert!(Spin::on(1, 1, Instant::now()).is_none());
        assert!(Spin::on(8, 2, Instant::now()).is_none());
    }
}
