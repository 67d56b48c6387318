//! A segment walk: it verifies a segment batch by batch, and after damage it searches for the next
//! good batch. The bad bytes in between are a [`Hole`].
//!
//! The walk only says which bytes it needs, and the caller reads them. So recovery, which blocks on
//! the disk, and the scrub, which does not, can share it.

use std::ops::Range;

use biplane_state_transfer::SegmentPrefix;

use super::batch::{self, BATCH_HEADER, BatchHeader};
use super::gap;
use super::gap_runs::{self, GapRun};
use super::segments::{INDEX_ENTRY_BYTES, INDEX_STRIDE, IndexEntry, Segment};

/// No configuration allows a longer batch.
const BATCH_BYTES_MAX: u64 = 1 << 30;

/// A damaged range of a segment: bytes that should be whole batches and are not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hole {
    /// The start offset of the segment.
    pub(crate) segment: u64,
    pub(crate) bytes: Range<u64>,
    pub(crate) offsets: Range<u64>,
    /// The base timestamps of the good batches before and after it. The second is `u64::MAX` if it
    /// is unknown.
    pub(crate) neighbour_timestamps: (u64, u64),
}

impl Hole {
    /// Returns the part of the segment `whole` that follows its good prefix, if there is one.
    pub(crate) fn after_good_prefix(good: &Segment, whole: &Segment) -> Option<Self> {
        let (earliest, latest) = (good.max_timestamp, whole.max_timestamp);
        (good.size < whole.size && good.next < whole.next).then_some(Self {
            segment: whole.start,
            bytes: good.size..whole.size,
            offsets: good.next..whole.next,
            neighbour_timestamps: (earliest, if latest > earliest { latest } else { u64::MAX }),
        })
    }

    /// Whether the hole has room for little more than the headers of its messages, so that it can
    /// only have contained gap batches.
    pub(crate) fn is_too_small_for_payloads(&self) -> bool {
        gap::is_too_small_for_payloads(
            self.bytes.end - self.bytes.start,
            self.offsets.end - self.offsets.start,
        )
    }

    /// Returns gap batches that fill the hole exactly.
    pub(crate) fn gap_batches(&self, partition: u32) -> impl Iterator<Item = Vec<u8>> + use<> {
        let (earliest, latest) = self.neighbour_timestamps;
        let timestamp = if latest < u64::MAX { latest } else { earliest };
        let bytes = self.bytes.end - self.bytes.start;
        gap::batches_with_size(partition, self.offsets.clone(), bytes, timestamp)
    }
}

/// A walk in progress. The caller alternates `next_read` and `feed`.
pub(crate) struct Walk {
    /// The segment up to its last good batch.
    pub(crate) segment: Segment,
    /// The holes so far that are followed by a good batch.
    pub(crate) holes: Vec<Hole>,
    /// The runs of good gap batches.
    pub(crate) gap_runs: Vec<GapRun>,
    /// The sum of the checksums of the good batches.
    pub(crate) sum: u64,
    partition: u64,
    /// The byte position and the offset beyond which no batch may end.
    limit: (u64, u64),
    /// The byte position to try next. While the walk searches for a batch, it is beyond
    /// `segment.size`.
    at: u64,
    /// Where the search resumes if the length in a damaged batch's header turns out to be wrong.
    fallback: Option<u64>,
    /// The length of the batch at `at`, if the last read did not contain all of it.
    needed: u64,
    /// The running hash of all bytes so far, if they were all read and good. It becomes the
    /// segment's digest.
    pub(crate) digest: Option<Box<SegmentPrefix>>,
}

impl Walk {
    /// Starts a walk at the end of `segment`, which goes at most to byte `size` and offset `next`.
    pub(crate) fn new(partition: u32, segment: Segment, size: u64, next: u64) -> Self {
        Self {
            holes: Vec::new(),
            gap_runs: Vec::new(),
            sum: 0,
            partition: u64::from(partition),
            limit: (size, next),
            at: segment.size,
            fallback: None,
            needed: 0,
            digest: (segment.size == 0).then(|| Box::new(SegmentPrefix::new(segment.start))),
            segment,
        }
    }

    /// Makes the walk begin at an index entry, as if all before it were good. Call it before the
    /// first read.
    pub(crate) fn skip_to(&mut self, entry: IndexEntry) {
        self.segment.extend_to(entry.position, entry.offset);
        self.at = entry.position;
        self.digest = None;
    }

