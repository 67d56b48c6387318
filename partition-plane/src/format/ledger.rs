//! The two files that spare a start from reading the segments, and that tell damage from a write
//! that never reached the disk.
//!
//! Both state only what was synced before they were written. So neither has to be durable itself:
//! an older or a missing one only makes the next start read more.
//!
//! An earlier build passes over the sums in them, and voids those whenever it writes the file.

use biplane_journal::{Chunk, DiskOp};
use biplane_wire::Op;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::consumer_offsets::ConsumerKey;
use super::gap_runs::Run;
use super::paths::{self, Paths};
use super::segments::{IndexEntry, Segment};
use crate::format::removal;

/// File of the [`End`]. It is created empty together with the first segment.
pub(crate) const END_NAME: &str = "segments.end";
/// File of the [`Table`].
pub(crate) const TABLE_NAME: &str = "segments.table";

/// Distance between the two slots of an end file: a torn write of one spares the other.
const SLOT_BYTES: usize = 4096;
/// Longest end file.
pub(crate) const END_BYTES_MAX: u64 = 2 * SLOT_BYTES as u64;
/// Longest table: about ten million segments.
pub(crate) const TABLE_BYTES_MAX: u64 = 1 << 30;

const END_MAGIC: u64 = u64::from_le_bytes(*b"biplend1");
const TABLE_MAGIC: u64 = u64::from_le_bytes(*b"bipltab1");
/// Marks the words of the gap runs, and stands alone in front of them. They follow the damaged
/// segments, where an earlier build ignores what names no segment, and does not write it again.
const RUN_MARK: u64 = 1 << 63;
/// Marks the two words for the sum of each sealed segment, which have half of it each. They stand
/// between the damaged segments and the gap runs.
const SUM_MARK: u64 = 1 << 62;
/// In such a word: the sum is not known.
const NO_SUM: u64 = 1 << 32;
/// Of what follows the record in a slot of the end file. The record seeds its checksum.
const ANNEX_MAGIC: u64 = u64::from_le_bytes(*b"biplsum1");
const ANNEX_WORDS: usize = 6;
/// Of the op of the synced checkpoint, which follows that annex and has the same seed.
const CHECKPOINT_MAGIC: u64 = u64::from_le_bytes(*b"biplchk1");
const CHECKPOINT_WORDS: usize = 3;
/// Stands behind the damaged segments of a table whose keys [are exact](Table::has_exact_keys).
const EXACT_KEYS_MARK: u64 = SUM_MARK - 1;
pub(super) const SUMMARY_WORDS: usize = 9;
const END_WORDS: usize = 5 + SUMMARY_WORDS + 1;

/// How far the scrub has come in a partition. The default is that it has never been there.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ScrubPlace {
    /// When that pass began, in microseconds since the epoch.
    pub(crate) began: u64,
    /// It has verified the segments that start below this offset.
    pub(crate) below: u64,
}

impl ScrubPlace {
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

/// Where the segments begin and end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct End {
    /// Counts the writes of the file.
    pub(crate) sequence: u64,
    /// See [`RecoveryOptions::page_cache_id`](crate::RecoveryOptions::page_cache_id).
    pub(crate) page_cache_id: u64,
    /// Start of the oldest segment. Retention has taken what is below.
    pub(crate) first: u64,
    /// Offset after the last message that was written, synced or not.
    pub(crate) written: u64,
    /// The synced part of a segment. All segments before it are synced whole.
    pub(crate) synced: Segment,
    /// Of that part.
    pub(crate) sum: Option<u64>,
    pub(crate) scrubbed: ScrubPlace,
    /// The file `checkpoints` has a synced entry of this op or a later one. Zero if that is
    /// unknown.
    pub(crate) checkpoint_op: Op,
}

impl End {
    /// The write into the slot of its sequence number.
    pub(crate) fn write(&self, paths: &Paths, revision: u64, sync: bool) -> DiskOp {
        let data = vec![Chunk::from(self.encode(revision))];
        let position = self.sequence % 2 * SLOT_BYTES as u64;
        paths::write(paths.end(), position, data, sync)
    }

