//! Where the segments of a restored partition end.
//!
//! The boundaries are content-defined: whether a segment ends between two batches depends only on
//! those batches, and not on where the segment began. So all standbys have the same segments,
//! whenever they began to follow, and retention changes only the first segment. A position in a
//! file therefore always gets the same bytes, so rewriting a file destroys nothing.

use std::time::Duration;

use biplane_metadata_plane::state::MetadataState;
use biplane_partition_plane::Log;
use biplane_partition_plane::batch::BatchHeader;
use biplane_partition_plane::segments::{INDEX_ENTRY_BYTES, IndexEntry, Segment};
use serde::{Deserialize, Serialize};

/// Bounds of a segment's mean size. Retention in the source makes a round copy about one segment.
const MEAN_BYTES_MIN: u64 = 256 << 10;
const MEAN_BYTES_MAX: u64 = 16 << 20;
/// The mean size is the topic's segment size divided by this, so that few segments exceed that
/// size.
const MEANS_PER_SEGMENT: u64 = 4;

/// The rule for the segment boundaries of one topic. Its numbers are rounded to powers of two, so
/// that most changes of the topic's options do not change it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Segmentation {
    mean_bytes: u64,
    /// A segment also ends where the timestamps cross a multiple of this period.
    span_micros: Option<u64>,
}

impl Segmentation {
    /// Derives a rule that stays within the size and age at which a primary rolls a segment. `pass`
    /// is the interval of retention.
    pub(super) fn of(spec: &Log, state: &MetadataState, pass: Duration) -> Self {
        let options = &spec.options;
        let topic = state.streams().partition(spec.group);
        let is_prompt = topic.is_some_and(|(topic, _)| topic.options.has_prompt_retention());
        let limit = |option| (is_prompt && option != 0 && option != u64::MAX).then_some(option);
        let partitions = u64::from(options.partitions_count.max(1));
        let half_share = limit(options.max_topic_size).map(|total| total / partitions / 2);
        let bytes = options.segment_size.min(half_share.unwrap_or(u64::MAX));
        let pass = u64::try_from(pass.as_micros()).unwrap_or(u64::MAX);
        let span = limit(options.message_expiry).map(|expiry| expiry.max(pass) / 2);
        let round_down = |amount: u64| 1 << amount.max(1).ilog2();
        Self {
            mean_bytes: round_down(bytes / MEANS_PER_SEGMENT).clamp(MEAN_BYTES_MIN, MEAN_BYTES_MAX),
            span_micros: span.map(round_down),
        }
    }

    pub(super) fn mean_bytes(self) -> u64 {
        self.mean_bytes
    }

    /// Whether `batch` belongs into the segment that has the batch before it.
    pub(super) fn continues(self, segment: &SegmentRecord, batch: &BatchHeader) -> bool {
        let period = |timestamp| self.span_micros.map(|span| timestamp / span);
        // A checksum is as good as random, so this ends a segment once in `mean_bytes`.
        let is_full = segment.last.checksum % self.mean_bytes < segment.last.length;
        !is_full
            && segment.next == batch.base_offset
            && period(segment.last.timestamp) == period(batch.base_timestamp)
    }
}

/// The last batch of a segment.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct LastBatch {
    pub(super) offset: u64,
    pub(super) checksum: u64,
    timestamp: u64,
    length: u64,
}

/// What the record stores of one segment: enough to append to it, and to write its summary.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct SegmentRecord {
    pub(super) start: u64,
    pub(super) next: u64,
    pub(super) size: u64,
    pub(super) index_size: u64,
    pub(super) max_timestamp: u64,
    /// The sum of the checksums of its batches.
    pub(super) sum: u64,
    pub(super) last: LastBatch,
    /// The offset, timestamp and position of the last index entry.
    last_entry: Option<[u64; 3]>,
    /// Its files are known to be wrong, so the next round copies it again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_damaged: bool,
}

impl SegmentRecord {
    pub(super) fn empty(start: u64) -> Self {
        Self {
            start,
            next: start,
            ..Self::default()
        }
    }

    pub(super) fn messages(&self) -> u64 {
        self.next - self.start
    }

    pub(super) fn segment(&self) -> Segment {
        let entry = self
            .last_entry
            .map(|[offset, timestamp, position]| IndexEntry {
                offset,
                timestamp,
                position,
            });
        Segment {
            size: self.size,
            next: self.next,
            messages: self.messages(),
            max_timestamp: self.max_timestamp,
            index_size: self.index_size,
            index: Vec::from_iter(entry),
            ..Segment::empty(self.start)
        }
    }

    /// Adds a batch. Returns its index entry, if it gets one.
    pub(super) fn append(&mut self, batch: &BatchHeader) -> Option<IndexEntry> {
        let mut segment = self.segment();
        segment.append(&batch.meta());
        let entry = segment
            .index
            .pop()
            .filter(|entry| entry.position == self.size);
        if let Some(entry) = entry {
            self.last_entry = Some([entry.offset, entry.timestamp, entry.position]);
            self.index_size += INDEX_ENTRY_BYTES as u64;
        }
        self.size = segment.size;
        self.next = segment.next;
        self.max_timestamp = segment.max_timestamp;
        self.sum = self.sum.wrapping_add(batch.checksum);
        self.last = LastBatch {
            offset: batch.base_offset,
            checksum: batch.checksum,
            timestamp: batch.base_timestamp,
            length: batch.length,
        };
        entry
    }
}
