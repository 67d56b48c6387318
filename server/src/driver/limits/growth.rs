//! Decides when a burst of allocations must return its freed memory early.
//!
//! The allocator keeps freed memory for seconds, and reuses it only for blocks that fit. A burst of
//! large buffers of many sizes, such as a catch-up, can leave more freed memory than is in use.
//! Memory that is returned costs page faults when it is needed again, so a node of steady size, or
//! one within its budget, returns nothing here.

use std::time::Duration;

/// The time between two checks of a process that uses more than half of its budget.
const PERIOD_NEAR_BUDGET: Duration = Duration::from_millis(20);
/// The same for a smaller process.
const PERIOD: Duration = Duration::from_millis(500);

/// Follows the resident size of the process.
#[derive(Debug)]
pub(super) struct Growth {
    budget: usize,
    /// The smallest size since memory was last returned.
    lowest: usize,
}

impl Growth {
    pub(super) fn new(budget: usize) -> Self {
        let lowest = usize::MAX;
        Self { budget, lowest }
    }

    /// Calls `release` if the process exceeds its budget, and has grown by a quarter of it.
    /// `release` returns the size afterwards. The result is the time until the next check.
    pub(super) fn check(&mut self, resident: usize, release: impl FnOnce() -> usize) -> Duration {
        self.lowest = self.lowest.min(resident);
        if resident > self.budget && resident - self.lowest > self.budget / 4 {
            self.lowest = release();
        }
        if resident > self.budget / 2 {
            PERIOD_NEAR_BUDGET
        } else {
            PERIOD
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns those of `sizes` at which memory is released, if `in_use` bytes stay each time.
    fn releases(sizes: &[usize], in_use: usize) -> Vec<usize> {
        let mut growth = Growth::new(64);
        let mut released = Vec::new();
        for &size in sizes {
            growth.check(size, || {
                released.push(size);
                in_use
            });
        }
        released
    }

    #[test]
    fn only_growth_beyond_the_budget_releases_memory() {
        assert!(releases(&[10, 64, 20, 64], 10).is_empty());
        assert_eq!(releases(&[40, 70, 75, 86, 87, 72, 90], 70), [70, 87, 90]);
        // Memory that stays in use is not a reason to release again and again.
        assert_eq!(releases(&[40, 200, 200, 210, 200], 200), [200]);
    }

    #[test]
    fn a_small_process_is_checked_less_often() {
        let mut growth = Growth::new(64);
        assert_eq!(growth.check(32, || 0), PERIOD);
        assert_eq!(growth.check(33, || 0), PERIOD_NEAR_BUDGET);
    }
}
