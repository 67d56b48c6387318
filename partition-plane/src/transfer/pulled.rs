//! One segment that a state transfer is pulling into staging files. It collects chunks into large
//! writes, verifies each batch after it is written, builds the index, and notices batches that
//! contradict the replica's own.
//!
//! A pull may fetch a whole segment, or only the end of one whose first bytes the replica has.

use biplane_journal::{Chunk, DiskOp};
use biplane_state_transfer::{SegmentWalk, WalkedBatch};
use biplane_wire::{ManifestEntry, StateChunkHeader, Typed};

use super::checksum_scheme;
use super::last_batch::LastBatch;
use crate::format::gap_runs::GapRunFinder;
use crate::format::paths::{self, Paths};
use crate::format::segments::{BatchMeta, INDEX_ENTRY_BYTES};
use crate::format::staged::{RelationToLocal, StagedSegment};
use crate::log::partition::Partition;
use crate::recovery::scan::{self, BatchId};

/// The number of bytes that are written to a staging file between two syncs.
const SYNC_BYTES: u64 = 32 << 20;

pub(super) type Chunks = Vec<Typed<StateChunkHeader>>;

/// A segment in staging files, complete or not.
#[derive(Debug)]
pub(super) struct PulledSegment {
    pub(super) staged: StagedSegment,
    /// The base offsets and checksums of its last batches, as far as they are still kept.
    pub(super) batch_ids: Vec<BatchId>,
    /// The serial number of its latest pull. It tells that pull's disk requests from those of
    /// earlier pulls, which may still be in progress.
    pub(super) number: u64,
    /// The replica's last batch, if the pulled segment has a different batch at that offset.
    pub(super) contradicted_batch: Option<LastBatch>,
    /// The last index entries, which are not written to the staged index file yet.
    unwritten_index: Vec<u8>,
    work: Option<Box<PullProgress>>,
}

/// The state of one pull of the segment.
#[derive(Debug)]
struct PullProgress {
    entry: ManifestEntry,
    /// The byte position at which the pull began.
    first: u64,
    /// The byte position of the next chunk.
    received: u64,
    walk: SegmentWalk,
    gaps: GapRunFinder,
    /// The chunks that wait to be written.
    gathered: Chunks,
    /// The byte position at which those chunks begin.
    written: u64,
    /// The number of writes in progress, whose chunks are not verified yet.
    unverified_writes: u32,
    /// Set when no more chunks follow.
    ending: Option<Ending>,
    /// The number of bytes written since the last sync was requested.
    unsynced: u64,
    is_syncing: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Whole,
    Interrupted,
}

/// What a pull needs next.
pub(super) enum PullNeed {
    Nothing,
    /// A sync of what is written so far, while the pull continues.
    SyncAhead,
    /// The pull is over, and its complete batches must be made durable.
    Save(Ending),
}

/// Why staged data cannot be used.
pub(super) enum SpoolError {
    /// The bytes are not the segment that this entry describes.
    NoSegment(ManifestEntry),
    /// The same, for a pull that continued bytes that were already here. Those may be the wrong
    /// ones.
    PrefixMismatch(ManifestEntry),
    /// A write failed.
    Disk,
}

impl PullProgress {
    fn mismatch_error(&self) -> SpoolError {
        match self.first {
            0 => SpoolError::NoSegment(self.entry),
            _ => SpoolError::PrefixMismatch(self.entry),
        }
    }
}

impl PulledSegment {
    pub(super) fn new(staged: StagedSegment) -> Self {
        Self {
            staged,
            batch_ids: Vec::new(),
            number: 0,
            contradicted_batch: None,
            unwritten_index: Vec::new(),
            work: None,
        }
    }

