//! Random choices that follow from a node's seed, as the core's own do. A recorded plan has that
//! seed, and a node that held one of the run's streams would not be `Send`.

use biplane_wire::xxh3;

pub(super) struct Draws(pub(super) u64);

impl Draws {
    pub(super) fn between(&mut self, low: u64, high: u64) -> u64 {
        self.0 = self.0.wrapping_add(1);
        low + xxh3(&self.0.to_le_bytes()) % (high - low + 1)
    }

    pub(super) fn index(&mut self, len: usize) -> usize {
        self.between(0, len as u64 - 1) as usize
    }

    /// In parts of a million.
    pub(super) fn chance(&mut self, parts: u32) -> bool {
        self.between(0, 999_999) < parts.into()
    }
}
