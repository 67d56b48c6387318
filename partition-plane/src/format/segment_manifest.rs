//! Encodes and decodes the segment manifest: the files `segments.end` and `segments.table`. They
//! record which bytes of the segments are synced. So startup need not read all segments, and can
//! tell damage from a write that never reached the disk.
//!
//! Both files state only what was synced before they were written. So neither has to be durable
//! itself: an outdated or missing file only makes the next startup read more.
//!
//! Older releases ignore the segment sums in these files, and invalidate them whenever they write
//! the file.
//!
//! Here a *word* is a little-endian `u64`, a *position* is a place in a file or in a scrub pass,
//! and `revision` is the topology revision that created the partition.

use biplane_journal::{Chunk, DiskOp};
use biplane_wire::Op;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::commit_mark::CommitMark;
use super::consumer_offsets::ConsumerKey;
use super::gap_runs::GapRun;
use super::paths::{self, Paths};
use super::segments::{IndexEntry, Segment};
use crate::format::removal;

/// The name of the *end file*. It is created empty, together with the first segment.
pub(crate) const END_NAME: &str = "segments.end";
/// The name of the file that lists the sealed segments.
pub(crate) const TABLE_NAME: &str = "segments.table";

/// The distance between the two *slots* of the end file, each of which has one copy of the record.
/// They are written alternately, so that a torn write of one leaves the other intact.
const SLOT_BYTES: usize = 4096;
/// The maximum size of the end file.
pub(crate) const END_BYTES_MAX: u64 = 2 * SLOT_BYTES as u64;
/// The maximum size of the table, enough for about ten million segments.
pub(crate) const TABLE_BYTES_MAX: u64 = 1 << 30;

const END_MAGIC: u64 = u64::from_le_bytes(*b"biplend1");
const TABLE_MAGIC: u64 = u64::from_le_bytes(*b"bipltab1");
/// The tag bit of the words that encode gap runs. One word with only this bit precedes them. They
/// extend the list of damaged segments, in which an older release ignores and drops every word that
/// names no segment.
const RUN_TAG: u64 = 1 << 63;
/// The tag bit of the two words that each carry half of a sealed segment's sum. They come between
/// the damaged segments and the gap runs.
const SUM_TAG: u64 = 1 << 62;
/// The bit in such a word that says that the sum is unknown.
const NO_SUM: u64 = 1 << 32;
/// The bit in the first such word of the end file that says that the slot has a commit mark.
const HAS_COMMIT_MARK: u64 = 1 << 33;
/// The magic number of the extension that follows the record in a slot of the end file. It has the
/// sum and the scrub position, and its checksum is seeded with a hash of the record.
const EXTENSION_MAGIC: u64 = u64::from_le_bytes(*b"biplsum1");
const EXTENSION_WORDS: usize = 6;
/// The magic number of a second extension, with the op of the synced checkpoint. It follows the
/// first and has the same seed.
const CHECKPOINT_MAGIC: u64 = u64::from_le_bytes(*b"biplchk1");
const CHECKPOINT_WORDS: usize = 3;
/// The magic number of the extension with the commit mark. Only a node without peers writes it, and
/// such a node has no checkpoints, so it takes the place of that extension.
const COMMIT_MARK_MAGIC: u64 = u64::from_le_bytes(*b"biplcom1");
/// A word after the damaged segments that encodes `offset_files_must_exist`.
const OFFSET_FILES_EXIST_TAG: u64 = SUM_TAG - 1;
/// The size of a segment's *summary*: its totals and its last index entry.
pub(super) const SUMMARY_WORDS: usize = 9;
const END_WORDS: usize = 5 + SUMMARY_WORDS + 1;

/// How far the scrub has come in a partition. The default means that it has never run there.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ScrubPosition {
    /// The time at which the pass began, in microseconds since the Unix epoch.
    pub(crate) began: u64,
    /// The pass has verified the segments that start below this offset.
    pub(crate) below: u64,
}

