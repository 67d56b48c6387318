//! Builds the disk operations that split one segment around a run of gap batches, and computes the
//! resulting segments. The split frees the space of those batches: an empty segment then marks the
//! skipped offsets.
//!
//! The *head* is the part before the run, and stays in the old file. The *tail* is the part after
//! it, and is verified and copied to a temporary ("staged") file. The parent module decides when
//! each step runs.

use biplane_journal::{Chunk, DiskOp, DiskPath};

use crate::format::batch::{self, BATCH_HEADER, BatchError, BatchHeader};
use crate::format::gap;
use crate::format::gap_runs::{self, GapRun};
use crate::format::paths::{self, Paths, STAGING};
use crate::format::removal::{self, RemovalReason};
use crate::format::segments::{INDEX_ENTRY_BYTES, Segment};
use crate::log::partition::Partition;

/// One split in progress: the segment, its run of gap batches, and the copy of its tail.
pub(super) struct Split {
    /// The start offset of the segment.
    start: u64,
    /// The epoch of the segment manifest when the split began.
    epoch: u64,
    gap_run: GapRun,
    /// The file position and the offset up to which the segment is verified, from the gap batches
    /// on.
    position: u64,
    offset: u64,
    /// The length of the batch at that position, if the last read did not include all of it.
    needed: u64,
    /// The new segment for the tail, the sum of its batch checksums, and its runs of gap batches.
    tail: Segment,
    tail_sum: u64,
    tail_runs: Vec<GapRun>,
    /// `false` for a sealed segment that ends with the gap batches.
    has_tail: bool,
}

/// The result of verifying the bytes of one read.
pub(super) enum ReadOutcome {
    /// They are valid. The write, if any, continues the copy of the tail.
    Good(Option<DiskOp>),
    Bad,
}

/// Returns the staged log and index of the segment that will begin at `start`. The names have their
/// own suffix, because a state transfer may stage the same segment.
fn staged(paths: &Paths, start: u64) -> [DiskPath; 2] {
    paths
        .segment(start)
        .map(|path| paths.file(&format!("{}.shed{STAGING}", path.name())))
}

impl Split {
    /// Whether some run of gap batches stands for skipped offsets. A run that replaces lost
    /// messages stays.
    pub(super) fn is_wanted(part: &Partition) -> bool {
        part.segments
            .gap_runs
            .iter()
            .any(GapRun::covers_skipped_offsets)
    }

    /// Returns a split at the newest run of gap batches that can be removed. Going from new to old
    /// copies no message twice.
    pub(super) fn next(part: &Partition) -> Option<Self> {
        let gap_candidates = part
            .segments
            .gap_runs
            .iter()
            .rev()
            .filter(|run| run.covers_skipped_offsets());
        let mut splits = gap_candidates.filter_map(|gap_run| {
            let start = part.segments.locate(gap_run.offsets.start)?.start;
            let segment = part.segments.get(start)?;
            Some(Self {
                start,
                epoch: part.manifest.epoch,
                gap_run: gap_run.clone(),
                position: gap_run.bytes.start,
                offset: gap_run.offsets.start,
                needed: 0,
                tail: Segment::empty(gap_run.offsets.end),
                tail_sum: 0,
                tail_runs: Vec::new(),
                has_tail: !segment.sealed || segment.size > gap_run.bytes.end,
            })
        });
        splits.find(|split| split.is_possible(part))
    }

    pub(super) fn start(&self) -> u64 {
        self.start
    }

    pub(super) fn is_possible(&self, part: &Partition) -> bool {
        // A roll directly after the gap batches may have created the segment that the tail would
        // become.
        let tail_exists = self.has_tail && part.segments.get(self.tail.start).is_some();
        self.epoch == part.manifest.epoch
            && part.segments.get(self.start).is_some()
            && !tail_exists
            && !part.faults.affects(self.start)
            && !part.manifest.needs_rewrite
    }

    /// Whether the segments are synced so far that no restart can truncate into the gap batches, or
    /// back to their end if messages follow.
    pub(super) fn is_synced(&self, part: &Partition) -> bool {
        let end = self.gap_run.offsets.end;
        part.manifest.synced.next >= part.segments.next_offset().min(end + 1)
            && (self.has_tail || part.manifest.synced.start > self.start)
    }

    pub(super) fn bytes_left(&self, part: &Partition) -> u64 {
        let segment = part.segments.get(self.start);
        segment.map_or(0, |segment| segment.size.saturating_sub(self.position))
    }

    pub(super) fn read(&self, chunk: u64, part: &Partition) -> DiskOp {
        let len = chunk.max(self.needed).max(BATCH_HEADER as u64);
        DiskOp::Read {
            path: part.paths.log(self.start),
            offset: self.position,
            len: u32::try_from(len.min(self.bytes_left(part))).unwrap_or(u32::MAX),
        }
    }

    /// Verifies the bytes of a read, and copies those of the tail. The gap batches are verified
    /// too, so that a wrong entry in the segment manifest cannot cause messages to be deleted.
    pub(super) fn verify_and_copy(&mut self, bytes: &[u8], part: &mut Partition) -> ReadOutcome {
        let copied = self.tail.size;
        let mut good = 0;
        let error = loop {
            match self.verify_batch(&bytes[good..]) {
                Ok(len) => good += len,
                Err(error) => break error,
            }
        };
        let next_len = BatchHeader::read(&bytes[good..]).map_or(0, |header| header.length);
        let advances = good > 0 || next_len > self.needed;
        if error != BatchError::Incomplete || !advances || next_len > self.bytes_left(part) {
            part.faults.to_verify.insert(self.start);
            return ReadOutcome::Bad;
        }
        self.needed = next_len;
        let new = &bytes[good - (self.tail.size - copied) as usize..good];
        let [log, _] = staged(&part.paths, self.tail.start);
        let write = || paths::write(log, copied, vec![Chunk::from(new.to_vec())], true);
        ReadOutcome::Good((!new.is_empty()).then(write))
    }

