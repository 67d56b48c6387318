//! Describes the segments that a state transfer has written to staging files, and records them in a
//! progress log (the file `notes.staging`), so that the transfer can resume after a restart.
//!
//! A record is appended only once the bytes that it describes are synced. So losing a record only
//! means pulling those bytes again. A Biplane release that does not know this log takes it for a
//! staging file, and removes it with the others.
//!
//! A record is a length, a magic number, a list of `u64` *words* and a checksum. The checksum is
//! seeded with the `revision` that created the partition, so that the records of another
//! incarnation do not verify.

use std::collections::BTreeMap;

use biplane_journal::{Chunk, DiskOp};

use super::gap_runs::GapRun;
use super::paths::{self, Paths};
use super::removal;
use super::segment::Segment;
use super::segment_manifest::{self, SUMMARY_WORDS};

pub(crate) const PROGRESS_LOG_NAME: &str = "notes.staging";
/// The maximum size of the log that startup reads, enough for about eight million segments.
pub(crate) const PROGRESS_LOG_BYTES_MAX: u64 = 1 << 30;
const MAGIC: u64 = u64::from_le_bytes(*b"biplstg1");

/// Identifies the first bytes of a segment, by their length and their sum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Prefix {
    pub(crate) size: u64,
    pub(crate) sum: u64,
}

/// How a staged segment relates to the local segment with the same start offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RelationToLocal {
    /// The staging file has the segment from its first byte.
    Replaces,
    /// The staging file has only the bytes that follow the local segment.
    Continues(Prefix),
    /// Like `Replaces`, but the segment was expected to begin with the local one, and so far has
    /// not. If that remains so, the local messages may contradict the group's log.
    Contradicts(Prefix),
}

/// A staged segment, up to its last verified batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StagedSegment {
    /// The summary of the segment. Its `index_size` is that of the staged index file.
    pub(crate) segment: Segment,
    pub(crate) sum: u64,
    pub(crate) relation: RelationToLocal,
    /// The runs of consecutive gap batches in it.
    pub(crate) gap_runs: Vec<GapRun>,
}

impl StagedSegment {
    pub(crate) fn prefix(&self) -> Prefix {
        Prefix {
            size: self.segment.size,
            sum: self.sum,
        }
    }

    /// Returns the number of the segment's bytes that are in the local segment, and so not in the
    /// staging file.
    pub(crate) fn local_bytes(&self) -> u64 {
        match self.relation {
            RelationToLocal::Continues(own) => own.size,
            RelationToLocal::Replaces | RelationToLocal::Contradicts(_) => 0,
        }
    }

    /// Returns the number of valid bytes in the staging file of the segment's `.log` file.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.segment.size.saturating_sub(self.local_bytes())
    }

    fn encode(&self, revision: u64) -> Vec<u8> {
        // The words are the sum, the relation with its local prefix, the summary and the gap runs.
        let head = match self.relation {
            RelationToLocal::Replaces => [self.sum, 0, 0, 0],
            RelationToLocal::Continues(own) => [self.sum, 1, own.size, own.sum],
            RelationToLocal::Contradicts(own) => [self.sum, 2, own.size, own.sum],
        };
        let ranges = self
            .gap_runs
            .iter()
            .flat_map(|run| [&run.bytes, &run.offsets]);
        let words = head
            .into_iter()
            .chain(segment_manifest::summary_words(&self.segment))
            .chain(ranges.flat_map(|range| [range.start, range.end]));
        let checksummed = segment_manifest::encode_checksummed(MAGIC, words, revision);
        [&(checksummed.len() as u64).to_le_bytes()[..], &checksummed].concat()
    }

    /// Decodes the first record, and returns it with the remaining bytes.
    fn decode(bytes: &[u8], revision: u64) -> Option<(Self, &[u8])> {
        let (len, bytes) = bytes.split_first_chunk()?;
        let (checksummed, remaining) =
            bytes.split_at_checked(u64::from_le_bytes(*len).try_into().ok()?)?;
        let words = segment_manifest::decode_checksummed(MAGIC, checksummed, revision)?;
        let (&[sum, relation, size, own_sum], rest) = words.split_first_chunk()?;
        let (summary, runs) = rest.split_at_checked(SUMMARY_WORDS)?;
        let own = Prefix { size, sum: own_sum };
        let run = |words: &[u64; 4]| GapRun {
            bytes: words[0]..words[1],
            offsets: words[2]..words[3],
        };
        let staged = Self {
            segment: segment_manifest::summary_of(summary)?,
            sum,
            relation: match relation {
                0 => RelationToLocal::Replaces,
                1 => RelationToLocal::Continues(own),
                _ => RelationToLocal::Contradicts(own),
            },
            gap_runs: runs.as_chunks().0.iter().map(run).collect(),
        };
        Some((staged, remaining))
    }
}

/// What a partition must remember to append to its progress log and to truncate it.
#[derive(Debug, Default)]
pub(crate) struct ProgressLog {
    /// The length of the file.
    bytes: u64,
    /// The byte position of each segment's first record, by segment start.
    firsts: BTreeMap<u64, u64>,
}

impl ProgressLog {
    /// Decodes the file as far as it is intact. Also returns the last record of each segment.
    pub(crate) fn decode(file: &[u8], revision: u64) -> (Self, Vec<StagedSegment>) {
        let mut progress_log = Self::default();
        let mut last = BTreeMap::new();
        while let Some((staged, remaining)) =
            StagedSegment::decode(&file[progress_log.bytes as usize..], revision)
        {
            progress_log
                .firsts
                .entry(staged.segment.start)
                .or_insert(progress_log.bytes);
            progress_log.bytes = (file.len() - remaining.len()) as u64;
            last.insert(staged.segment.start, staged);
        }
        (progress_log, last.into_values().collect())
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the unsynced write that appends a record.
    pub(crate) fn append(
        &mut self,
        staged: &StagedSegment,
        paths: &Paths,
        revision: u64,
    ) -> DiskOp {
        let record = staged.encode(revision);
        let position = self.bytes;
        self.firsts.entry(staged.segment.start).or_insert(position);
        self.bytes += record.len() as u64;
        paths::write(
            paths.file(PROGRESS_LOG_NAME),
            position,
            vec![Chunk::from(record)],
            false,
        )
    }

    /// Truncates the progress log at the first record of the segment at `start`, which drops all
    /// later records too. The returned disk operation must precede any write of different bytes to
    /// that segment's staging files.
    pub(crate) fn truncate_at_segment(&mut self, start: u64, paths: &Paths) -> Option<DiskOp> {
        self.bytes = *self.firsts.get(&start)?;
        self.firsts.retain(|_, position| *position < self.bytes);
        Some(removal::trim(paths.file(PROGRESS_LOG_NAME), self.bytes))
    }

    /// Resets this state, and returns the disk operations that delete the file durably.
    pub(crate) fn remove(&mut self, paths: &Paths) -> [DiskOp; 2] {
        *self = Self::default();
        [
            removal::discard(paths.file(PROGRESS_LOG_NAME)),
            paths.sync_dir(),
        ]
    }
}
