//! Verifies the segments of a running replica, one at a time and without blocking. A segment with a
//! sign of damage (a suspect) is read at once; the scrub reads the others at its own rate.
//!
//! The result replaces what was known about the segment's holes, index, digest and sum. A bad index
//! file, which maps offsets to byte positions, is rebuilt.

use std::collections::BTreeMap;
use std::ops::Range;

use biplane_journal::retry::Backoff;
use biplane_journal::{DiskCompletion, DiskErrorKind, DiskOp, DiskReply};

use super::range_check::RangeCheck;
use crate::format::paths;
use crate::format::segment_manifest::ScrubPosition;
use crate::format::segments::{INDEX_BYTES_MAX, Segment};
use crate::format::walk::{Hole, IndexCheck, Walk};
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::recovery::scan::{self, BLOCK};
use crate::storage::Storage;

/// The number of failed reads of one block after which it counts as damaged.
const ATTEMPTS_MAX: u32 = 3;

/// The result of one step of the scrub.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ScrubStep {
    /// A read of this many bytes has started.
    Read(u64),
    Waiting,
    /// Every segment was verified.
    Done,
}

/// Why the scrub visits a partition.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ScrubMode {
    /// A regular pass continues from this position. The segment manifest records its progress.
    From(ScrubPosition),
    /// No pass is due, but the partition is small enough to verify anyway. No progress is recorded.
    Extra,
}

/// The scrub's pass over one partition.
struct ScrubPass {
    mode: ScrubMode,
    /// The offsets whose segments are yet to be verified.
    left: Range<u64>,
}

impl ScrubPass {
    fn next<'a>(&self, part: &'a Partition) -> Option<&'a Segment> {
        let location = part
            .segments
            .locate(self.left.start)
            .filter(|_| !self.left.is_empty())?;
        part.segments.get(location.start)
    }

    /// Stores the progress in the segment manifest. Returns whether that needs to be written.
    fn record(&self, part: &mut Partition) -> bool {
        let ScrubMode::From(ScrubPosition { began, .. }) = self.mode else {
            return false;
        };
        part.manifest.scrub_position = match self.next(part) {
            Some(next) => ScrubPosition {
                began,
                below: next.start,
            },
            None => ScrubPosition::finished(began),
        };
        true
    }
}

/// Runs at most one verification at a time for a partition.
#[derive(Default)]
pub(super) struct Verifier {
    job: Option<Job>,
    pass: Option<ScrubPass>,
    /// The segment start of each rebuilt index that is being written, by the write's token.
    rebuilding: BTreeMap<u64, u64>,
}

/// The verification of one segment.
struct Job {
    /// The segment as it was when the job began.
    whole: Segment,
    /// The sum of the checksums of the batches appended to the segment by that time, to account for
    /// later appends.
    counter: u64,
    /// Whether the scrub starts the reads. Otherwise the job is urgent, and reads without a pause.
    is_paced: bool,
    /// Set if only a range of the segment is verified.
    range_check: Option<RangeCheck>,
    walk: Walk,
    /// `None` until the index file is read.
    index: Option<IndexCheck>,
    /// The read in progress: its token, its leading bytes that only align it, and the wanted
    /// length.
    read: Option<(u64, u64, u64)>,
    /// After a medium error, the wanted bytes are read block by block and collected here.
    gathered: Option<Vec<u8>>,
    backoff: Backoff,
}

impl Verifier {
    pub(super) fn is_idle(&self) -> bool {
        self.job.is_none() && self.pass.is_none() && self.rebuilding.is_empty()
    }

    pub(super) fn has_result(&self) -> bool {
        self.job.as_ref().is_some_and(Job::is_done)
    }

    pub(super) fn abandon(&mut self) {
        self.job = None;
    }

    /// Cancels the job if it reads `segment`. It will start again.
    pub(super) fn forget(&mut self, segment: u64) {
        self.job.take_if(|job| job.whole.start == segment);
    }

    /// Applies the result of a finished job, and starts the next read of an urgent one. Returns
    /// whether new damage was found.
    pub(super) fn advance(
        &mut self,
        part: &mut Partition,
        storage: &mut Storage,
        cx: &mut Context,
    ) -> bool {
        let mut is_new = false;
        self.job.take_if(|job| job.is_outdated(part));
        // The result may change the length of the index file, on which a running flush of the
        // active segment has based its plan.
        let is_ready =
            |job: &mut Job| job.is_done() && (job.whole.sealed || !storage.flusher.is_busy());
        if let Some(job) = self.job.take_if(is_ready) {
            if let Some(pass) = &mut self.pass
                && job.range_check.is_none()
                && pass
                    .next(part)
                    .is_some_and(|next| next.start == job.whole.start)
            {
                pass.left.start = if job.whole.sealed {
                    job.whole.next
                } else {
                    u64::MAX
                };
                if pass.record(part) {
                    storage.syncer.on_written(None, part, cx);
                }
            }
            is_new = job.finish(&mut self.rebuilding, part, storage, cx);
        }
        let faults = &part.faults;
        let urgent = faults.suspects.first().or(faults.to_verify.last());
        if let Some(segment) = urgent.and_then(|start| part.segments.get(*start)) {
            // An urgent job displaces that of the scrub, which repeats its segment later.
            if self.job.as_ref().is_none_or(|job| job.is_paced) {
                self.job = Some(Job {
                    range_check: RangeCheck::of(segment, part, cx),
                    ..Job::new(segment, false, part)
                });
            }
            self.job.as_mut().and_then(|job| job.read(part, cx));
        } else if let Some(gone) = urgent.copied() {
            // The segment no longer exists, so forget its damage.
            part.faults.retain(|start| start != gone);
        }
        is_new
    }

