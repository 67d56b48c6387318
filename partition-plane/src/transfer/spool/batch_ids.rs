//! Bounds the batch ids that the staged segments of a transfer keep in memory. An install needs
//! only the last ones.

use std::collections::{BTreeMap, VecDeque};

use crate::recovery::scan::BATCH_IDS_MAX;
use crate::transfer::pulled::PulledSegment;

#[derive(Debug, Default)]
pub(super) struct KeptBatchIds {
    /// The start of each recently saved segment, with the number of its batch ids.
    counts: VecDeque<(u64, usize)>,
    /// The total of those numbers.
    total: usize,
}

impl KeptBatchIds {
    /// Counts the ids of the segment at `saved`, and drops those of older segments.
    pub(super) fn on_saved(&mut self, saved: u64, segments: &mut BTreeMap<u64, PulledSegment>) {
        let count = segments.get(&saved).map_or(0, |it| it.batch_ids.len());
        let at = self.counts.partition_point(|(start, _)| *start < saved);
        match self.counts.get_mut(at).filter(|(start, _)| *start == saved) {
            Some((_, before)) => self.total -= std::mem::replace(before, count),
            None => self.counts.insert(at, (saved, count)),
        }
        self.total += count;
        while let Some(&(start, oldest)) = self.counts.front()
            && self.total - oldest >= BATCH_IDS_MAX
        {
            self.counts.pop_front();
            self.total -= oldest;
            if let Some(pulled) = segments.get_mut(&start) {
                pulled.batch_ids = Vec::new();
            }
        }
    }
}
