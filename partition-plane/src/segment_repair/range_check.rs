//! Verifies only the range of a large segment in which a poll has found damage, and the same range
//! after its repair. That avoids reading the whole segment. If the result does not explain the
//! failure, the whole segment is verified after all.

use crate::format::segments::Segment;
use crate::format::walk::{Hole, IndexCheck, Walk};
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::recovery::file_state::SuspectRange;

/// A segment that needs at most this many reads is always verified completely.
const WHOLE_READS_MAX: u64 = 4;

/// A verification that is limited to one suspect range.
pub(super) struct RangeCheck {
    range: SuspectRange,
    /// The byte position at which the walk began.
    from: u64,
}

impl RangeCheck {
    /// Returns a limited check, or `None` if the whole segment has to be verified.
    pub(super) fn of(segment: &Segment, part: &Partition, cx: &Context) -> Option<Self> {
        let range = part.faults.suspect_ranges.get(&segment.start)?.clone();
        // A segment is read in full if it is small, if its sum is unknown, or if it awaits
        // verification for another reason.
        let is_enough = segment.size > WHOLE_READS_MAX * cx.limits.read_chunk_bytes as u64
            && part.segments.sums.of(segment).is_some()
            && !part.faults.to_verify.contains(&segment.start);
        is_enough.then_some(Self { range, from: 0 })
    }

    /// Makes the walk begin at an index entry at least one batch before the range.
    pub(super) fn begin(&mut self, index: &IndexCheck, whole: &Segment, walk: &mut Walk) {
        if let Some(entry) = index.entry_before(self.range.bytes.start)
            && entry.position > 0
            && (whole.start + 1..whole.next).contains(&entry.offset)
        {
            self.from = entry.position;
            walk.skip_to(entry);
        }
    }

    /// Whether the walk has found good batches up to the end of the range.
    pub(super) fn is_passed_by(&self, walk: &Walk) -> bool {
        walk.segment.size >= self.range.bytes.end
    }

    /// Records what the walk has found, and returns the number of new holes.
    pub(super) fn finish(self, walk: Walk, whole: &Segment, part: &mut Partition) -> u64 {
        let group = part.id();
        let faults = &mut part.faults;
        // If the good batches end before the range does, all that follows them is one more hole.
        let rest =
            Hole::after_good_prefix(&walk.segment, whole).filter(|_| !self.is_passed_by(&walk));
        let holes: Vec<_> = walk.holes.into_iter().chain(rest).collect();
        // The index has no checksum, so only a good batch at the starting entry confirms it.
        let is_start_confirmed =
            self.from == 0 || holes.iter().all(|hole| hole.bytes.start > self.from);
        // A failed read in the range must be explained by a hole that was not known.
        let is_explained =
            !self.range.is_unexplained || holes.iter().any(|hole| faults.is_new(hole));
        if !is_start_confirmed || !is_explained || !walk.gap_runs.is_empty() {
            // The result is inconclusive, or includes gap batches, which only a complete walk
            // records. The segment stays a suspect without a range, so it is verified completely
            // next.
            faults.suspect_ranges.remove(&whole.start);
            return 0;
        }
        // Keep the range of the holes, so that only it is read back after the repair.
        let range = holes
            .first()
            .zip(holes.last())
            .map(|(first, last)| SuspectRange {
                bytes: first.bytes.start..last.bytes.end,
                is_unexplained: false,
            });
        let found = faults.set_holes(group, whole.start, holes);
        faults
            .suspect_ranges
            .extend(range.map(|range| (whole.start, range)));
        found
    }
}