impl ScrubPosition {
    pub(crate) fn finished(began: u64) -> Self {
        Self {
            began,
            below: u64::MAX,
        }
    }

    pub(crate) fn is_finished(self) -> bool {
        self.below == u64::MAX
    }
}

/// The content of `segments.end`: where the segments begin, and how far they are synced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EndRecord {
    /// The number of this write of the file. It selects the slot.
    pub(crate) sequence: u64,
    /// Identifies the operating system's page cache. If it is the same at the next startup, no
    /// unsynced write was lost. 0 means unknown.
    pub(crate) page_cache_id: u64,
    /// The start of the oldest segment. Retention has removed everything below it.
    pub(crate) first: u64,
    /// The offset after the last message that was written, synced or not.
    pub(crate) written: u64,
    /// The synced part of a segment. All earlier segments are completely synced.
    pub(crate) synced: Segment,
    /// The sum of that synced part, if it is known.
    pub(crate) sum: Option<u64>,
    /// How far the scrub has come.
    pub(crate) scrubbed: ScrubPosition,
    /// The file `checkpoints` has a synced entry for this op or a later one. Zero if that is
    /// unknown.
    pub(crate) checkpoint_op: Op,
    pub(crate) commit_mark: Option<CommitMark>,
}

impl EndRecord {
    /// Returns the write of this record into the slot that its sequence number selects.
    pub(crate) fn write(&self, paths: &Paths, revision: u64, sync: bool) -> DiskOp {
        let data = vec![Chunk::from(self.encode(revision))];
        let position = self.sequence % 2 * SLOT_BYTES as u64;
        paths::write(paths.end_file(), position, data, sync)
    }

    /// Encodes the content of one slot.
    pub(crate) fn encode(&self, revision: u64) -> Vec<u8> {
        let head = [self.sequence, self.page_cache_id, self.first, self.written];
        let words = head.into_iter().chain(summary_words(&self.synced));
        let mut bytes = encode_checksummed(END_MAGIC, words, revision);
        let scrub = [self.scrubbed.began, self.scrubbed.below];
        let [mut high, low] = sum_words(self.sum);
        if self.commit_mark.is_some() {
            high |= HAS_COMMIT_MARK;
        }
        let extension = [high, low].into_iter().chain(scrub);
        let seed = xxh3_64(&bytes);
        append_checksummed(&mut bytes, EXTENSION_MAGIC, extension, seed);
        if self.checkpoint_op > Op::ZERO {
            let words = [self.checkpoint_op.0].into_iter();
            append_checksummed(&mut bytes, CHECKPOINT_MAGIC, words, seed);
        } else if let Some(mark) = self.commit_mark {
            let words = [mark.to_word()].into_iter();
            append_checksummed(&mut bytes, COMMIT_MARK_MAGIC, words, seed);
        }
        bytes
    }

    /// Decodes the newest intact slot of the file.
    pub(crate) fn decode(bytes: &[u8], revision: u64) -> Option<Self> {
        let slot = |slot: &[u8]| {
            let (record, trailer) = slot.split_at_checked(END_WORDS * 8)?;
            let words = decode_checksummed(END_MAGIC, record, revision)?;
            let extension = trailer.get(..EXTENSION_WORDS * 8);
            let extension = extension.and_then(|extension| {
                decode_checksummed(EXTENSION_MAGIC, extension, xxh3_64(record))
            });
            let (sum, scrubbed) = match extension.as_deref() {
                Some(&[high, low, began, below]) => {
                    (sum_of(&[high, low]), ScrubPosition { began, below })
                }
                _ => Default::default(),
            };
            let checkpoint = last_extension(CHECKPOINT_MAGIC, record, trailer);
            let commit_mark = last_extension(COMMIT_MARK_MAGIC, record, trailer);
            let (&[sequence, page_cache_id, first, written], rest) = words.split_first_chunk()?;
            Some(Self {
                sequence,
                page_cache_id,
                first,
                written,
                synced: summary_of(rest)?,
                sum,
                scrubbed,
                checkpoint_op: Op(checkpoint.unwrap_or(0)),
                commit_mark: commit_mark.map(CommitMark::of_word),
            })
        };
        let slots = bytes.chunks(SLOT_BYTES).filter_map(slot);
        slots.max_by_key(|end| end.sequence)
    }
}

