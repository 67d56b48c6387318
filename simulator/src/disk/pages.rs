//! What the page cache has of one file. It decides how long a request takes, never its result.

use std::collections::BTreeSet;
use std::ops::Range;

const PAGE: u64 = 4096;

#[derive(Clone, Debug, Default)]
pub(super) struct Pages {
    /// The pages that are not in the cache.
    cold: BTreeSet<u64>,
    /// Written bytes that no sync has begun to transfer.
    dirty_bytes: u64,
}

impl Pages {
    pub(super) fn chill(&mut self, file_bytes: u64) {
        self.cold = covering(0, file_bytes).collect();
    }

    pub(super) fn cold_bytes(&self, offset: u64, len: u64) -> u64 {
        self.cold.range(covering(offset, len)).count() as u64 * PAGE
    }

    pub(super) fn warm(&mut self, offset: u64, len: u64) {
        while let Some(&page) = self.cold.range(covering(offset, len)).next() {
            self.cold.remove(&page);
        }
    }

    pub(super) fn add_dirty(&mut self, bytes: u64) {
        self.dirty_bytes += bytes;
    }

    pub(super) fn take_dirty(&mut self) -> u64 {
        std::mem::take(&mut self.dirty_bytes)
    }
}

fn covering(offset: u64, len: u64) -> Range<u64> {
    offset / PAGE..offset.saturating_add(len).div_ceil(PAGE)
}