    /// The bytes of its slot.
    pub(crate) fn encode(&self, revision: u64) -> Vec<u8> {
        let head = [self.sequence, self.page_cache_id, self.first, self.written];
        let words = head.into_iter().chain(summary_words(&self.synced));
        let mut bytes = seal(END_MAGIC, words, revision);
        let place = [self.scrubbed.began, self.scrubbed.below];
        let annex = sum_words(self.sum).into_iter().chain(place);
        let seed = xxh3_64(&bytes);
        append_sealed(&mut bytes, ANNEX_MAGIC, annex, seed);
        if self.checkpoint_op > Op::ZERO {
            let words = [self.checkpoint_op.0].into_iter();
            append_sealed(&mut bytes, CHECKPOINT_MAGIC, words, seed);
        }
        bytes
    }

    /// The newer intact slot of a file.
    pub(crate) fn decode(bytes: &[u8], revision: u64) -> Option<Self> {
        let slot = |slot: &[u8]| {
            let (record, behind) = slot.split_at_checked(END_WORDS * 8)?;
            let words = unseal(END_MAGIC, record, revision)?;
            let annex = behind.get(..ANNEX_WORDS * 8);
            let annex = annex.and_then(|annex| unseal(ANNEX_MAGIC, annex, xxh3_64(record)));
            let (sum, scrubbed) = match annex.as_deref() {
                Some(&[high, low, began, below]) => {
                    (sum_of(&[high, low]), ScrubPlace { began, below })
                }
                _ => Default::default(),
            };
            let checkpoint = behind.get(ANNEX_WORDS * 8..(ANNEX_WORDS + CHECKPOINT_WORDS) * 8);
            let checkpoint = checkpoint
                .and_then(|bytes| unseal(CHECKPOINT_MAGIC, bytes, xxh3_64(record))?.pop());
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
            })
        };
        let slots = bytes.chunks(SLOT_BYTES).filter_map(slot);
        slots.max_by_key(|end| end.sequence)
    }
}

/// What a partition's directory should hold.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Table {
    /// The sealed segments, ascending.
    pub(crate) sealed: Vec<Segment>,
    /// Of each of those. An earlier build has written none.
    pub(crate) sums: Vec<Option<u64>>,
    /// Starts of the segments in which damage was found.
    pub(crate) damaged: Vec<u64>,
    /// `None` unless all fillers are among them.
    pub(crate) gap_runs: Option<Vec<Run>>,
    /// The consumer offsets that have a file.
    pub(crate) keys: Vec<ConsumerKey>,
    /// Each of them has its file or a tombstone, also after a crash.
    pub(crate) has_exact_keys: bool,
}

impl Table {
    pub(crate) fn encode(&self, revision: u64) -> Vec<u8> {
        let key = |key: &ConsumerKey| match *key {
            ConsumerKey::Consumer(id) => u64::from(id),
            ConsumerKey::Group(id) => 1 << 32 | u64::from(id),
        };
        let mut notes = self.damaged.clone();
        notes.extend(self.has_exact_keys.then_some(EXACT_KEYS_MARK));
        notes.extend(self.sums.iter().copied().flat_map(sum_words));
        if let Some(runs) = &self.gap_runs {
            let ranges = runs.iter().flat_map(|run| [&run.bytes, &run.offsets]);
            notes.push(RUN_MARK);
            notes.extend(ranges.flat_map(|range| [range.start | RUN_MARK, range.end | RUN_MARK]));
        }
        let counts = [self.sealed.len() as u64, notes.len() as u64];
        let words = counts
            .into_iter()
            .chain(self.sealed.iter().flat_map(summary_words))
            .chain(notes)
            .chain(self.keys.iter().map(key));
        seal(TABLE_MAGIC, words, revision)
    }