    /// Starts the scrub's next read, unless a read or an urgent job is in progress.
    pub(super) fn scrub(
        &mut self,
        mode: ScrubMode,
        part: &mut Partition,
        cx: &mut Context,
    ) -> ScrubStep {
        let from = match mode {
            ScrubMode::From(position) => position.below,
            ScrubMode::Extra => 0,
        };
        let left = from..part.segments.next_offset();
        let pass = self.pass.get_or_insert(ScrubPass { mode, left });
        if self.job.is_none() {
            let Some(segment) = pass.next(part) else {
                pass.record(part);
                self.pass = None;
                return ScrubStep::Done;
            };
            self.job = Some(Job::new(segment, true, part));
        }
        let job = self.job.as_mut().filter(|job| job.is_paced);
        let read = job.and_then(|job| job.read(part, cx));
        read.map_or(ScrubStep::Waiting, ScrubStep::Read)
    }

    /// Handles the completed write of a rebuilt index, if it is one. The index is then no longer
    /// pinned in memory, because polls can use the file.
    pub(super) fn on_written(&mut self, done: &DiskCompletion, part: &mut Partition) {
        if let Some(start) = self.rebuilding.remove(&done.token)
            && done.result.is_ok()
        {
            part.segments.unpin_index(start);
        }
    }

    /// Handles a completed read. Returns `false` if it is not the job's.
    pub(super) fn on_read(&mut self, done: &DiskCompletion, cx: &Context) -> bool {
        let Some(job) = &mut self.job else {
            return false;
        };
        let Some((_, skip, asked)) = job.read.take_if(|read| read.0 == done.token) else {
            return false;
        };
        match &done.result {
            Ok(DiskReply::Data(bytes)) => {
                let bytes = bytes.as_bytes().get(skip as usize..);
                job.on_data(bytes.unwrap_or_default(), asked, cx);
            }
            // A missing file or an unreadable index reads as empty. A medium error in the segment
            // is retried block by block, and a block that keeps failing reads as zeros.
            Ok(DiskReply::Done) => job.on_data(&[], asked, cx),
            Err(error) if error.kind == DiskErrorKind::NotFound => job.on_data(&[], asked, cx),
            Err(error) if scan::is_medium_error(error) && job.index.is_none() => {
                job.on_data(&[], asked, cx);
            }
            Err(error) if scan::is_medium_error(error) && job.gathered.is_none() => {
                job.gathered = Some(Vec::new());
            }
            Err(error)
                if scan::is_checksum_error(error)
                    || scan::is_medium_error(error) && job.backoff.failures() >= ATTEMPTS_MAX =>
            {
                job.on_data(&vec![0; asked as usize], asked, cx);
            }
            Err(error) => {
                job.backoff.fail(cx.now, cx.limits.disk_backoff());
                if job.backoff.failures().is_power_of_two() {
                    tracing::warn!(%error, "verifying a segment failed, will retry");
                }
            }
        }
        true
    }
}

impl Job {
    fn new(segment: &Segment, is_paced: bool, part: &Partition) -> Self {
        let empty = Segment::empty(segment.start);
        Self {
            whole: Segment {
                sealed: segment.sealed,
                ..segment.summary()
            },
            counter: part.segments.sums.running_sum(segment.start),
            is_paced,
            range_check: None,
            walk: Walk::new(part.key.partition, empty, segment.size, segment.next),
            index: None,
            read: None,
            gathered: None,
            backoff: Backoff::default(),
        }
    }

    /// Whether the job's segment is gone or has another size. That happens when startup had to
    /// estimate the size of a damaged segment, and a peer has since corrected it.
    fn is_outdated(&self, part: &Partition) -> bool {
        let segment = part.segments.get(self.whole.start);
        segment.is_none_or(|it| self.whole.sealed && it.size != self.whole.size)
    }

    fn is_done(&self) -> bool {
        let is_passed = self
            .range_check
            .as_ref()
            .is_some_and(|range_check| range_check.is_passed_by(&self.walk));
        self.index.is_some() && (is_passed || self.walk.next_read(0).is_none())
    }

