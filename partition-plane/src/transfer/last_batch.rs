//! Checks whether the state that a replica has pulled in a state transfer continues its own
//! messages. If it does not, the replica has diverged, and its messages must be quarantined instead
//! of deleted.
//!
//! The check needs only one batch. A log is a hash chain, so a state that has the replica's last
//! batch also has all earlier ones, wherever its segments begin. A batch of a diverged log may have
//! the same offsets, but has a different timestamp.

use biplane_state_transfer::WalkedBatch;

use crate::format::gap_runs::GapRun;
use crate::log::partition::Partition;

/// The last batch that a replica has applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LastBatch {
    /// The offset after its last message.
    pub(super) end: u64,
    pub(super) timestamp: u64,
}

impl LastBatch {
    /// Returns the partition's last batch, from the applied ops that are not flushed yet, or else
    /// from the segments. It skips segments that may be damaged, and those whose last batch is
    /// unknown or is a gap batch.
    pub(super) fn of(part: &Partition) -> Option<Self> {
        if let Some(batch) = part.unwritten_ops().rfind(|entry| entry.count() > 0) {
            return Some(Self {
                end: batch.next_offset,
                timestamp: batch.timestamp,
            });
        }
        let segment = part.stored_segments().rfind(|segment| {
            !part.faults.affects(segment.start)
                && part.segments.gap_runs.messages_end(segment) == Some(segment.next)
        })?;
        Some(Self {
            end: segment.next,
            timestamp: segment.max_timestamp,
        })
    }

    /// Whether `batch`, from the segment walk of a pulled segment, contains this batch's last
    /// offset but is a different batch. `latest` is the highest timestamp of that segment so far.
    /// It is accepted too, because `of` may have taken a segment's highest timestamp. The two
    /// differ if an Apache Iggy peer was the primary and its clock went backwards.
    pub(super) fn is_contradicted_by(self, batch: &WalkedBatch, latest: u64) -> bool {
        let end = batch.base_offset.saturating_add(batch.message_count.into());
        let is_same = end == self.end && [batch.base_timestamp, latest].contains(&self.timestamp);
        batch.base_offset < self.end && self.end <= end && !is_same
    }

    /// Whether the batch's last offset lies in a run of gap batches.
    pub(super) fn ends_in(self, gap_runs: &[GapRun]) -> bool {
        gap_runs
            .iter()
            .any(|run| run.offsets.start < self.end && self.end <= run.offsets.end)
    }
}
