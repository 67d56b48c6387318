//! Tracks the *sum* of each segment: the wrapping sum of the checksums of its batches.
//!
//! A batch checksum covers the batch's offset, timestamp and messages, so replicas can compare
//! segments by their sums. Unlike a digest (a hash of all bytes), a sum can be extended after a
//! restart without reading the segment again.

use std::collections::VecDeque;
use std::ops::Range;

use super::segment::Segment;

#[derive(Debug, Clone, Copy)]
struct Entry {
    /// The offset at which the segment starts, which also identifies it.
    start: u64,
    /// The segment size for which `value` is valid.
    size: u64,
    value: u64,
    /// Whether `value` covers the whole segment. If not, it still accumulates what is appended.
    is_known: bool,
}

/// The sums of one partition's segments.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sums {
    /// The entries, ascending by segment start.
    entries: VecDeque<Entry>,
}

impl Sums {
    fn find(&self, start: u64) -> Result<usize, usize> {
        self.entries
            .binary_search_by_key(&start, |entry| entry.start)
    }

    fn entry(&mut self, start: u64) -> &mut Entry {
        let at = self.find(start).unwrap_or_else(|at| {
            self.entries.insert(
                at,
                Entry {
                    start,
                    size: 0,
                    value: 0,
                    is_known: true,
                },
            );
            at
        });
        &mut self.entries[at]
    }

    /// Returns the sum of a segment, if it is known for the segment's current size.
    pub(crate) fn of(&self, segment: &Segment) -> Option<u64> {
        if segment.size == 0 {
            return Some(0);
        }
        let entry = self.entries[self.find(segment.start).ok()?];
        (entry.is_known && entry.size == segment.size).then_some(entry.value)
    }

    pub(crate) fn set(&mut self, segment: &Segment, sum: Option<u64>) {
        *self.entry(segment.start) = Entry {
            start: segment.start,
            size: segment.size,
            value: sum.unwrap_or(0),
            is_known: sum.is_some(),
        };
    }

    /// Records that batches with this sum were appended at `bytes` of the segment at `start`.
    pub(super) fn add(&mut self, start: u64, bytes: Range<u64>, sum: Option<u64>) {
        if bytes.start == 0 {
            self.remove(start);
        }
        let entry = self.entry(start);
        entry.is_known &= entry.size == bytes.start && sum.is_some();
        entry.size = bytes.end;
        entry.value = entry.value.wrapping_add(sum.unwrap_or(0));
    }

    /// Returns a counter that rises by the checksum of each appended batch, even while the sum is
    /// unknown. Code that reads a growing segment uses the counter's increase to add the batches
    /// that were appended during the read.
    pub(crate) fn running_sum(&self, start: u64) -> u64 {
        self.find(start).map_or(0, |at| self.entries[at].value)
    }

    pub(crate) fn remove(&mut self, start: u64) {
        if let Ok(at) = self.find(start) {
            self.entries.remove(at);
        }
    }
}

/// Returns the sum of two consecutive parts of a segment, if both are known.
pub(crate) fn join(front: Option<u64>, back: Option<u64>) -> Option<u64> {
    Some(front?.wrapping_add(back?))
}
