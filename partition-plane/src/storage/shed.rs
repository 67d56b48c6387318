//! Splits a segment to remove gap batches that only stand for skipped offsets.
//!
//! The result is the layout that an offset jump leaves, in which an empty segment marks the gap and
//! takes no space:
//!
//! ```text
//!   [ head | gap batches | tail ]   ──►   [ head ] [ ] [ tail ]
//! ```
//!
//! The tail is copied while the group keeps running. Other writers wait only for its last bytes and
//! for the renames. A restart ends a segment that the segment manifest does not list where the next
//! segment begins. So a crash at any step leaves a valid chain of segments, also for older builds.

mod split;

use std::collections::VecDeque;

use biplane_journal::{DiskCompletion, DiskOp, DiskReply};
use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};

use self::split::{Split, Taken};
use crate::log::partition::Partition;
use crate::node::context::{Context, NEVER};
use crate::node::script::{Progress, Script};

/// The least time between two checks of whether a group with gap batches can begin a split.
const LOOK_TICKS: u64 = ticks_from_millis(500);
/// The delay after a failed attempt.
const RETRY_TICKS: u64 = ticks_from_secs(60);

/// What the group's other state machines are doing to its files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Files {
    Idle,
    /// A flush, a sync round or a removal is in flight.
    Written,
    /// The files are being replaced, or closed for a stop.
    Taken,
}

/// The effect of a disk completion on a split.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shed {
    NotMine,
    Step,
    /// Messages have moved to another file, so the results of reads in flight are invalid.
    Moved,
}

/// Runs one split at a time for a group.
#[derive(Default)]
pub(crate) struct Shedder {
    job: Option<Box<Job>>,
    rest_until: u64,
}

struct Job {
    split: Split,
    stage: Stage,
    /// The queued disk operations. A failure of any of them ends the attempt.
    steps: VecDeque<DiskOp>,
    /// The token of the operation in flight.
    waiting: Option<u64>,
}

enum Stage {
    /// The tail is copied in the background.
    Copying,
    /// The last bytes are copied. From here on the other writers wait.
    CopyingRest,
    /// The segment is removed from the segment manifest.
    Unlisting,
    /// The new segments are renamed into place. This cannot be undone, and needs no free space.
    Naming(Script),
    /// The old segment is truncated to its head.
    Cutting(Script),
    /// The split has succeeded or failed. The segment manifest may be out of date.
    Ended,
}

impl Shedder {
    pub(super) fn wake(&self, part: &Partition) -> u64 {
        match &self.job {
            Some(_) => 0,
            None if Split::is_wanted(part) => self.rest_until,
            None => NEVER,
        }
    }

    pub(crate) fn is_due(&self, part: &Partition, cx: &Context) -> bool {
        self.wake(part) <= cx.now
    }

    /// Whether the group's other state machines must not write.
    pub(crate) fn holds_files(&self) -> bool {
        self.job
            .as_ref()
            .is_some_and(|job| !matches!(job.stage, Stage::Copying | Stage::Ended))
    }

    /// Takes the next step. Returns whether a split has ended, so that the segment manifest must be
    /// written now.
    pub(super) fn advance(&mut self, files: Files, part: &mut Partition, cx: &mut Context) -> bool {
        let may_copy = cx.peers.know_jumps && !cx.disk.is_full && files != Files::Taken;
        if self.job.is_none() {
            self.rest_until = cx.now + LOOK_TICKS + part.jitter(LOOK_TICKS);
            let split =
                Split::next(part).filter(|_| may_copy && cx.budgets.may_begin_shedding(cx.now));
            self.job = split.map(|split| {
                let steps = split.discards(&part.paths).into();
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
        cx.budgets.keep_shedding(cx.now);
        match &mut job.stage {
            _ if job.waiting.is_some() => return false,
            Stage::Naming(script) | Stage::Cutting(script) => script.tick(cx),
            Stage::Copying if !may_copy || !job.split.is_possible(part) => job.give_up(part, cx),
            Stage::Ended => {}
            _ => job.submit_next(files, part, cx),
        }
        let has_ended = matches!(job.stage, Stage::Ended);
        if has_ended {
            self.job = None;
            cx.budgets.end_shedding();
        }
        has_ended
    }

    pub(crate) fn complete(
        &mut self,
        done: &DiskCompletion,
        part: &mut Partition,
        cx: &mut Context,
    ) -> Shed {
        let Some(job) = &mut self.job else {
            return Shed::NotMine;
        };
        if let Stage::Naming(script) | Stage::Cutting(script) = &mut job.stage {
            return match script.complete(done, "shedding gap batches", cx) {
                Progress::NotMine => Shed::NotMine,
                Progress::Running => Shed::Step,
                Progress::Done => job.on_script_done(part, cx),
            };
        }
        if job.waiting.take_if(|token| *token == done.token).is_none() {
            return Shed::NotMine;
        }
        let taken = match &done.result {
            Ok(DiskReply::Data(bytes)) => job.split.take(bytes.as_bytes(), part),
            Ok(DiskReply::Done) => Taken::Good(None),
            Err(error) => {
                tracing::warn!(group = %part.id(), %error, "shedding gap batches failed");
                Taken::Bad
            }
        };
        match taken {
            Taken::Good(write) => job.steps.extend(write),
            Taken::Bad => {
                job.give_up(part, cx);
                self.rest_until = cx.now + RETRY_TICKS;
            }
        }
        Shed::Step
    }
}

impl Job {
    fn submit_next(&mut self, files: Files, part: &mut Partition, cx: &mut Context) {
        if self.steps.is_empty() {
            self.plan(files, part, cx);
        }
        let queue = match self.stage {
            // Copy in a background queue, so that flushes do not wait for it.
            Stage::Copying => part.queues.spool(),
            _ => part.queues.files(),
        };
        self.waiting = self.steps.pop_front().map(|step| cx.submit(queue, step));
    }

    /// Queues the next disk operations, and moves to the next stage when the current one is done.
    fn plan(&mut self, files: Files, part: &mut Partition, cx: &mut Context) {
        let chunk = cx.limits.read_chunk_bytes as u64;
        let left = self.split.bytes_left(part);
        if matches!(self.stage, Stage::Copying) && left <= chunk {
            if files != Files::Idle || !self.split.is_synced(part) {
                return;
            }
            self.stage = Stage::CopyingRest;
        }
        if left > 0 {
            self.steps.push_back(self.split.read(chunk, part));
        } else if matches!(self.stage, Stage::CopyingRest) {
            self.stage = Stage::Unlisting;
            self.steps.extend(self.split.last_writes(&part.paths));
            self.steps.extend(part.unlist(self.split.start(), cx));
        } else {
            let steps = self.split.renames(&part.paths);
            self.stage = Stage::Naming(Script::start(part.queues, steps, cx));
        }
    }

    fn on_script_done(&mut self, part: &mut Partition, cx: &mut Context) -> Shed {
        if matches!(self.stage, Stage::Cutting(_)) {
            self.stage = Stage::Ended;
            return Shed::Step;
        }
        let cuts = self.split.apply(part);
        cx.provider.forget(part.id());
        self.stage = Stage::Cutting(Script::start_removal(part.queues, cuts, cx));
        Shed::Moved
    }

    fn give_up(&mut self, part: &Partition, cx: &mut Context) {
        for step in self.split.discards(&part.paths) {
            cx.submit(part.queues.spool(), step);
        }
        self.stage = Stage::Ended;
    }
}
