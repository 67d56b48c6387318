//! The sum of each segment: the wrapping sum of the checksums of its batches.
//!
//! A checksum covers the offset, the time and the messages of its batch, so replicas compare
//! segments by their sums. Unlike a digest, a sum goes on from its eight bytes after a restart.

use std::collections::VecDeque;
use std::ops::Range;

use super::segment::Segment;

#[derive(Debug, Clone, Copy)]
struct Entry {
    start: u64,
    /// The value says nothing of a segment of another size.
    size: u64,
    value: u64,
    /// Otherwise the value only follows what is appended.
    is_known: bool,
}

/// The sums of one partition.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sums {
    /// Ascending.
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

    /// Batches with this sum were appended at `bytes`.
    pub(super) fn add(&mut self, start: u64, bytes: Range<u64>, sum: Option<u64>) {
        if bytes.start == 0 {
            self.remove(start);
        }
        let entry = self.entry(start);
        entry.is_known &= entry.size == bytes.start && sum.is_some();
        entry.size = bytes.end;
        entry.value = entry.value.wrapping_add(sum.unwrap_or(0));
    }

    /// Rises by the checksum of each appended batch, also while the sum is not known. So a segment
    /// can be summed while it grows.
    pub(crate) fn counter(&self, start: u64) -> u64 {
        self.find(start).map_or(0, |at| self.entries[at].value)
    }

    pub(crate) fn remove(&mut self, start: u64) {
        if let Ok(at) = self.find(start) {
            self.entries.remove(at);
        }
    }
}

/// The sum of two parts of a segment.
pub(crate) fn join(front: Option<u64>, back: Option<u64>) -> Option<u64> {
    Some(front?.wrapping_add(back?))
}