/// Decodes the word of a slot's second extension, if that has this magic number.
fn last_extension(magic: u64, record: &[u8], trailer: &[u8]) -> Option<u64> {
    let bytes = trailer.get(EXTENSION_WORDS * 8..(EXTENSION_WORDS + CHECKPOINT_WORDS) * 8)?;
    decode_checksummed(magic, bytes, xxh3_64(record))?.pop()
}

/// Returns the sequence number and the commit mark of each intact slot of an end file. It needs no
/// revision, because the checksum of the first extension covers the record too.
pub(super) fn commit_marks(bytes: &[u8]) -> impl Iterator<Item = (u64, Option<CommitMark>)> {
    bytes.chunks(SLOT_BYTES).filter_map(|slot| {
        let (record, trailer) = slot.split_at_checked(END_WORDS * 8)?;
        let extension = trailer.get(..EXTENSION_WORDS * 8)?;
        let words = decode_checksummed(EXTENSION_MAGIC, extension, xxh3_64(record))?;
        let sequence = u64::from_le_bytes(*record[8..].first_chunk()?);
        let mark = last_extension(COMMIT_MARK_MAGIC, record, trailer);
        let is_intact = mark.is_some() == (words[0] & HAS_COMMIT_MARK != 0);
        is_intact.then_some((sequence, mark.map(CommitMark::of_word)))
    })
}

/// Whether both slots of an end file are intact, so that neither can hide a newer record.
pub(crate) fn is_undamaged(bytes: &[u8]) -> bool {
    commit_marks(bytes).count() == 2
}

/// The content of `segments.table`: what a partition's folder should contain.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SegmentTable {
    /// The sealed segments, ascending.
    pub(crate) sealed: Vec<Segment>,
    /// The sum of each sealed segment. A table from an older release has none.
    pub(crate) sums: Vec<Option<u64>>,
    /// The starts of the segments in which damage was found.
    pub(crate) damaged: Vec<u64>,
    /// The gap runs, or `None` if some runs for skipped offsets may be missing from the list.
    pub(crate) gap_runs: Option<Vec<GapRun>>,
    /// The consumers and consumer groups that have an offset file.
    pub(crate) keys: Vec<ConsumerKey>,
    /// Whether every listed key has its file, or a `.deleted` file in its place, even after a
    /// crash. A missing file is then damage.
    pub(crate) offset_files_must_exist: bool,
}

impl SegmentTable {
    pub(crate) fn encode(&self, revision: u64) -> Vec<u8> {
        let key = |key: &ConsumerKey| match *key {
            ConsumerKey::Consumer(id) => u64::from(id),
            ConsumerKey::Group(id) => 1 << 32 | u64::from(id),
        };
        // The extras are the starts of the damaged segments, and the tagged words that follow them.
        let mut extras = self.damaged.clone();
        extras.extend(
            self.offset_files_must_exist
                .then_some(OFFSET_FILES_EXIST_TAG),
        );
        extras.extend(self.sums.iter().copied().flat_map(sum_words));
        if let Some(runs) = &self.gap_runs {
            let ranges = runs.iter().flat_map(|run| [&run.bytes, &run.offsets]);
            extras.push(RUN_TAG);
            extras.extend(ranges.flat_map(|range| [range.start | RUN_TAG, range.end | RUN_TAG]));
        }
        let counts = [self.sealed.len() as u64, extras.len() as u64];
        let words = counts
            .into_iter()
            .chain(self.sealed.iter().flat_map(summary_words))
            .chain(extras)
            .chain(self.keys.iter().map(key));
        encode_checksummed(TABLE_MAGIC, words, revision)
    }

