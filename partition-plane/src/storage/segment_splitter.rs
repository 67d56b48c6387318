//! Splits a segment to remove gap batches that only stand for skipped offsets, and so frees their
//! disk space.
//!
//! The result is the layout that an offset jump leaves, in which an empty segment marks the gap and
//! takes no space:
//!
//! ```text
//!   [ head | gap batches | tail ]   ──►   [ head ] [ ] [ tail ]
//! ```
//!
//! The tail is copied while the group keeps running. Other writers wait only for its last bytes and
//! for the renames. Before the renames, the old segment is *unlisted*: removed from the segment
//! manifest. A restart takes an unlisted segment to end where the next one begins. So a crash at
//! any step leaves a valid chain of segments.
//!
//! Here the *head* and the *tail* are the messages before and after the gap batches. Only one group
//! of a plane splits at a time: it holds the *split lock* in `cx.budgets`, which expires unless it
//! is extended.

mod split;

use std::collections::VecDeque;

use biplane_journal::{DiskCompletion, DiskOp, DiskReply};
use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};

use self::split::{ReadOutcome, Split};
use crate::log::partition::Partition;
use crate::node::context::{Context, NEVER};
use crate::node::disk::io_sequence::{IoSequence, Progress};

/// The least time between two checks of whether a group with gap batches can begin a split.
const CHECK_TICKS: u64 = ticks_from_millis(500);
/// The delay after a failed attempt.
const RETRY_TICKS: u64 = ticks_from_secs(60);

/// What the group's other state machines are doing to its files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileActivity {
    Idle,
    /// A flush, a sync round or a removal of segments is in flight.
    Busy,
    /// The files are being replaced, or closed for a stop.
    Unavailable,
}

/// The effect of a disk completion on a split.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SplitProgress {
    /// The completion belongs to another state machine.
    NotMine,
    Continued,
    /// Messages have moved to another file, so the results of reads in flight are invalid.
    Moved,
}

/// Runs one split at a time for a group.
#[derive(Default)]
pub(crate) struct SegmentSplitter {
    job: Option<Box<Job>>,
    next_check_at: u64,
}

struct Job {
    split: Split,
    stage: Stage,
    /// The queued disk operations. A failure of any of them ends the attempt.
    steps: VecDeque<DiskOp>,
    /// The token of the operation in flight.
    waiting: Option<u64>,
}

/// The phase of a split.
enum Stage {
    /// The tail is copied in the background.
    Copying,
    /// The last bytes are copied. From here on the other writers wait.
    CopyingRest,
    /// The segment is removed from the segment manifest.
    Unlisting,
    /// The new segments are renamed into place. This cannot be undone, and needs no free space.
    Renaming(IoSequence),
    /// The old segment is truncated to its head.
    Truncating(IoSequence),
    /// The split has succeeded or failed. The segment manifest may be out of date.
    Ended,
}

impl SegmentSplitter {
    pub(super) fn wake(&self, part: &Partition) -> u64 {
        match &self.job {
            Some(_) => 0,
            None if Split::is_wanted(part) => self.next_check_at,
            None => NEVER,
        }
    }

    /// Whether a split is running, or a segment needs one.
    pub(crate) fn has_work(&self, part: &Partition) -> bool {
        self.job.is_some() || Split::is_wanted(part)
    }

    pub(crate) fn is_due(&self, part: &Partition, cx: &Context) -> bool {
        self.wake(part) <= cx.now
    }

    /// Whether the group's other state machines must not write.
    pub(crate) fn locks_files(&self) -> bool {
        self.job
            .as_ref()
            .is_some_and(|job| !matches!(job.stage, Stage::Copying | Stage::Ended))
    }

