//! Submits the disk requests of one flush in steps.
//!
//! A disk queue keeps the order of its requests, but continues after a failure. A flush must not
//! create a segment if its write to the previous one has failed: a restart would read an empty
//! segment before another one as skipped offsets, and never write its messages again.

use std::collections::VecDeque;

use biplane_journal::DiskOp;

use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::disk::queues;
use crate::shared_commits;

/// The requests of a flush that have not completed.
#[derive(Debug)]
pub(super) struct Requests {
    /// The tokens of the requests in flight.
    in_flight: Vec<u64>,
    /// The steps that wait until all earlier requests have succeeded.
    later_steps: VecDeque<Vec<DiskOp>>,
}

impl Requests {
    pub(super) fn new() -> Self {
        Self {
            // Every flush has a request, and growing an empty vector costs more than this.
            in_flight: Vec::with_capacity(4),
            later_steps: VecDeque::new(),
        }
    }

    /// Adds a request to the last step, and submits it if that step is running.
    pub(super) fn push(&mut self, op: DiskOp, part: &Partition, cx: &mut Context) {
        match self.later_steps.back_mut() {
            Some(step) => step.push(op),
            None => self.in_flight.push(cx.submit(part.queues.files(), op)),
        }
    }

    /// Submits two requests as one shared commit. No step may be waiting.
    pub(super) fn push_commit(&mut self, ops: [DiskOp; 2], part: &Partition, cx: &mut Context) {
        let tokens = shared_commits::submit_pair(part.queues.files(), ops, cx);
        self.in_flight.extend(tokens);
    }

    /// Makes the following requests wait for the success of the earlier ones, if there are any.
    pub(super) fn begin_step(&mut self) {
        if !self.in_flight.is_empty() {
            self.later_steps.push_back(Vec::new());
        }
    }

    /// Submits the next step, and returns whether there was one.
    pub(super) fn submit_next_step(&mut self, part: &Partition, cx: &mut Context) -> bool {
        let Some(step) = self.later_steps.pop_front() else {
            return false;
        };
        let submit = |op| cx.submit(part.queues.files(), op);
        self.in_flight.extend(step.into_iter().map(submit));
        true
    }

    /// Records the completion of a request, and returns whether it belongs to this flush.
    pub(super) fn complete(&mut self, token: u64) -> bool {
        queues::take_token(&mut self.in_flight, token)
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    pub(super) fn later_steps(&self) -> usize {
        self.later_steps.len()
    }
}