    pub(crate) fn decode(bytes: &[u8], revision: u64) -> Option<Self> {
        Self::of_words(&decode_checksummed(TABLE_MAGIC, bytes, revision)?)
    }

    /// Decodes a table without its checksum, for a reader that takes it only as a hint.
    pub(crate) fn decode_unverified(bytes: &[u8]) -> Option<Self> {
        let (body, _checksum) = bytes.split_last_chunk::<8>()?;
        Self::of_words(&words_after(TABLE_MAGIC, body)?)
    }

    fn of_words(words: &[u64]) -> Option<Self> {
        let (&[sealed, extras], rest) = words.split_first_chunk()?;
        let sealed = usize::try_from(sealed).ok()?.checked_mul(SUMMARY_WORDS)?;
        let (sealed, rest) = rest.split_at_checked(sealed)?;
        let (extras, keys) = rest.split_at_checked(usize::try_from(extras).ok()?)?;
        let (extras, runs) = extras.split_at(extras.partition_point(|word| *word < RUN_TAG));
        let (damaged, sums) = extras.split_at(extras.partition_point(|word| *word < SUM_TAG));
        let untagged = damaged.strip_suffix(&[OFFSET_FILES_EXIST_TAG]);
        let range = |words: &[u64]| (words[0] & !RUN_TAG)..(words[1] & !RUN_TAG);
        let run = |words: &[u64; 4]| GapRun {
            bytes: range(words),
            offsets: range(&words[2..]),
        };
        let key = |word: &u64| match word >> 32 {
            0 => ConsumerKey::Consumer(*word as u32),
            _ => ConsumerKey::Group(*word as u32),
        };
        let sealed = sealed.chunks(SUMMARY_WORDS).map(summary_of);
        Some(Self {
            sealed: sealed.collect::<Option<_>>()?,
            sums: sums.chunks(2).map(sum_of).collect(),
            damaged: untagged.unwrap_or(damaged).to_vec(),
            gap_runs: runs
                .get(1..)
                .map(|words| words.as_chunks().0.iter().map(run).collect()),
            keys: keys.iter().map(key).collect(),
            offset_files_must_exist: untagged.is_some(),
        })
    }

    /// Returns a value that tells one encoded table from another, or 0 for an empty table.
    pub(crate) fn content_checksum(&self, encoded: &[u8]) -> u64 {
        let checksum = encoded.last_chunk().filter(|_| *self != Self::default());
        checksum.map_or(0, |bytes| u64::from_le_bytes(*bytes))
    }
}

/// Returns the disk ops that durably clear both files. They must precede every change of the
/// segments other than appending and retention.
pub(crate) fn reset(paths: &Paths) -> [DiskOp; 2] {
    [
        removal::discard(paths.file(TABLE_NAME)),
        paths::replace(paths.end_file(), Vec::new()),
    ]
}

/// Returns the disk op that creates the empty end file. The next sync of the directory makes its
/// name durable.
pub(crate) fn create(paths: &Paths) -> DiskOp {
    paths::write(paths.end_file(), 0, Vec::new(), false)
}

fn sum_words(sum: Option<u64>) -> [u64; 2] {
    let halves = sum.map_or([NO_SUM; 2], |sum| [sum >> 32, sum & u64::from(u32::MAX)]);
    halves.map(|half| half | SUM_TAG)
}

fn sum_of(words: &[u64]) -> Option<u64> {
    let &[high, low] = words.first_chunk()?;
    (high & NO_SUM == 0).then_some(high << 32 | low & u64::from(u32::MAX))
}