    /// Takes the next step. Returns whether a split has ended, so that the segment manifest must be
    /// written now.
    pub(super) fn advance(
        &mut self,
        files: FileActivity,
        part: &mut Partition,
        cx: &mut Context,
    ) -> bool {
        // A replica accepts a gap between segments only if it understands offset jumps.
        let may_copy =
            cx.peers.all_support_jumps && !cx.disk.is_full && files != FileActivity::Unavailable;
        if self.job.is_none() {
            self.next_check_at = cx.now + CHECK_TICKS + part.jitter(CHECK_TICKS);
            let split =
                Split::next(part).filter(|_| may_copy && cx.budgets.may_begin_split(cx.now));
            self.job = split.map(|split| {
                let steps = split.discard_staged(&part.paths).into();
                Box::new(Job {
                    split,
                    stage: Stage::Copying,
                    steps,
                    waiting: None,
                })
            });
        }
        let Some(job) = &mut self.job else {
            return false;
        };
        cx.budgets.extend_split_lock(cx.now);
        match &mut job.stage {
            _ if job.waiting.is_some() => return false,
            Stage::Renaming(sequence) | Stage::Truncating(sequence) => sequence.tick(cx),
            Stage::Copying if !may_copy || !job.split.is_possible(part) => job.give_up(part, cx),
            Stage::Ended => {}
            _ => job.submit_next(files, part, cx),
        }
        let has_ended = matches!(job.stage, Stage::Ended);
        if has_ended {
            self.job = None;
            cx.budgets.release_split_lock();
        }
        has_ended
    }

    pub(crate) fn complete(
        &mut self,
        done: &DiskCompletion,
        part: &mut Partition,
        cx: &mut Context,
    ) -> SplitProgress {
        let Some(job) = &mut self.job else {
            return SplitProgress::NotMine;
        };
        if let Stage::Renaming(sequence) | Stage::Truncating(sequence) = &mut job.stage {
            // "Shedding" in the log messages means this removal of gap batches.
            return match sequence.complete(done, "shedding gap batches", cx) {
                Progress::NotMine => SplitProgress::NotMine,
                Progress::Running => SplitProgress::Continued,
                Progress::Done => job.on_sequence_done(part, cx),
            };
        }
        if job.waiting.take_if(|token| *token == done.token).is_none() {
            return SplitProgress::NotMine;
        }
        let verified = match &done.result {
            Ok(DiskReply::Data(bytes)) => job.split.verify_and_copy(bytes.as_bytes(), part),
            Ok(DiskReply::Done) => ReadOutcome::Good(None),
            Err(error) => {
                tracing::warn!(group = %part.id(), %error, "shedding gap batches failed");
                ReadOutcome::Bad
            }
        };
        match verified {
            ReadOutcome::Good(write) => job.steps.extend(write),
            ReadOutcome::Bad => {
                job.give_up(part, cx);
                self.next_check_at = cx.now + RETRY_TICKS;
            }
        }
        SplitProgress::Continued
    }
}

impl Job {
    fn submit_next(&mut self, files: FileActivity, part: &mut Partition, cx: &mut Context) {
        if self.steps.is_empty() {
            self.plan(files, part, cx);
        }
        let queue = match self.stage {
            // Copy in a background queue, so that flushes do not wait for it.
            Stage::Copying => part.queues.background(),
            _ => part.queues.files(),
        };
        self.waiting = self.steps.pop_front().map(|step| cx.submit(queue, step));
    }

    /// Queues the next disk operations, and moves to the next stage when the current one is done.
    fn plan(&mut self, files: FileActivity, part: &mut Partition, cx: &mut Context) {
        let read_bytes = cx.limits.read_chunk_bytes as u64;
        let left = self.split.bytes_left(part);
        if matches!(self.stage, Stage::Copying) && left <= read_bytes {
            if files != FileActivity::Idle || !self.split.is_synced(part) {
                return;
            }
            self.stage = Stage::CopyingRest;
        }
        if left > 0 {
            self.steps.push_back(self.split.read(read_bytes, part));
        } else if matches!(self.stage, Stage::CopyingRest) {
            self.stage = Stage::Unlisting;
            self.steps.extend(self.split.last_writes(&part.paths));
            self.steps
                .extend(part.unlist_segment(self.split.start(), cx));
        } else {
            let steps = self.split.renames(&part.paths);
            self.stage = Stage::Renaming(IoSequence::start(part.queues, steps, cx));
        }
    }

    fn on_sequence_done(&mut self, part: &mut Partition, cx: &mut Context) -> SplitProgress {
        if matches!(self.stage, Stage::Truncating(_)) {
            self.stage = Stage::Ended;
            return SplitProgress::Continued;
        }
        let truncations = self.split.apply(part);
        // The offers of state transfers list the old segment, so they are dropped.
        cx.transfer_provider.forget(part.id());
        self.stage = Stage::Truncating(IoSequence::start_removal(part.queues, truncations, cx));
        SplitProgress::Moved
    }

    fn give_up(&mut self, part: &Partition, cx: &mut Context) {
        for step in self.split.discard_staged(&part.paths) {
            cx.submit(part.queues.background(), step);
        }
        self.stage = Stage::Ended;
    }
}
