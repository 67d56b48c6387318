//! Tracks the longest recent wait in a link's queue, so that the peers can extend their timers by
//! it instead of retransmitting frames that are only delayed.
//!
//! The value is rounded up to a power of two, so that it seldom changes: each change causes a node
//! report to every peer. It is kept until the frame that waited can have passed the rest of the
//! replication ring, and then decays.

use biplane_vsr::constants::ticks_from_millis;

/// Waits below this many ticks are normal on any link, and are ignored.
const TICKS_MIN: u32 = 2;
/// A peak is kept for this many times its length, plus `KEEP_TICKS`.
const KEEP_FACTOR: u64 = 3;
const KEEP_TICKS: u64 = ticks_from_millis(500);

/// The longest recent wait, which is `ticks` long, and decays after the tick `until`.
#[derive(Debug, Default)]
pub(super) struct Peak {
    ticks: u32,
    until: u64,
}

impl Peak {
    pub(super) fn record(&mut self, waited: u32, now: u64) {
        let ticks = waited.checked_next_power_of_two().unwrap_or(u32::MAX);
        if waited >= TICKS_MIN && ticks >= self.at(now) {
            self.ticks = ticks;
            self.until = now + KEEP_FACTOR * u64::from(ticks) + KEEP_TICKS;
        }
    }

    /// Returns the peak at tick `now`. An expired peak halves step by step, so that a queue that
    /// has only shortened is not mistaken for an empty one.
    pub(super) fn at(&self, now: u64) -> u32 {
        let halvings = now.saturating_sub(self.until).div_ceil(KEEP_TICKS);
        let ticks = self
            .ticks
            .checked_shr(halvings.min(u64::from(u32::BITS)) as u32);
        ticks.filter(|ticks| *ticks >= TICKS_MIN).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peak_is_rounded_up_kept_and_then_decays() {
        let mut peak = Peak::default();
        peak.record(1, 0);
        assert_eq!(peak.at(0), 0);
        peak.record(100, 10);
        peak.record(5, 20);
        let until = 10 + 3 * 128 + KEEP_TICKS;
        let seen = [20, until, until + 1, u64::MAX].map(|now| peak.at(now));
        assert_eq!(seen, [128, 128, 64, 0]);
    }
}
