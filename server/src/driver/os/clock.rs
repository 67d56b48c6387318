//! Real time for the node: wall-clock microseconds, and ticks that are counted, not scheduled.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Length of a tick (chapter 03 section 5).
pub(crate) const TICK: Duration = Duration::from_millis(biplane_vsr::constants::TICK_MILLIS);
/// Ticks served at once after a pause. A node that was frozen must read what arrived meanwhile
/// before its timers may conclude that its peers were silent.
const CATCH_UP_MAX: u64 = 5;

/// Counts ticks that have become due.
#[derive(Debug)]
pub(crate) struct TickCounter {
    started: Instant,
    served: u64,
}

impl TickCounter {
    pub(crate) fn new() -> Self {
        Self {
            started: Instant::now(),
            served: 0,
        }
    }

    /// Ticks due since the last call, at most a few; the rest of a long pause is forgotten.
    pub(crate) fn due(&mut self) -> u64 {
        let elapsed = self.started.elapsed().as_millis() / TICK.as_millis();
        let now = u64::try_from(elapsed).unwrap_or(u64::MAX);
        let due = now.saturating_sub(self.served);
        self.served = now;
        due.min(CATCH_UP_MAX)
    }

    /// Time until the next tick is due.
    pub(crate) fn until_next(&self) -> Duration {
        self.until_next_after(self.started.elapsed())
    }

    fn until_next_after(&self, elapsed: Duration) -> Duration {
        let next = Duration::from_millis((self.served + 1) * TICK.as_millis() as u64);
        next.saturating_sub(elapsed)
    }
}

/// Microseconds since the Unix epoch; 0 before it.
pub(crate) fn wall_micros() -> u64 {
    let elapsed = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX)
}

/// Microseconds since the machine's boot, including the time for which it was suspended.
pub(crate) fn since_boot_micros() -> u64 {
    let now = rustix::time::clock_gettime(super::platform::BOOT_CLOCK);
    now.tv_sec.unsigned_abs() * 1_000_000 + now.tv_nsec.unsigned_abs() / 1_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_go_on_after_years() {
        for served in [u64::from(u32::MAX), 100 * 86_400 * 3_653] {
            let counter = TickCounter {
                served,
                ..TickCounter::new()
            };
            assert_eq!(
                counter.until_next_after(Duration::from_millis(10 * served)),
                TICK
            );
        }
    }

    #[test]
    fn a_long_pause_is_not_served_tick_by_tick() {
        let mut counter = TickCounter::new();
        counter.started -= Duration::from_secs(60);
        let resumed = Instant::now();
        assert_eq!(counter.due(), CATCH_UP_MAX);
        let due = u128::from(counter.due());
        assert!(due <= 1 + resumed.elapsed().as_millis() / TICK.as_millis());
    }
}