/// Encodes the summary of a segment: its totals and its last index entry.
pub(super) fn summary_words(segment: &Segment) -> [u64; SUMMARY_WORDS] {
    let last = segment.index.last();
    let last = last.map_or([0; 3], |it| [it.offset, it.timestamp, it.position]);
    [
        segment.start,
        segment.size,
        segment.next,
        segment.max_timestamp,
        segment.index_size,
        segment.digest.unwrap_or(0),
        last[0],
        last[1],
        last[2],
    ]
}

/// Decodes the result of `summary_words`.
pub(super) fn summary_of(words: &[u64]) -> Option<Segment> {
    let (&[start, size, next, max_timestamp, index_size, digest], last) =
        words.split_first_chunk()?;
    let &[offset, timestamp, position] = last.first_chunk()?;
    let last = IndexEntry {
        offset,
        timestamp,
        position,
    };
    Some(Segment {
        start,
        size,
        next,
        messages: next.checked_sub(start)?,
        max_timestamp,
        sealed: false,
        index_size,
        index: Vec::from_iter((position < size && offset >= start).then_some(last)),
        digest: (digest != 0).then_some(digest),
    })
}

/// Encodes a magic number, the words and a checksum. The checksum is seeded with the revision, so
/// that a file of another incarnation does not verify.
pub(super) fn encode_checksummed(
    magic: u64,
    words: impl Iterator<Item = u64>,
    revision: u64,
) -> Vec<u8> {
    let mut bytes = Vec::with_capacity((END_WORDS + EXTENSION_WORDS) * 8);
    append_checksummed(&mut bytes, magic, words, revision);
    bytes
}

fn append_checksummed(
    bytes: &mut Vec<u8>,
    magic: u64,
    words: impl Iterator<Item = u64>,
    seed: u64,
) {
    let from = bytes.len();
    bytes.extend_from_slice(&magic.to_le_bytes());
    words.for_each(|word| bytes.extend_from_slice(&word.to_le_bytes()));
    let checksum = xxh3_64_with_seed(&bytes[from..], seed);
    bytes.extend_from_slice(&checksum.to_le_bytes());
}

/// Decodes the result of `encode_checksummed`. Returns the words if its checksum and magic number
/// match.
pub(super) fn decode_checksummed(magic: u64, bytes: &[u8], revision: u64) -> Option<Vec<u64>> {
    let (body, checksum) = bytes.split_last_chunk::<8>()?;
    if xxh3_64_with_seed(body, revision) != u64::from_le_bytes(*checksum) {
        return None;
    }
    words_after(magic, body)
}

fn words_after(magic: u64, body: &[u8]) -> Option<Vec<u64>> {
    let (words, _) = body.strip_prefix(&magic.to_le_bytes())?.as_chunks();
    Some(words.iter().copied().map(u64::from_le_bytes).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::segments::BatchMeta;

    #[test]
    fn a_table_reads_back_unless_a_byte_or_the_incarnation_differs() {
        let mut segment = Segment::empty(5);
        segment.append(&BatchMeta {
            base_offset: 5,
            base_timestamp: 9,
            count: 2,
            len: 400,
        });
        let table = SegmentTable {
            sealed: vec![segment, Segment::empty(7)],
            sums: vec![Some(u64::MAX - 1), None],
            damaged: vec![5],
            gap_runs: Some(vec![GapRun {
                bytes: 0..400,
                offsets: 5..7,
            }]),
            keys: vec![ConsumerKey::Consumer(u32::MAX), ConsumerKey::Group(0)],
            offset_files_must_exist: true,
        };
        let bytes = table.encode(7);
        assert_eq!(SegmentTable::decode(&bytes, 8), None);
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert_eq!(SegmentTable::decode(&flipped, 7), None);
            assert_eq!(SegmentTable::decode(&bytes[..at], 7), None);
        }
        assert_eq!(SegmentTable::decode(&bytes, 7), Some(table));
    }
}