    pub(crate) fn decode(bytes: &[u8], revision: u64) -> Option<Self> {
        let words = unseal(TABLE_MAGIC, bytes, revision)?;
        let (&[sealed, notes], rest) = words.split_first_chunk()?;
        let sealed = usize::try_from(sealed).ok()?.checked_mul(SUMMARY_WORDS)?;
        let (sealed, rest) = rest.split_at_checked(sealed)?;
        let (notes, keys) = rest.split_at_checked(usize::try_from(notes).ok()?)?;
        let (notes, runs) = notes.split_at(notes.partition_point(|word| *word < RUN_MARK));
        let (damaged, sums) = notes.split_at(notes.partition_point(|word| *word < SUM_MARK));
        let unmarked = damaged.strip_suffix(&[EXACT_KEYS_MARK]);
        let range = |words: &[u64]| (words[0] & !RUN_MARK)..(words[1] & !RUN_MARK);
        let run = |words: &[u64]| Run {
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
            damaged: unmarked.unwrap_or(damaged).to_vec(),
            gap_runs: runs
                .get(1..)
                .map(|words| words.chunks_exact(4).map(run).collect()),
            keys: keys.iter().map(key).collect(),
            has_exact_keys: unmarked.is_some(),
        })
    }

    /// Tells one encoded table from another; 0 for one that says nothing.
    pub(crate) fn fingerprint(&self, encoded: &[u8]) -> u64 {
        let checksum = encoded.last_chunk().filter(|_| *self != Self::default());
        checksum.map_or(0, |bytes| u64::from_le_bytes(*bytes))
    }
}

/// Takes back, durably, all that the two files say. It precedes every change of the segments
/// other than appending and retention.
pub(crate) fn reset(paths: &Paths) -> [DiskOp; 2] {
    [
        removal::discard(paths.file(TABLE_NAME)),
        paths::replace(paths.end(), Vec::new()),
    ]
}

/// Creates the end file. Its name is durable with the next sync of the directory.
pub(crate) fn create(paths: &Paths) -> DiskOp {
    paths::write(paths.end(), 0, Vec::new(), false)
}

fn sum_words(sum: Option<u64>) -> [u64; 2] {
    let halves = sum.map_or([NO_SUM; 2], |sum| [sum >> 32, sum & u64::from(u32::MAX)]);
    halves.map(|half| half | SUM_MARK)
}

fn sum_of(words: &[u64]) -> Option<u64> {
    let &[high, low] = words.first_chunk()?;
    (high & NO_SUM == 0).then_some(high << 32 | low & u64::from(u32::MAX))
}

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

/// The checksum is seeded with the revision, so a file of another incarnation does not verify.
pub(super) fn seal(magic: u64, words: impl Iterator<Item = u64>, revision: u64) -> Vec<u8> {
    let mut bytes = Vec::with_capacity((END_WORDS + ANNEX_WORDS) * 8);
    append_sealed(&mut bytes, magic, words, revision);
    bytes
}

fn append_sealed(bytes: &mut Vec<u8>, magic: u64, words: impl Iterator<Item = u64>, seed: u64) {
    let from = bytes.len();
    bytes.extend_from_slice(&magic.to_le_bytes());
    words.for_each(|word| bytes.extend_from_slice(&word.to_le_bytes()));
    let checksum = xxh3_64_with_seed(&bytes[from..], seed);
    bytes.extend_from_slice(&checksum.to_le_bytes());
}

pub(super) fn unseal(magic: u64, bytes: &[u8], revision: u64) -> Option<Vec<u64>> {
    let (body, checksum) = bytes.split_last_chunk::<8>()?;
    if xxh3_64_with_seed(body, revision) != u64::from_le_bytes(*checksum) {
        return None;
    }
    let words = body.strip_prefix(&magic.to_le_bytes())?.chunks_exact(8);
    words
        .map(|word| Some(u64::from_le_bytes(*word.first_chunk()?)))
        .collect()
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
        let table = Table {
            sealed: vec![segment, Segment::empty(7)],
            sums: vec![Some(u64::MAX - 1), None],
            damaged: vec![5],
            gap_runs: Some(vec![Run {
                bytes: 0..400,
                offsets: 5..7,
            }]),
            keys: vec![ConsumerKey::Consumer(u32::MAX), ConsumerKey::Group(0)],
            has_exact_keys: true,
        };
        let bytes = table.encode(7);
        assert_eq!(Table::decode(&bytes, 8), None);
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            assert_eq!(Table::decode(&flipped, 7), None);
            assert_eq!(Table::decode(&bytes[..at], 7), None);
        }
        assert_eq!(Table::decode(&bytes, 7), Some(table));
    }
}