    /// Begins to pull the bytes of the artifact that follow the staged ones.
    pub(super) fn begin(&mut self, entry: ManifestEntry, number: u64, batch_bytes_max: u64) {
        let segment = &self.staged.segment;
        self.number = number;
        self.work = Some(Box::new(PullProgress {
            entry,
            first: segment.size,
            received: segment.size,
            walk: SegmentWalk::new(segment.next, batch_bytes_max),
            gaps: GapRunFinder::resume(segment.size, &self.staged.gap_runs),
            gathered: Vec::new(),
            written: segment.size,
            unverified_writes: 0,
            ending: None,
            unsynced: 0,
            is_syncing: false,
        }));
    }

    /// Returns the position of the next chunk, if this artifact is being pulled.
    pub(super) fn position_in(&self, entry: &ManifestEntry) -> Option<u64> {
        let work = self.work.as_ref()?;
        (work.entry == *entry && work.ending.is_none()).then_some(work.received)
    }

    /// Whether no pull is in progress, and the local segment that it continues, if any, is
    /// unchanged.
    pub(super) fn is_usable(&self, part: &Partition) -> bool {
        let own = part.segments.get(self.staged.segment.start);
        self.work.is_none()
            && match self.staged.relation {
                // The staged bytes are the end of the local segment, whose first bytes are
                // `prefix`.
                RelationToLocal::Continues(prefix) => own.is_some_and(|own| {
                    own.size == prefix.size && part.segments.sums.of(own) == Some(prefix.sum)
                }),
                RelationToLocal::Replaces | RelationToLocal::Contradicts(_) => true,
            }
    }

    /// Whether the segment shows that the replica has diverged. A difference that involves gap
    /// batches proves nothing, because one replica may have replaced damaged messages with them
    /// while another still has the messages.
    pub(super) fn contradicts(&self, part: &Partition) -> bool {
        let gap_runs = &self.staged.gap_runs;
        let has_other_prefix = match (
            self.staged.relation,
            part.segments.get(self.staged.segment.start),
        ) {
            // An earlier pull of only the end did not match the local bytes.
            (RelationToLocal::Contradicts(prefix), Some(own)) => {
                part.segments.sums.of(own) == Some(prefix.sum)
                    && part.segments.gap_runs.of(own).is_empty()
                    && gap_runs.is_empty()
            }
            _ => false,
        };
        // A purge may have removed the local messages since the pull.
        let is_current =
            |own: LastBatch| LastBatch::of(part) == Some(own) && !own.ends_in(gap_runs);
        has_other_prefix || self.contradicted_batch.is_some_and(is_current)
    }

    pub(super) fn matches_entry(&self, entry: &ManifestEntry) -> bool {
        checksum_scheme::matches_entry(entry, &self.staged.segment, Some(self.staged.sum))
    }

    /// Whether no pull is in progress, and the bytes are those of `entry`.
    pub(super) fn is_complete(&self, entry: &ManifestEntry) -> bool {
        self.work.is_none() && self.matches_entry(entry)
    }

    /// Adds the next chunk, and returns the number of bytes that wait to be written.
    pub(super) fn gather(&mut self, chunk: Typed<StateChunkHeader>) -> Option<u64> {
        let work = self.work.as_mut()?;
        work.received += chunk.body().len() as u64;
        work.gathered.push(chunk);
        Some(work.received - work.written)
    }

    /// Returns the write of the waiting chunks. The caller passes them to [`Self::walk`]
    /// afterwards.
    pub(super) fn write_gathered(&mut self, paths: &Paths) -> Option<(DiskOp, Chunks)> {
        let work = self
            .work
            .as_mut()
            .filter(|work| !work.gathered.is_empty())?;
        let chunks = std::mem::take(&mut work.gathered);
        let position =
            std::mem::replace(&mut work.written, work.received) - self.staged.local_bytes();
        work.unverified_writes += 1;
        let [log, _] = paths.staged(self.staged.segment.start);
        let data = chunks
            .iter()
            .map(|chunk| Chunk::Body(chunk.message().clone()));
        Some((paths::write(log, position, data.collect(), false), chunks))
    }

    pub(super) fn write_index(&mut self, paths: &Paths) -> DiskOp {
        let entries = std::mem::take(&mut self.unwritten_index);
        let position = self.staged.segment.index_size - entries.len() as u64;
        let [_, index] = paths.staged(self.staged.segment.start);
        paths::write(index, position, vec![Chunk::from(entries)], true)
    }

