//! Limits how many *bulk* requests run at once while any other disk request, such as a write or a
//! sync, is late. There are two kinds of bulk requests: reads that miss the page cache, and the I/O
//! of state transfers. The limit drops to one, and doubles step by step once nothing is late.
//!
//! A sync passes through the device's queue several times, each time behind all reads that are in
//! it. One read at a time still keeps the disk busy, so readers get all the capacity that writers
//! leave.

use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};

/// The number of requests of each bulk kind that may run at once, one on each thread, on a disk
/// that keeps up.
const THREADS_MAX: usize = 8;
/// A write or a sync is late if it has not completed after this time.
pub(super) const LATE_TICKS: u64 = ticks_from_millis(100);
/// The threads double after this time without a late request. It is longer than the time between
/// two background sync rounds.
const RAMP_UP_TICKS: u64 = ticks_from_secs(3);

#[derive(Debug, Default)]
pub(super) struct BulkThrottle {
    late_at: Option<u64>,
    next_check: u64,
}

impl BulkThrottle {
    /// Checks for late requests. `is_any_late` is called only every few ticks.
    pub(super) fn tick(&mut self, now: u64, is_any_late: impl FnOnce() -> bool) {
        if now >= self.next_check {
            self.next_check = now + LATE_TICKS / 2;
            self.late_at = is_any_late().then_some(now).or(self.late_at);
        }
    }

    pub(super) fn threads(&self, now: u64) -> usize {
        self.late_at.map_or(THREADS_MAX, |late_at| {
            1 << ((now - late_at) / RAMP_UP_TICKS).min(THREADS_MAX.ilog2().into())
        })
    }

    pub(super) fn is_on(&self, now: u64) -> bool {
        self.threads(now) < THREADS_MAX
    }
}
