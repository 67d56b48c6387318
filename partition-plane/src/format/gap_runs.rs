//! Tracks where a partition's segments contain [gap batches](super::gap). Those are placeholders
//! and not messages, so size limits, message counts and consumer lag must leave them out.

use std::collections::BTreeSet;
use std::ops::Range;

use super::batch::{BATCH_HEADER, BatchHeader};
use super::gap;
use super::segment::Segment;

/// A run of consecutive gap batches in one segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GapRun {
    pub(crate) bytes: Range<u64>,
    pub(crate) offsets: Range<u64>,
}

impl GapRun {
    pub(crate) fn size(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }

    pub(crate) fn count(&self) -> u64 {
        self.offsets.end - self.offsets.start
    }

    /// Whether the run stands for offsets that were skipped, as by an offset jump. Any other run
    /// replaces lost messages and has their size, so a run that is too small for messages with
    /// payloads must be of this kind.
    pub(crate) fn covers_skipped_offsets(&self) -> bool {
        gap::is_too_small_for_payloads(self.size(), self.count())
    }

    fn lies_in(&self, segment: &Segment) -> bool {
        segment.start <= self.offsets.start
            && self.offsets.end <= segment.next
            && self.bytes.end <= segment.size
    }
}

/// Adds the gap batch at `position` of a segment to that segment's runs.
pub(crate) fn push(runs: &mut Vec<GapRun>, position: u64, header: &BatchHeader) {
    let bytes = position..position.saturating_add(header.length);
    let offsets = header.base_offset..header.meta().next_offset();
    match runs.last_mut().filter(|last| last.bytes.end == position) {
        Some(last) => {
            last.bytes.end = bytes.end;
            last.offsets.end = offsets.end;
        }
        None => runs.push(GapRun { bytes, offsets }),
    }
}

/// The gap runs of one partition.
#[derive(Debug, Clone, Default)]
pub(crate) struct GapRuns {
    /// The known runs, ascending by offset.
    runs: Vec<GapRun>,
    /// The starts of segments that may begin with gap batches for skipped offsets, and have not
    /// been read completely.
    with_unknown_runs: BTreeSet<u64>,
}

impl GapRuns {
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &GapRun> {
        self.runs.iter()
    }

    /// Returns all runs, or `None` while the runs of some segment are unknown.
    pub(crate) fn all_if_known(&self) -> Option<Vec<GapRun>> {
        self.with_unknown_runs.is_empty().then(|| self.runs.clone())
    }

    /// Returns the runs in one segment.
    pub(crate) fn of(&self, segment: &Segment) -> &[GapRun] {
        &self.runs[self.indexes(segment)]
    }

    fn indexes(&self, segment: &Segment) -> Range<usize> {
        let below = |offset| self.runs.partition_point(|run| run.offsets.start < offset);
        below(segment.start)..below(segment.next)
    }

    /// Records that the segment at `start` may have runs that are not known yet.
    pub(crate) fn mark_runs_unknown(&mut self, start: u64) {
        self.with_unknown_runs.insert(start);
    }

    /// Replaces the runs of a segment with those of `runs` that lie in it.
    pub(crate) fn set(&mut self, segment: &Segment, runs: &[GapRun]) {
        self.with_unknown_runs.remove(&segment.start);
        let within = runs.iter().filter(|run| run.lies_in(segment)).cloned();
        self.runs.splice(self.indexes(segment), within);
    }

    /// Copies what `other` knows about a segment. Since then the segment may have grown, but only
    /// by real messages.
    pub(crate) fn copy_from(&mut self, segment: &Segment, other: &Self) {
        self.set(segment, other.of(segment));
        self.with_unknown_runs
            .extend(other.with_unknown_runs.get(&segment.start));
    }

    /// Returns the bytes of a segment that count towards a size limit. A segment whose runs are
    /// unknown counts as 0, so that retention removes nothing too early.
    pub(crate) fn bytes_toward_limit(&self, segment: &Segment) -> u64 {
        if self.with_unknown_runs.contains(&segment.start) {
            return 0;
        }
        let gaps = self.of(segment).iter().map(GapRun::size).sum();
        segment.size.saturating_sub(gaps)
    }

    /// Returns an offset in each segment that has gap runs, or may have some.
    pub(crate) fn offsets_of_segments_with_gaps(&self) -> impl Iterator<Item = u64> {
        let runs = self.runs.iter().map(|run| run.offsets.start);
        runs.chain(self.with_unknown_runs.iter().copied())
    }

    /// Returns the offset after the last real message that a segment is known to have.
    pub(crate) fn messages_end(&self, segment: &Segment) -> Option<u64> {
        let last = self.of(segment).last();
        let last = last.filter(|run| run.offsets.end == segment.next);
        (self.bytes_toward_limit(segment) > 0)
            .then(|| last.map_or(segment.next, |run| run.offsets.start))
    }
}

/// Finds the gap runs in the bytes of a segment as they arrive. It reads only batch headers, and
/// does not verify the bytes.
#[derive(Debug, Default)]
pub(crate) struct GapRunFinder {
    runs: Vec<GapRun>,
    /// The byte position at which the next batch begins.
    position: u64,
    /// The part of that batch's header that has arrived.
    header: Vec<u8>,
    /// The number of bytes still to come before that header.
    skip: u64,
}

impl GapRunFinder {
    /// Creates a finder that continues after the first `size` bytes of a segment, which contain
    /// `runs`.
    pub(crate) fn resume(size: u64, runs: &[GapRun]) -> Self {
        Self {
            runs: runs.to_vec(),
            position: size,
            ..Self::default()
        }
    }

    /// Returns the runs within `segment`. That leaves out a batch that has only partly arrived.
    pub(crate) fn runs_in(&self, segment: &Segment) -> Vec<GapRun> {
        let begun = self
            .runs
            .iter()
            .filter(|run| run.bytes.start < segment.size);
        let cut = |run: &GapRun| GapRun {
            bytes: run.bytes.start..run.bytes.end.min(segment.size),
            offsets: run.offsets.start..run.offsets.end.min(segment.next),
        };
        begun.map(cut).collect()
    }

    /// Processes the next bytes of the segment, which need not end at a batch boundary.
    pub(crate) fn feed(&mut self, mut bytes: &[u8]) {
        while self.skip < bytes.len() as u64 {
            bytes = &bytes[std::mem::take(&mut self.skip) as usize..];
            let taken = bytes.len().min(BATCH_HEADER - self.header.len());
            self.header.extend(&bytes[..taken]);
            bytes = &bytes[taken..];
            let Some(header) = BatchHeader::read(&self.header) else {
                return;
            };
            if gap::is_gap(&self.header) {
                push(&mut self.runs, self.position, &header);
            }
            self.position = self.position.saturating_add(header.length);
            self.skip = header.length.saturating_sub(BATCH_HEADER as u64);
            self.header.clear();
        }
        self.skip -= bytes.len() as u64;
    }
}
