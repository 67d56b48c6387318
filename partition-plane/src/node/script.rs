//! A list of disk operations executed one after the other, each retried until it succeeds.
//!
//! Opening, purging, installing and removing a partition are such lists. Steps are idempotent:
//! a step whose outcome is unknown is simply done again.

use biplane_journal::retry::Steps;
use biplane_journal::{DiskCompletion, DiskErrorKind, DiskOp, QueueId};

use super::context::Context;
use super::io::Output;
use super::queues::Queues;
use crate::format::removal::{self, Reason};
use crate::format::{owner, purge_record};

/// What became of a completion handed to a script.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// The token was not the script's.
    NotMine,
    /// More steps are to come, or the last one failed and will be retried.
    Running,
    /// The last step succeeded.
    Done,
}

/// The list and where it stands.
#[derive(Debug)]
pub(crate) struct Script {
    queue: QueueId,
    steps: Steps,
    /// See [`Script::start_removal`].
    is_removal: bool,
}

impl Script {
    /// A script whose first step is submitted by [`Script::tick`].
    pub(crate) fn new(queues: Queues, steps: Vec<DiskOp>) -> Self {
        Self {
            queue: queues.files(),
            steps: steps.into(),
            is_removal: false,
        }
    }

    /// Starts with the first step.
    pub(crate) fn start(queues: Queues, steps: Vec<DiskOp>, cx: &mut Context) -> Self {
        let mut script = Self::new(queues, steps);
        script.tick(cx);
        script
    }

    /// Starts steps that only remove files and sync their folders. A path that is missing has
    /// nothing to remove or to sync: a partition may be deleted before its folders were made.
    pub(crate) fn start_removal(queues: Queues, steps: Vec<DiskOp>, cx: &mut Context) -> Self {
        Self {
            is_removal: true,
            ..Self::start(queues, steps, cx)
        }
    }

    /// Whether a step failed and waits to be tried again.
    pub(crate) fn is_failing(&self) -> bool {
        self.steps.is_due()
    }

    pub(crate) fn awaits(&self, done: &DiskCompletion) -> bool {
        self.steps.awaits(done)
    }

    /// Submits the next step when none is under way and no pause is kept.
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        let request = self.steps.submit(self.queue, cx.now, || cx.token());
        cx.out.extend(request.map(Output::Disk));
    }

    /// The answer to a step. `task` names the script in the log.
    pub(crate) fn complete(
        &mut self,
        done: &DiskCompletion,
        task: &str,
        cx: &mut Context,
    ) -> Progress {
        if !self.awaits(done) {
            return Progress::NotMine;
        }
        // A file to be quarantined may be one that was found missing.
        let is_quarantine = self
            .steps
            .current()
            .is_some_and(removal::sets_segment_aside);
        let renamed = (self.steps.current()).filter(|op| removal::begins_folder_removal(op));
        let may_be_missing = self.is_removal || is_quarantine || renamed.is_some();
        if let (Some(rename), Err(error)) = (renamed, &done.result)
            && error.kind == DiskErrorKind::NoSpace
        {
            // A new name can need space, and a deletion is what frees a full disk.
            let in_place = Reason::Deleted.remove_tree(rename.path().clone());
            self.steps.succeed();
            self.steps.precede(in_place);
            self.tick(cx);
            return Progress::Running;
        }
        let may_fail = (self.steps.current())
            .is_some_and(|op| owner::is_write(op) || purge_record::is_proof(op));
        if let Err(error) = &done.result
            && !may_fail
            && !(may_be_missing && error.kind == DiskErrorKind::NotFound)
        {
            tracing::warn!(%error, "{task} failed, will retry");
            self.steps.fail(cx.now, cx.limits.disk_pause());
            return Progress::Running;
        }
        self.steps.succeed();
        self.tick(cx);
        match self.steps.is_done() {
            true => Progress::Done,
            false => Progress::Running,
        }
    }
}