    fn verify_batch(&mut self, bytes: &[u8]) -> Result<usize, BatchError> {
        let header = batch::verify_first(bytes)?;
        let is_of_tail = self.position >= self.gap_run.bytes.end;
        let fits = if is_of_tail {
            header.base_offset == self.tail.next
        } else {
            gap::is_gap(bytes)
        };
        if !fits || header.base_offset != self.offset {
            return Err(BatchError::Layout);
        }
        if is_of_tail {
            if gap::is_gap(bytes) {
                gap_runs::push(&mut self.tail_runs, self.tail.size, &header);
            }
            self.tail.append(&header.meta());
            self.tail_sum = self.tail_sum.wrapping_add(header.checksum);
        }
        self.position += header.length;
        self.offset = header.meta().next_offset();
        Ok(header.length as usize)
    }

    /// Returns the start of the empty segment that stands for the gap. `None` if the head is empty,
    /// so that the old segment becomes that empty one.
    fn empty_segment_start(&self) -> Option<u64> {
        Some(self.gap_run.offsets.start).filter(|start| *start > self.start)
    }

    /// Returns the start offsets of the new segments, newest first, because each one shortens the
    /// old segment.
    fn new_starts(&self) -> impl Iterator<Item = u64> {
        let tail = self.has_tail.then_some(self.tail.start);
        tail.into_iter().chain(self.empty_segment_start())
    }

    pub(super) fn discard_staged(&self, paths: &Paths) -> Vec<DiskOp> {
        let files = self.new_starts().flat_map(|start| staged(paths, start));
        files.map(removal::discard).collect()
    }

    /// Returns the writes that complete and sync the staged files.
    pub(super) fn last_writes(&mut self, paths: &Paths) -> Vec<DiskOp> {
        let files = self.new_starts().flat_map(|start| staged(paths, start));
        let mut steps: Vec<_> = files
            .map(|path| paths::write(path, 0, Vec::new(), true))
            .collect();
        if self.tail.size > 0 {
            let [_, index] = staged(paths, self.tail.start);
            steps.push(paths::replace(index, self.tail.rebuild_index()));
        }
        steps
    }

    pub(super) fn renames(&self, paths: &Paths) -> Vec<DiskOp> {
        let mut steps = vec![paths.sync_dir()];
        for start in self.new_starts() {
            // Rename the log first: a restart rebuilds a missing index, but would leave an index
            // without a log.
            for (from, to) in staged(paths, start).into_iter().zip(paths.segment(start)) {
                steps.extend([removal::rename_temporary(from, to), paths.sync_dir()]);
            }
        }
        steps
    }

    /// Adds the new segments to the partition. Returns the disk operations that truncate the old
    /// segment to its head.
    pub(super) fn apply(&self, part: &mut Partition) -> Vec<DiskOp> {
        let segments = &mut part.segments;
        // No other writer may change the segments during this stage.
        let old = segments
            .get(self.start)
            .expect("the files are held")
            .clone();
        let mut head = prefix(&old, self.gap_run.bytes.start, self.gap_run.offsets.start);
        head.sealed = true;
        head.index_size = 0;
        // Schedule a segment walk of the head, which rebuilds its index and its sum.
        part.faults
            .to_verify
            .extend((head.size > 0).then_some(head.start));
        let runs = segments.gap_runs.of(&old).to_vec();
        segments.gap_runs.set(&old, &[]);
        segments.gap_runs.set(&head, &runs);
        *segments.get_mut(self.start).expect("it was just found") = head;
        if let Some(start) = self.empty_segment_start() {
            segments.insert(Segment {
                sealed: true,
                ..Segment::empty(start)
            });
        }
        if self.has_tail {
            segments.gap_runs.set(&self.tail, &self.tail_runs);
            segments.sums.set(&self.tail, Some(self.tail_sum));
            segments.insert(Segment {
                sealed: old.sealed,
                ..self.tail.clone()
            });
        }
        let synced = &mut part.manifest.synced;
        if synced.start == self.start {
            // Do not advance the synced end: the checkpoints of the later messages may not be
            // durable.
            *synced = prefix(
                &self.tail,
                synced.size - self.gap_run.bytes.end,
                synced.next,
            )
            .summary();
            part.manifest.synced_sum = None;
        }
        part.manifest.epoch += 1;
        // The partition's statistics no longer count the gap batches.
        part.stats.leave_out(&self.gap_run);
        let offsets = &self.gap_run.offsets;
        tracing::info!(group = %part.id(), ?offsets, "gap batches are shed");
        let [log, index] = part.paths.segment(self.start);
        // Empty the index first: an empty log with a non-empty index would count as damage.
        vec![
            removal::trim(index, 0),
            RemovalReason::Shed.truncate(log, self.gap_run.bytes.start),
        ]
    }
}

/// Returns the first `size` bytes of a segment, which end before the offset `next`.
fn prefix(segment: &Segment, size: u64, next: u64) -> Segment {
    if size == 0 {
        return Segment::empty(segment.start);
    }
    let mut prefix = segment.clone();
    prefix.extend_to(size, next);
    prefix.index.retain(|entry| entry.position < size);
    prefix.index_size = (prefix.index.len() * INDEX_ENTRY_BYTES) as u64;
    prefix
}
