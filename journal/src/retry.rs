//! Retries disk work until it succeeds, one request at a time and with a pause after each failure.
//!
//! [`Attempts`] retries one request, such as the write of a file whose owner begins each attempt
//! with the newest content. [`Steps`] runs a list of operations in that way. Time is the owner's
//! count of ticks.

use std::collections::VecDeque;

use crate::disk::{DiskCompletion, DiskOp, DiskRequest, QueueId};

/// Ticks between a failure and the next attempt.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Pause {
    /// This many ticks.
    Fixed(u64),
    /// 2^n after the nth failure in a row, up to this limit.
    DoublingTo(u64),
}

/// Tracks only the pause, for work that has several requests in flight.
#[derive(Clone, Debug, Default)]
pub struct Backoff {
    failures: u32,
    retry_at: u64,
}

impl Backoff {
    /// Begins a pause.
    pub fn fail(&mut self, now: u64, pause: Pause) {
        self.failures = self.failures.saturating_add(1);
        let ticks = match pause {
            Pause::Fixed(ticks) => ticks,
            Pause::DoublingTo(most) => (1 << self.failures.min(32)).min(most.max(1)),
        };
        self.retry_at = now + ticks;
    }

    /// Resets the count of failures. A pause that another request has begun continues.
    pub fn succeed(&mut self) {
        self.failures = 0;
    }

    /// Failures since the last success.
    #[must_use]
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Whether the pause has ended.
    #[must_use]
    pub fn is_over(&self, now: u64) -> bool {
        now >= self.retry_at
    }
}

/// At most one request under way, and the `T` that it stands for.
#[derive(Clone, Debug)]
pub struct Attempts<T> {
    under_way: Option<T>,
    backoff: Backoff,
}

impl<T> Default for Attempts<T> {
    fn default() -> Self {
        Self {
            under_way: None,
            backoff: Backoff::default(),
        }
    }
}

impl<T> Attempts<T> {
    /// Whether no attempt is in flight and the pause has ended.
    pub fn may_begin(&self, now: u64) -> bool {
        self.under_way.is_none() && self.backoff.is_over(now)
    }

    /// The owner has submitted a request for `value`.
    pub fn begin(&mut self, value: T) {
        debug_assert!(self.under_way.is_none(), "one attempt at a time");
        self.under_way = Some(value);
    }

    /// The value of the attempt in flight.
    pub(crate) fn under_way(&self) -> Option<&T> {
        self.under_way.as_ref()
    }

    /// Ends the attempt, and returns its value.
    pub fn succeed(&mut self) -> Option<T> {
        self.backoff.succeed();
        self.under_way.take()
    }

    /// Ends the attempt, and begins a pause.
    pub fn fail(&mut self, now: u64, pause: Pause) {
        self.backoff.fail(now, pause);
        self.under_way = None;
    }

    pub(crate) fn failures(&self) -> u32 {
        self.backoff.failures()
    }
}

/// Operations that are executed in order. Each must be idempotent: one whose outcome is unknown is
/// simply done again.
#[derive(Debug, Default)]
pub struct Steps {
    ops: VecDeque<DiskOp>,
    /// The attempts at the first operation, by token.
    attempts: Attempts<u64>,
}

impl Steps {
    /// The step that is under way or next.
    #[must_use]
    pub fn current(&self) -> Option<&DiskOp> {
        self.ops.front()
    }

    /// Whether all have succeeded.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.ops.is_empty()
    }

    /// Whether a step has yet to be submitted, perhaps after a pause.
    #[must_use]
    pub fn is_due(&self) -> bool {
        self.attempts.under_way().is_none() && !self.is_done()
    }

    /// The request to submit now, if there is one. Only then is `token` called.
    pub fn submit(
        &mut self,
        queue: QueueId,
        now: u64,
        token: impl FnOnce() -> u64,
    ) -> Option<DiskRequest> {
        let op = self
            .current()
            .filter(|_| self.attempts.may_begin(now))?
            .clone();
        let token = token();
        self.attempts.begin(token);
        Some(DiskRequest { queue, token, op })
    }

    /// Whether `done` answers the step under way.
    #[must_use]
    pub fn awaits(&self, done: &DiskCompletion) -> bool {
        self.attempts.under_way() == Some(&done.token)
    }

    /// Moves on to the next step.
    pub fn succeed(&mut self) {
        self.attempts.succeed();
        self.ops.pop_front();
    }

    /// The same step is due after the pause.
    pub fn fail(&mut self, now: u64, pause: Pause) {
        self.attempts.fail(now, pause);
    }

    /// Puts `op` before a step that has failed.
    pub fn precede(&mut self, op: DiskOp) {
        debug_assert!(self.is_due(), "the step under way stays the first");
        self.ops.push_front(op);
    }
}

impl From<Vec<DiskOp>> for Steps {
    fn from(ops: Vec<DiskOp>) -> Self {
        Self {
            ops: ops.into(),
            attempts: Attempts::default(),
        }
    }
}

impl Extend<DiskOp> for Steps {
    fn extend<I: IntoIterator<Item = DiskOp>>(&mut self, ops: I) {
        self.ops.extend(ops);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::path::DiskPath;

    #[test]
    fn a_step_is_repeated_after_a_pause_that_doubles_until_it_succeeds() {
        let paths = ["a", "b"].map(|name| DiskPath::new(name).unwrap());
        let mut steps = Steps::from(paths.map(|path| DiskOp::Sync { path }).to_vec());
        let mut outcomes = [false, false, false, true, false, true].into_iter();
        let mut submitted = Vec::new();
        for now in 0..30 {
            let Some(request) = steps.submit(QueueId(1), now, || now) else {
                continue;
            };
            assert!(steps.submit(QueueId(1), now, || unreachable!()).is_none());
            submitted.push(format!("{}{now}", request.op.path().name()));
            if outcomes.next().unwrap() {
                steps.succeed()
            } else {
                steps.fail(now, Pause::DoublingTo(5))
            }
        }
        assert_eq!(submitted, ["a0", "a2", "a6", "a11", "b12", "b14"]);
        assert!(steps.is_done());
    }
}
