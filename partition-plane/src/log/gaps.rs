//! Finds the gaps in a partition's offsets, so that polls and statistics can skip them.
//!
//! A gap is a range of offsets without messages, which an offset jump leaves after a possible loss
//! or a restore. On disk, an empty segment begins each gap. A jump that is not flushed yet is an op
//! in memory. A gap can also be stored as *gap batches*: placeholders that consumers never see.

use std::ops::Range;

use super::partition::Partition;
use super::resident::Resident;
use super::stats::PartitionStats;
use crate::format::poll::{self, Start, Strategy};
use crate::node::io::PollQuery;

impl Partition {
    /// Returns the gaps left by jumps that begin at or after the oldest segment, ascending.
    pub(crate) fn gaps(&self) -> impl Iterator<Item = Range<u64>> {
        let unwritten = self.unwritten_ops().filter_map(Resident::skipped_offsets);
        self.segments.gaps().chain(unwritten)
    }

    /// Returns the statistics without the gap batches.
    pub(crate) fn message_stats(&self) -> PartitionStats {
        let mut stats = self.stats;
        self.segments
            .gap_runs
            .iter()
            .for_each(|run| stats.leave_out(run));
        stats
    }

    /// Returns where a poll starts, given that it may see the offsets up to `last`.
    pub(crate) fn poll_start(&self, query: &PollQuery, last: Option<u64>) -> Start {
        let stored = self.state.offsets.visible(query.key);
        let start = poll::resolve(query.strategy, query.count, last, stored);
        let (Strategy::Last, Start::Offset(mut first), Some(last)) = (query.strategy, start, last)
        else {
            return start;
        };
        // A poll for the last N messages must start earlier by the length of each gap in its range.
        let filled = self.segments.gap_runs.iter().map(|run| run.offsets.clone());
        let mut gaps: Vec<_> = self.gaps().chain(filled).collect();
        gaps.sort_unstable_by_key(|gap| gap.start);
        for gap in gaps.iter().rev().filter(|gap| gap.start <= last) {
            if first < gap.end {
                first = first.saturating_sub(gap.end - gap.start);
            }
        }
        Start::Offset(first)
    }

    /// Returns the offset after the gap if `offset` lies in one, and otherwise `offset`.
    pub(crate) fn skip_gaps(&self, mut offset: u64) -> u64 {
        let resident = &self.state.resident;
        let in_memory = |offset: u64| {
            let at = resident.partition_point(|entry| entry.next_offset <= offset);
            let skipped = resident.get(at)?.skipped_offsets()?;
            skipped.contains(&offset).then_some(skipped.end)
        };
        while let Some(end) = self
            .segments
            .end_of_skipped_offsets(offset)
            .or_else(|| in_memory(offset))
        {
            offset = end;
        }
        offset
    }

    /// Returns the offset of the last committed message. If there is none, it returns the last
    /// offset that was used or skipped. It cannot leave out the skipped ones then, because a state
    /// transfer does not say where a gap began that precedes all messages.
    pub(crate) fn last_committed(&self) -> Option<u64> {
        let mut unwritten = self.unwritten_ops().rev();
        let batch = unwritten.find(|entry| entry.count() > 0);
        let stored = || self.stored_segments().next_back().map(|last| last.next);
        let end = batch.map(|batch| batch.next_offset).or_else(stored);
        let committed_next = self.state.committed_next;
        end.map_or(committed_next, |end| end.min(committed_next))
            .checked_sub(1)
    }

    /// Returns the skipped offsets if the next thing to flush is a jump.
    pub(crate) fn next_jump(&self) -> Option<Range<u64>> {
        let mut unwritten = self.unwritten_ops();
        unwritten
            .find(|entry| entry.next_offset > entry.base_offset)?
            .skipped_offsets()
    }
}
