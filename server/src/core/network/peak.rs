//! The longest recent wait in a queue.
//!
//! It is rounded up to a power of two, so that it seldom changes: each change is a report to every
//! peer. It is held until the frame that waited can have passed the rest of the ring.

/// Waits below so many ticks are those of any link.
const TICKS_MIN: u32 = 2;
/// A peak holds for so many times its length, and these ticks.
const HOLD_FACTOR: u64 = 3;
const HOLD_TICKS: u64 = 50;

#[derive(Debug, Default)]
pub(super) struct Peak {
    ticks: u32,
    until: u64,
}

impl Peak {
    pub(super) fn note(&mut self, waited: u32, now: u64) {
        let ticks = waited.checked_next_power_of_two().unwrap_or(u32::MAX);
        if waited >= TICKS_MIN && ticks >= self.at(now) {
            self.ticks = ticks;
            self.until = now + HOLD_FACTOR * u64::from(ticks) + HOLD_TICKS;
        }
    }

    /// After its hold a peak halves, so that a queue that has shortened is not taken for empty.
    pub(super) fn at(&self, now: u64) -> u32 {
        let halvings = now.saturating_sub(self.until).div_ceil(HOLD_TICKS);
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
    fn a_peak_is_rounded_up_held_and_then_fades() {
        let mut peak = Peak::default();
        peak.note(1, 0);
        assert_eq!(peak.at(0), 0);
        peak.note(100, 10);
        peak.note(5, 20);
        let until = 10 + 3 * 128 + HOLD_TICKS;
        let seen = [20, until, until + 1, u64::MAX].map(|now| peak.at(now));
        assert_eq!(seen, [128, 128, 64, 0]);
    }
}
