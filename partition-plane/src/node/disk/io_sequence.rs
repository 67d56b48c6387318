//! Runs an *I/O sequence*: a list of disk operations, one after the other, each retried until it
//! succeeds.
//!
//! Opening, purging, installing and removing a partition are such sequences. The steps are
//! idempotent, so a step whose outcome is unknown is simply repeated.

use biplane_journal::retry::Steps;
use biplane_journal::{DiskCompletion, DiskErrorKind, DiskOp, QueueId};

use super::queues::Queues;
use crate::format::removal;
use crate::format::{owner, purge_record};
use crate::node::context::Context;
use crate::node::io::Output;

/// The effect of a disk completion on a sequence.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// The completion belongs to another request.
    NotMine,
    /// More steps remain, or this step has failed and will be retried.
    Running,
    /// The last step succeeded.
    Done,
}

/// The remaining steps of a sequence.
#[derive(Debug)]
pub(crate) struct IoSequence {
    queue: QueueId,
    /// The remaining operations, with the backoff of the current one.
    steps: Steps,
    /// Whether the sequence only removes files, so that a missing path counts as a success.
    is_removal: bool,
}

impl IoSequence {
    /// Returns a sequence whose first step is submitted by [`Self::tick`].
    pub(crate) fn new(queues: Queues, steps: Vec<DiskOp>) -> Self {
        Self {
            queue: queues.files(),
            steps: steps.into(),
            is_removal: false,
        }
    }

    /// Returns a sequence whose first step is already submitted.
    pub(crate) fn start(queues: Queues, steps: Vec<DiskOp>, cx: &mut Context) -> Self {
        let mut sequence = Self::new(queues, steps);
        sequence.tick(cx);
        sequence
    }

    /// Starts a sequence that only removes files and syncs their folders. A missing path counts as
    /// a success, because a partition may be deleted before its folders were created.
    pub(crate) fn start_removal(queues: Queues, steps: Vec<DiskOp>, cx: &mut Context) -> Self {
        Self {
            is_removal: true,
            ..Self::start(queues, steps, cx)
        }
    }

    /// Whether a step has failed and awaits its retry.
    pub(crate) fn is_failing(&self) -> bool {
        self.steps.is_due()
    }

    pub(crate) fn awaits(&self, done: &DiskCompletion) -> bool {
        self.steps.awaits(done)
    }

    /// Returns the step that `done` has failed, if it is the last one of a folder's removal: that
    /// of the folder under its new name.
    pub(crate) fn failed_removal_of_renamed_folder(&self, done: &DiskCompletion) -> Option<DiskOp> {
        let has_failed = self.awaits(done) && done.result.is_err();
        let step = self.steps.current().filter(|_| has_failed)?;
        removal::removes_renamed_folder(step).then(|| step.clone())
    }

    /// Submits the next step, unless one is in flight or a backoff is running.
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        let request = self.steps.submit(self.queue, cx.now, || cx.token());
        cx.out.extend(request.map(Output::Disk));
    }

    /// Handles a disk completion. `task` names the sequence in the warning about a failed step.
    pub(crate) fn complete(
        &mut self,
        done: &DiskCompletion,
        task: &str,
        cx: &mut Context,
    ) -> Progress {
        if !self.awaits(done) {
            return Progress::NotMine;
        }
        let failed = self.steps.current().zip(done.result.as_ref().err());
        let fallback = failed.and_then(|(op, error)| removal::fallback(op, error.kind));
        // Two writes are optional, so that a full disk blocks neither a start nor a purge: the
        // `owner` file, which says which incarnation the folder belongs to, and the record that a
        // purge has finished.
        let may_fail = self
            .steps
            .current()
            .is_some_and(|op| owner::is_write(op) || purge_record::is_finished_write(op));
        if let Err(error) = &done.result
            && !may_fail
            && fallback.is_none()
            && !(self.is_removal && error.kind == DiskErrorKind::NotFound)
        {
            tracing::warn!(%error, "{task} failed, will retry");
            self.steps.fail(cx.now, cx.limits.disk_backoff());
            return Progress::Running;
        }
        self.steps.succeed();
        // A sync follows every step that has a fallback, so the sequence is not done yet.
        for op in fallback.into_iter().flatten().rev() {
            self.steps.precede(op);
        }
        self.tick(cx);
        if self.steps.is_done() {
            Progress::Done
        } else {
            Progress::Running
        }
    }
}
