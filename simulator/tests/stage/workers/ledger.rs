//! The oracle of workers. It sees only what they are given and what they handle.

use std::ops::RangeInclusive;

/// What a consumer group has handled of one partition.
#[derive(Default)]
pub(super) struct Ledger {
    /// The first offset that no worker has handled since the last seek or purge.
    pub(super) due: u64,
    /// The offset after the last that was delivered since then.
    delivered: u64,
    /// The number of seeks and purges. Work from before one does not count after it.
    pub(super) round: u32,
    /// Whether a lease may have been lost.
    pub(super) has_faults: bool,
}

impl Ledger {
    /// Judges a delivery. A batch that begins at or before `due` skips nothing, and has each of its
    /// messages first handled in order.
    pub(super) fn deliver(&mut self, offsets: &[u64]) -> Result<(), String> {
        let (first, due) = (offsets[0], self.due);
        if first > due || !offsets.is_sorted_by(|one, next| one + 1 == *next) {
            return Err(format!(
                "no message is skipped: {offsets:?} come, and {due} is due"
            ));
        }
        if first < self.delivered && !self.has_faults {
            return Err(format!(
                "no message is repeated without a fault: {offsets:?}"
            ));
        }
        self.delivered = self.delivered.max(first + offsets.len() as u64);
        Ok(())
    }

    pub(super) fn handle(&mut self, round: u32, offsets: RangeInclusive<u64>) {
        if round == self.round && offsets.contains(&self.due) {
            self.due = offsets.end() + 1;
        }
    }

    /// Records a seek or a purge, after which `next` is due.
    pub(super) fn restart_at(&mut self, next: u64) {
        (self.due, self.delivered) = (next, next);
        self.round += 1;
    }
}