    /// Records that no more chunks follow. Returns whether any were expected.
    pub(super) fn end(&mut self, ending: Ending) -> bool {
        let work = self.work.as_mut().filter(|work| work.ending.is_none());
        work.map(|work| work.ending = Some(ending)).is_some()
    }

    /// Records that the intermediate sync has completed. Returns whether the pull is still running.
    pub(super) fn on_synced(&mut self) -> bool {
        self.work
            .as_mut()
            .map(|work| work.is_syncing = false)
            .is_some()
    }

    /// Verifies chunks that were written.
    pub(super) fn walk(&mut self, chunks: &Chunks, part: &Partition) -> Result<(), SpoolError> {
        let Some(work) = &mut self.work else {
            return Ok(());
        };
        work.unverified_writes -= 1;
        let own = LastBatch::of(part);
        for chunk in chunks {
            work.unsynced += chunk.body().len() as u64;
            work.gaps.feed(chunk.body());
            let on_batch = |batch: WalkedBatch| {
                append(&mut self.staged, &batch, &mut self.unwritten_index);
                if own.is_some_and(|own| {
                    own.is_contradicted_by(&batch, self.staged.segment.max_timestamp)
                }) {
                    self.contradicted_batch = own;
                }
                scan::push_batch_id(&mut self.batch_ids, (batch.base_offset, batch.checksum));
            };
            work.walk
                .feed(chunk.body(), on_batch)
                .map_err(|_| work.mismatch_error())?;
        }
        // Keep only the last index entry, so that the index does not grow in memory.
        self.staged.segment = self.staged.segment.summary();
        self.staged.gap_runs = work.gaps.runs_in(&self.staged.segment);
        Ok(())
    }

    /// Returns what the pull needs next. When it ends, compares the segment with its manifest
    /// entry.
    pub(super) fn advance(&mut self) -> Result<PullNeed, SpoolError> {
        if let Some(work) = self
            .work
            .take_if(|work| work.ending.is_some() && work.unverified_writes == 0)
        {
            if work.ending == Some(Ending::Interrupted) {
                return Ok(PullNeed::Save(Ending::Interrupted));
            }
            if !checksum_scheme::is_summed(&work.entry) {
                // The puller has already verified the digest.
                self.staged.segment.digest = Some(work.entry.checksum);
            } else if biplane_vsr::mutated!(DigestUnchecked) {
                // This deliberate bug accepts the fetched data without comparing its sum.
                self.staged.sum = work.entry.checksum;
            }
            return self
                .matches_entry(&work.entry)
                .then_some(PullNeed::Save(Ending::Whole))
                .ok_or(work.mismatch_error());
        }
        match &mut self.work {
            Some(work) if work.unsynced >= SYNC_BYTES && !work.is_syncing => {
                work.unsynced = 0;
                work.is_syncing = true;
                Ok(PullNeed::SyncAhead)
            }
            _ => Ok(PullNeed::Nothing),
        }
    }
}

/// Adds a verified batch to the staged segment, and its index entry, if it gets one, to `index`.
fn append(staged: &mut StagedSegment, batch: &WalkedBatch, index: &mut Vec<u8>) {
    let segment = &mut staged.segment;
    let position = segment.size;
    segment.append(&BatchMeta {
        base_offset: batch.base_offset,
        base_timestamp: batch.base_timestamp,
        count: batch.message_count,
        len: batch.length,
    });
    if let Some(entry) = segment
        .index
        .last()
        .filter(|last| last.position == position)
    {
        index.extend(entry.encode());
        segment.index_size += INDEX_ENTRY_BYTES as u64;
    }
    staged.sum = staged.sum.wrapping_add(batch.checksum);
    // The pulled bytes begin with the local segment after all.
    if staged.relation == RelationToLocal::Contradicts(staged.prefix()) {
        staged.relation = RelationToLocal::Replaces;
    }
}
