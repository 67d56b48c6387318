//! Running totals over a partition's segments. Retention and metrics read them often, and would
//! otherwise have to visit every segment.

use std::collections::VecDeque;
use std::ops::Range;

use super::Segment;

/// The totals of the sealed segments.
#[derive(Debug, Clone)]
pub(super) struct Totals {
    /// For each segment, including the active one, the total size of the segments before it.
    /// Removed segments may still be counted. So only the differences are meaningful.
    positions: VecDeque<u64>,
    /// The ranges of skipped offsets between segments.
    pub(super) gaps: VecDeque<Range<u64>>,
    /// The highest batch timestamp in the sealed segments.
    pub(super) max_timestamp: u64,
}

impl Totals {
    pub(super) fn of(list: &VecDeque<Segment>) -> Self {
        let mut totals = Self {
            positions: VecDeque::from([0]),
            gaps: VecDeque::new(),
            max_timestamp: 0,
        };
        for (sealed, following) in list.iter().zip(list.iter().skip(1)) {
            totals.push(sealed, following.start);
        }
        totals
    }

    /// Adds a newly sealed segment. `following` is the start of the segment after it.
    pub(super) fn push(&mut self, sealed: &Segment, following: u64) {
        let position = self.positions[self.positions.len() - 1];
        self.positions.push_back(position + sealed.size);
        self.gaps
            .extend((sealed.next < following).then_some(sealed.next..following));
        self.max_timestamp = self.max_timestamp.max(sealed.max_timestamp);
    }

    /// Returns the totals without the oldest segment. `following` is the start of the segment after
    /// it. Returns `None` if that segment had the highest timestamp, so that the totals must be
    /// recomputed.
    pub(super) fn without(mut self, oldest: &Segment, following: u64) -> Option<Self> {
        self.positions.pop_front();
        if oldest.next < following {
            self.gaps.pop_front();
        }
        (oldest.max_timestamp < self.max_timestamp).then_some(self)
    }

    /// Returns the total size of the first `count` segments, leaving out the active one.
    pub(super) fn bytes(&self, count: usize) -> u64 {
        self.positions[count.min(self.positions.len() - 1)] - self.positions[0]
    }
}

#[cfg(test)]
mod tests {
    use crate::format::segments::{BatchMeta, Segments};

    #[test]
    fn the_totals_follow_every_change_and_sealed_segments_keep_one_entry() {
        let mut segments = Segments::fresh(0, 150_000);
        for step in 1..200 {
            let next = segments.next_offset();
            let batch = BatchMeta {
                base_offset: next,
                base_timestamp: step * 7 % 50,
                count: 2,
                len: 70_000 + step,
            };
            match step % 11 {
                0 | 1 => segments.apply(segments.plan_jump(next + 9)),
                4 | 8 => drop(segments.remove_oldest()),
                _ => segments.apply(segments.plan(vec![batch])),
            }
            // Drops all but the last index entry of each sealed segment from memory.
            segments.trim_indexes();
            let anew = Segments::recovered(segments.iter().cloned().collect(), 1);
            assert!(segments.gaps().eq(anew.gaps()));
            assert_eq!(segments.max_timestamp(), anew.max_timestamp());
            for count in 0..=segments.count() {
                let sizes = segments.iter().take(count).map(|segment| segment.size);
                assert_eq!(segments.bytes_toward_limit(count), sizes.sum::<u64>());
            }
            assert!(
                segments
                    .iter()
                    .all(|segment| !segment.sealed || segment.index.len() <= 1)
            );
        }
    }
}