    /// Starts the next read, if one can start, and returns its length.
    fn read(&mut self, part: &Partition, cx: &mut Context) -> Option<u64> {
        if self.read.is_some() || self.is_done() || !self.backoff.is_over(cx.now) {
            return None;
        }
        let [log, index] = part.paths.segment(self.whole.start);
        let (path, (mut at, mut len)) = match self.index {
            None => (index, (0, self.whole.index_size.min(INDEX_BYTES_MAX))),
            Some(_) => (log, self.walk.next_read(cx.limits.read_chunk_bytes)?),
        };
        if let Some(gathered) = &self.gathered {
            at += gathered.len() as u64;
            len -= gathered.len() as u64;
            len = len.min(BLOCK - at % BLOCK);
        }
        // Align the read to a block, so that it can bypass the page cache.
        let skip = if len > BLOCK { at % BLOCK } else { 0 };
        let read = DiskOp::Read {
            path,
            offset: at - skip,
            len: (skip + len) as u32,
        };
        self.read = Some((cx.submit(part.queues.reads(0), read), skip, len));
        Some(len)
    }

    /// Processes the bytes of a read: first the index file, then the segment's `.log` file.
    fn on_data(&mut self, bytes: &[u8], asked: u64, cx: &Context) {
        self.backoff = Backoff::default();
        let Some(index) = &mut self.index else {
            let index = self.index.insert(IndexCheck::new(bytes));
            if let Some(range_check) = &mut self.range_check {
                range_check.begin(index, &self.whole, &mut self.walk);
            }
            return;
        };
        let wanted = self.walk.next_read(cx.limits.read_chunk_bytes);
        let wanted = wanted.map_or(0, |(_, len)| len);
        if let Some(gathered) = &mut self.gathered {
            gathered.extend(bytes);
            if bytes.len() as u64 == asked && (gathered.len() as u64) < wanted {
                return;
            }
        }
        let gathered = self.gathered.take();
        let bytes = gathered.as_deref().unwrap_or(bytes);
        self.walk
            .feed(bytes, wanted, |at, header| index.on_batch(at, header));
    }

    /// Applies the result to the partition. Returns whether it found damage that was not known.
    fn finish(
        mut self,
        rebuilding: &mut BTreeMap<u64, u64>,
        part: &mut Partition,
        storage: &mut Storage,
        cx: &mut Context,
    ) -> bool {
        if let Some(range_check) = self.range_check {
            let found = range_check.finish(self.walk, &self.whole, part);
            return report(found, part, storage, cx);
        }
        let group = part.id();
        let whole = self.whole;
        let faults = &mut part.faults;
        // Keep the digest of the last segment's verified bytes, so that a state transfer can
        // continue from it.
        if !self.is_paced
            && part
                .segments
                .iter()
                .all(|it| it.size == 0 || it.start <= whole.start)
        {
            part.verified_prefix.clone_from(&self.walk.digest);
        }
        // The segment may have grown during the job, so add the batches that the walk did not read.
        let appended = part
            .segments
            .sums
            .running_sum(whole.start)
            .wrapping_sub(self.counter);
        let sum = self.walk.sum.wrapping_add(appended);
        let gap_runs = std::mem::take(&mut self.walk.gap_runs);
        let (mut good, mut holes) = self.walk.finish();
        // `good` is the part that the walk has verified. Whatever follows is one more hole.
        if let Some(rest) = Hole::after_good_prefix(&good, &whole) {
            good.extend_to(whole.size, whole.next);
            holes.push(rest);
        }
        let is_whole = holes.is_empty();
        let found = faults.set_holes(group, whole.start, holes);
        faults.to_verify.remove(&whole.start);
        faults.sparse_indexes.remove(&whole.start);
        if is_whole {
            part.segments.gap_runs.set(&whole, &gap_runs);
        }
        let has_new_sum = is_whole && part.segments.correct_sum(whole.start, sum);

        let segment = part.segments.get_mut(whole.start);
        let segment = segment.expect("a job ends with its segment");
        let before = segment.summary();
        segment.index.retain(|entry| entry.position >= whole.size);
        segment.index.splice(..0, good.index);
        cx.record_loaded(group, size_of_val(&segment.index[..]));
        if is_whole && segment.size == whole.size {
            segment.digest = good.digest;
            segment.max_timestamp = good.max_timestamp;
            faults.estimated_sizes.remove(&whole.start);
        }
        let good_bytes = self
            .index
            .filter(|index| !index.is_too_sparse)
            .and_then(|index| index.good_bytes());
        let has_index = good_bytes == Some(whole.index_size) && whole.index_size > 0;
        if is_whole && !has_index && segment.size > 0 {
            tracing::info!(%group, segment = whole.start, "rebuilding an index");
            let index = paths::replace(part.paths.index(whole.start), segment.rebuild_index());
            rebuilding.insert(cx.submit(part.queues.files(), index), whole.start);
        }
        if has_new_sum || !segment.sealed && segment.summary() != before {
            storage.syncer.on_written(None, part, cx);
        }
        if has_index {
            part.segments.unpin_index(whole.start)
        } else {
            part.segments.pin_index(whole.start)
        }
        report(found, part, storage, cx)
    }
}

/// Counts the new holes, and schedules an update of `segments.table`. Returns whether there are
/// any.
fn report(found: u64, part: &Partition, storage: &mut Storage, cx: &mut Context) -> bool {
    cx.findings.scrub.found += found;
    storage.syncer.schedule(part, cx);
    if found > 0 {
        storage.syncer.schedule_now(cx);
    }
    found > 0
}