    /// Returns the position and length of the next read, or `None` at the end.
    pub(crate) fn next_read(&self, read_size: usize) -> Option<(u64, u64)> {
        let left = self.limit.0.checked_sub(self.at).filter(|left| *left > 0)?;
        let len = self.needed.max(read_size.max(2 * BATCH_HEADER) as u64);
        Some((self.at, len.min(left)))
    }

    /// Processes the result of a read of `asked` bytes. Calls `on_batch` with the position and
    /// header of each good batch.
    pub(crate) fn feed(
        &mut self,
        bytes: &[u8],
        asked: u64,
        mut on_batch: impl FnMut(u64, &BatchHeader),
    ) {
        let base = self.at;
        // A short read means that the file ends here.
        if (bytes.len() as u64) < asked {
            self.limit.0 = base + bytes.len() as u64;
        }
        self.needed = 0;
        loop {
            if self.at + BATCH_HEADER as u64 > self.limit.0 {
                match self.fallback.take() {
                    Some(at) => self.at = at,
                    None => return self.at = self.limit.0,
                }
                continue;
            }
            let skip = self.at.checked_sub(base).and_then(|it| it.try_into().ok());
            let rest = skip.and_then(|skip: usize| bytes.get(skip..));
            let Some((rest, header)) = rest.and_then(|it| Some((it, BatchHeader::read(it)?)))
            else {
                return;
            };
            // The header's fields end at byte 52, and the rest is reserved.
            let fits = self.fits(&header) && rest[52..BATCH_HEADER].iter().all(|byte| *byte == 0);
            if fits && header.length > rest.len() as u64 {
                return self.needed = header.length;
            }
            if fits && batch::verify_first(rest).is_ok() {
                on_batch(self.at, &header);
                self.accept(&header, rest);
            } else {
                self.search(&header, rest);
            }
        }
    }

    /// Whether a batch with this header is plausible at `at`. The bytes that were skipped must be
    /// able to contain the offsets that were skipped.
    fn fits(&self, header: &BatchHeader) -> bool {
        let skipped = header.base_offset.checked_sub(self.segment.next);
        let next = header.base_offset.checked_add(u64::from(header.count));
        header.partition_id == self.partition
            && header.count > 0
            && gap::can_contain_messages(header.length, u64::from(header.count))
            && header.length <= BATCH_BYTES_MAX.min(self.limit.0 - self.at)
            && next.is_some_and(|next| next <= self.limit.1)
            && skipped
                .is_some_and(|count| gap::can_contain_messages(self.at - self.segment.size, count))
    }

    /// Adds a verified batch, and records a hole if bytes were skipped before it.
    fn accept(&mut self, header: &BatchHeader, bytes: &[u8]) {
        let segment = &mut self.segment;
        if self.at > segment.size {
            self.holes.push(Hole {
                segment: segment.start,
                bytes: segment.size..self.at,
                offsets: segment.next..header.base_offset,
                neighbour_timestamps: (segment.max_timestamp, header.base_timestamp),
            });
            segment.extend_to(self.at, header.base_offset);
            self.digest = None;
            self.fallback = None;
        }
        if let Some(digest) = &mut self.digest {
            digest.update(&bytes[..header.length as usize]);
        }
        if gap::is_gap(bytes) {
            gap_runs::push(&mut self.gap_runs, self.at, header);
        }
        self.sum = self.sum.wrapping_add(header.checksum);
        segment.append(&header.meta());
        self.at = segment.size;
    }

    /// Moves past bytes that are not a valid batch. It first tries the length in the damaged
    /// header, because a byte-wise search could mistake a payload for a batch.
    fn search(&mut self, header: &BatchHeader, rest: &[u8]) {
        let is_in_place = self.at == self.segment.size && header.base_offset == self.segment.next;
        if is_in_place && (1..self.limit.0 - self.at).contains(&header.length) {
            self.fallback = Some(self.at + 1);
            self.at += header.length;
        } else if let Some(at) = self.fallback.take() {
            self.at = at;
        } else {
            // A batch header begins with the partition id and the base offset. Only the batch at
            // byte 0 can have offset 0, so the search skips it, and with it all runs of zeros.
            let id = self.partition.to_le_bytes();
            let begins = |window: &[u8]| window[..8] == id && window[8..] != [0; 8];
            let found = rest[1..].windows(16).position(begins);
            self.at += 1 + found.unwrap_or(rest.len() - 16) as u64;
        }
    }

