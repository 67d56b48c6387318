//! Tracks the end of a partition's segments while the plane plans a flush, that is, works out which
//! batch goes where in which file. The plan must not change the `Segment`s in memory, because its
//! writes may fail.

use std::ops::Range;

use super::{BatchMeta, FlushPart, INDEX_ENTRY_BYTES, IndexEntry, Segment};

/// The write position of a plan: a copy of the fields of the last segment that appending changes.
pub(super) struct WritePosition {
    start: u64,
    size: u64,
    next: u64,
    index_size: u64,
}

impl WritePosition {
    pub(super) fn at(segment: &Segment) -> Self {
        let Segment {
            start,
            size,
            next,
            index_size,
            ..
        } = *segment;
        Self {
            start,
            size,
            next,
            index_size,
        }
    }

    /// Moves to a new segment if this one is full. Returns whether it did.
    pub(super) fn roll(&mut self, segment_size: u64) -> bool {
        let full = self.size >= segment_size;
        if full {
            *self = Self {
                start: self.next,
                size: 0,
                next: self.next,
                index_size: 0,
            };
        }
        full
    }

    /// Appends batches until the segment is full. Returns how many it appended.
    pub(super) fn fill(&mut self, batches: &[BatchMeta], segment_size: u64) -> usize {
        for (taken, batch) in batches.iter().enumerate() {
            if self.size >= segment_size {
                return taken;
            }
            self.size += batch.len;
            self.next = batch.next_offset();
        }
        batches.len()
    }

    /// Returns the part for the batches `range`, which `fill` has just appended. It adds one entry
    /// to the segment's sparse index, for its first batch. `creates` says whether the flush must
    /// create the segment's files.
    pub(super) fn part(
        &mut self,
        batches: &[BatchMeta],
        range: Range<usize>,
        creates: bool,
    ) -> FlushPart {
        let bytes: u64 = batches[range.clone()].iter().map(|batch| batch.len).sum();
        let position = self.size - bytes;
        let index = batches[range.clone()].first().map(|first| {
            let at = self.index_size;
            self.index_size += INDEX_ENTRY_BYTES as u64;
            let offset = first.base_offset;
            let timestamp = first.base_timestamp;
            (
                at,
                IndexEntry {
                    offset,
                    timestamp,
                    position,
                },
            )
        });
        FlushPart {
            start: self.start,
            creates,
            position,
            batches: range,
            index,
        }
    }
}
