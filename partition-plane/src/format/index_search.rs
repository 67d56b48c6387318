//! Searches a segment's index file for the entry nearest to a message, one page at a time, so that
//! a reader need not load the whole index. It does no I/O: the caller performs each read.
//!
//! The file has no checksum, so the result is only a hint. The caller checks it against the batch
//! that it finds there.

use std::ops::Range;

use biplane_journal::DiskOp;

use super::paths::Paths;
use super::poll::Start;
use super::segments::{INDEX_ENTRY_BYTES, INDEX_STRIDE, IndexEntry, Location, Segment};

const ENTRY_BYTES: u64 = INDEX_ENTRY_BYTES as u64;
/// The number of entries in one read.
const PAGE_ENTRIES: u64 = 4096 / ENTRY_BYTES;
/// The number of reads that use interpolation search, which assumes evenly spread offsets. Later
/// reads use binary search.
const INTERPOLATED_READS: u32 = 2;

/// A search in progress. The caller alternates `read` and `feed`.
#[derive(Debug, Clone)]
pub(crate) struct IndexSearch {
    /// The start offset of the segment.
    pub(crate) segment: u64,
    /// The segment's next offset, its newest timestamp and its size.
    end: IndexEntry,
    /// The offset or timestamp at which the poll starts.
    wanted: Start,
    /// The closest entry so far at or before the wanted message.
    pub(crate) before: IndexEntry,
    /// The closest entry so far after the wanted message.
    pub(crate) after: IndexEntry,
    /// The numbers of the entries that may be closer.
    left: Range<u64>,
    reads: u32,
    /// Whether the file ends too early, or has an impossible entry.
    pub(crate) is_file_invalid: bool,
}

impl IndexSearch {
    /// Starts a search. Returns `None` if the entries around `location` are already in memory.
    pub(crate) fn new(segment: &Segment, location: Location, wanted: Start) -> Option<Self> {
        let end = IndexEntry {
            offset: segment.next,
            timestamp: segment.max_timestamp,
            position: segment.size,
        };
        (segment.has_index_entries_only_on_disk() && location.position == 0).then(|| Self {
            segment: segment.start,
            end,
            wanted,
            before: segment.first_entry(),
            after: segment.index.first().copied().unwrap_or(end),
            left: 0..segment.index_size / ENTRY_BYTES,
            reads: 0,
            is_file_invalid: false,
        })
    }

    /// Returns the next read, or `None` when the search is over.
    pub(crate) fn read(&self, paths: &Paths) -> Option<DiskOp> {
        // The search ends once the two entries are at most `INDEX_STRIDE` bytes apart. The poll
        // scans the batches between them.
        let is_near = self.after.position - self.before.position <= INDEX_STRIDE;
        let is_first = matches!(self.wanted, Start::Offset(offset) if offset <= self.before.offset);
        let page = self.page();
        (!is_near && !is_first && !page.is_empty()).then(|| DiskOp::Read {
            path: paths.index(self.segment),
            offset: page.start * ENTRY_BYTES,
            len: ((page.end - page.start) * ENTRY_BYTES) as u32,
        })
    }

    /// Returns the numbers of the entries to read next.
    fn page(&self) -> Range<u64> {
        let count = self.left.end - self.left.start;
        let middle = match self.wanted {
            Start::Offset(offset) if self.reads < INTERPOLATED_READS => {
                let distance = |to: u64| u128::from(to.saturating_sub(self.before.offset));
                (u128::from(count) * distance(offset) / distance(self.after.offset).max(1)) as u64
            }
            _ => count / 2,
        };
        let len = count.min(PAGE_ENTRIES);
        let first = self.left.start + middle.saturating_sub(len / 2).min(count - len);
        first..first + len
    }

    /// Narrows the search with the bytes of the last read.
    pub(crate) fn feed(&mut self, bytes: &[u8]) {
        let page = self.page();
        let entries = IndexEntry::decode_all(bytes);
        // Report unsorted entries: one whose offset is too high would end every search for a later
        // offset.
        self.is_file_invalid |= !entries.is_sorted_by(|entry, next| {
            entry.offset < next.offset && entry.position < next.position
        });
        let mut entries = entries.into_iter();
        self.reads += 1;
        for number in page {
            let Some(entry) = entries.next() else {
                self.is_file_invalid = true;
                return self.left.end = number;
            };
            if entry.offset >= self.end.offset
                || entry.timestamp > self.end.timestamp
                || entry.position >= self.end.position
            {
                self.is_file_invalid = true;
                self.left.start = number + 1;
                continue;
            }
            let is_between = (self.before.position + 1..self.after.position)
                .contains(&entry.position)
                && (self.before.offset + 1..self.after.offset).contains(&entry.offset);
            let is_after = match self.wanted {
                Start::Offset(offset) => entry.offset > offset,
                Start::Timestamp(timestamp) => entry.timestamp > timestamp,
                Start::Nothing => true,
            };
            match (is_between, is_after) {
                (true, true) => self.after = entry,
                (true, false) => self.before = entry,
                // The entry is outside `before..after`. That is normal for a later one, because
                // `after` began as an entry from memory, and for entry 0, with which `before`
                // began. Any other earlier entry is out of order.
                (false, true) => {}
                (false, false) => self.is_file_invalid |= number > 0,
            }
            if is_after {
                return self.left.end = number;
            }
            self.left.start = number + 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use biplane_wire::GroupId;

    use super::*;
    use crate::format::segments::BatchMeta;

    /// Returns a segment of 1 GiB, with far more messages in its first batches, and its index file.
    fn uneven() -> (Segment, Vec<u8>) {
        let mut segment = Segment::empty(1_000);
        for number in 1..=16_384 {
            segment.append(&BatchMeta {
                base_offset: segment.next,
                base_timestamp: 10 * number,
                count: if number < 2_000 { 900 } else { 3 },
                len: INDEX_STRIDE + 1,
            });
        }
        let file = segment.rebuild_index();
        (segment, file)
    }

    fn find(segment: &Segment, file: &[u8], wanted: Start) -> IndexSearch {
        let paths = Paths::new(GroupId::partition(1, 2, 3).unwrap().unpack().unwrap());
        let mut search = IndexSearch::new(&segment.summary(), segment.locate(0), wanted).unwrap();
        while let Some(DiskOp::Read { offset, len, .. }) = search.read(&paths) {
            let rest = file.get(offset as usize..).unwrap_or_default();
            search.feed(&rest[..rest.len().min(len as usize)]);
            assert!(search.reads <= 9, "{wanted:?}");
        }
        search
    }

    #[test]
    fn a_few_pages_give_the_entry_that_the_whole_index_gives() {
        let (segment, file) = uneven();
        for entry in segment.index.iter().step_by(97) {
            for wanted in [
                Start::Offset(entry.offset),
                Start::Offset(entry.offset + 2),
                Start::Timestamp(entry.timestamp + 5),
            ] {
                let search = find(&segment, &file, wanted);
                assert_eq!(
                    (search.before.position, search.is_file_invalid),
                    (entry.position, false)
                );
            }
        }
    }

    #[test]
    fn a_zeroed_garbled_or_missing_file_gives_the_start_and_is_reported() {
        let (segment, file) = uneven();
        for file in [vec![0; file.len()], vec![0xff; file.len()], Vec::new()] {
            let search = find(&segment, &file, Start::Offset(500_000));
            assert_eq!((search.before.position, search.is_file_invalid), (0, true));
        }
    }
}