    /// Returns the segment up to its last good batch, and the holes. The segment has its digest if
    /// all of it was read and good.
    pub(crate) fn finish(mut self) -> (Segment, Vec<Hole>) {
        if let Some(digest) = self.digest {
            self.segment.digest = Some(digest.digest());
        }
        (self.segment, self.holes)
    }
}

/// Compares entries of an index file with the batches that a walk finds.
pub(crate) struct IndexCheck {
    entries: Vec<IndexEntry>,
    /// The number of leading entries that have matched a batch.
    matched: usize,
    /// Whether some batch begins at least `INDEX_STRIDE` bytes after the entry before it. The files
    /// of older builds are that sparse.
    pub(crate) is_too_sparse: bool,
}

impl IndexCheck {
    pub(crate) fn new(bytes: &[u8]) -> Self {
        Self {
            entries: IndexEntry::decode_all(bytes),
            matched: 0,
            is_too_sparse: false,
        }
    }

    pub(crate) fn on_batch(&mut self, position: u64, header: &BatchHeader) {
        let entry = IndexEntry {
            offset: header.base_offset,
            timestamp: header.base_timestamp,
            position,
        };
        self.matched += usize::from(self.entries.get(self.matched) == Some(&entry));
        let last = self.entries[..self.matched].last();
        self.is_too_sparse |= position >= last.map_or(0, |last| last.position) + INDEX_STRIDE;
    }

    /// Returns the last entry before a byte position.
    pub(crate) fn entry_before(&self, position: u64) -> Option<IndexEntry> {
        self.entries
            .iter()
            .copied()
            .take_while(|entry| entry.position < position)
            .last()
    }

    /// Returns the entries that plausibly continue `segment` beyond its end. It stops at the first
    /// implausible one.
    pub(crate) fn entries_beyond(&self, segment: &Segment) -> &[IndexEntry] {
        let rest = &self.entries[self.matched..];
        let mut last = (segment.size, segment.next);
        let continues = |entry: &&IndexEntry| {
            let bytes = entry.position.checked_sub(last.0);
            let count = entry.offset.checked_sub(last.1);
            last = (entry.position, entry.offset);
            bytes
                .zip(count)
                .is_some_and(|it| it.0 <= BATCH_BYTES_MAX && gap::can_contain_messages(it.0, it.1))
        };
        &rest[..rest.iter().take_while(continues).count()]
    }

    /// Whether all entries match batches, up to the end of the file or to an entry that was not
    /// fully written.
    pub(crate) fn is_good_as_far_as_written(&self) -> bool {
        self.entries
            .get(self.matched)
            .is_none_or(|entry| entry.is_unwritten(self.matched))
    }

    /// Returns the total size of the entries, if each of them matches a batch.
    pub(crate) fn good_bytes(&self) -> Option<u64> {
        let bytes = (self.matched * INDEX_ENTRY_BYTES) as u64;
        (self.matched == self.entries.len()).then_some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::testing::{T, stamped};

    #[test]
    fn a_flipped_bit_costs_its_batch_alone_whatever_the_size_of_the_reads() {
        // Three encoded batches of partition 3, with two messages each. `T` is a fixed timestamp.
        let batches = [0, 2, 4].map(|base| stamped(&[0, 1], T, 3, base, T + base));
        let log = batches.concat();
        let len = batches[0].len() as u64;
        for (at, read_size) in (0..2 * len).flat_map(|at| [(at, 1), (at, 4096)]) {
            let mut bytes = log.clone();
            bytes[at as usize] ^= 1 << (at % 8);
            let mut walk = Walk::new(3, Segment::empty(0), 3 * len, u64::MAX);
            while let Some((from, asked)) = walk.next_read(read_size) {
                walk.feed(&bytes[from as usize..][..asked as usize], asked, |_, _| {});
            }
            let ((segment, holes), hit) = (walk.finish(), at / len);
            let holes: Vec<_> = holes.into_iter().map(|it| (it.bytes, it.offsets)).collect();
            let hole = (hit * len..(hit + 1) * len, 2 * hit..2 * hit + 2);
            assert_eq!(holes, [hole], "byte {at}");
            assert_eq!((segment.next, segment.digest), (6, None));
        }
    }
}
