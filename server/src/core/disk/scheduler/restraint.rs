//! How many requests of bulk work may be at the disk beside live writes.
//!
//! A sync takes several turns in the disk's queue, each behind all reads that are in it. One read
//! at a time still keeps the disk busy, so readers get all that writers leave.

/// Threads of each bulk class on a disk that keeps up.
const THREADS_MAX: usize = 8;
/// A write or a sync that has not completed after so many ticks is late.
pub(super) const LATE_TICKS: u64 = 10;
/// The threads double after so many ticks without a late request: more than lie between two rounds
/// of background syncs.
const CALM_TICKS: u64 = 300;

#[derive(Debug, Default)]
pub(super) struct Restraint {
    late_at: Option<u64>,
    next_look: u64,
}

impl Restraint {
    /// `is_any_late` is not asked on every tick.
    pub(super) fn tick(&mut self, now: u64, is_any_late: impl FnOnce() -> bool) {
        if now >= self.next_look {
            self.next_look = now + LATE_TICKS / 2;
            self.late_at = is_any_late().then_some(now).or(self.late_at);
        }
    }

    pub(super) fn threads(&self, now: u64) -> usize {
        self.late_at.map_or(THREADS_MAX, |late_at| {
            1 << ((now - late_at) / CALM_TICKS).min(THREADS_MAX.ilog2().into())
        })
    }

    pub(super) fn is_on(&self, now: u64) -> bool {
        self.threads(now) < THREADS_MAX
    }
}
