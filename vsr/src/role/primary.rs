//! The state that only a primary has, and that is dropped when its role changes: the prepares in
//! flight, the requests that wait for space in the pipeline, and the `StartView` messages that wait
//! for the view to become durable.

use std::collections::VecDeque;

use biplane_wire::{ClientId, FrameBuffer, ReplicaId, RoutedRequestHeader};

use super::pipeline::Pipeline;
use crate::config::{Limits, Timers};
use crate::constants::{CODE_NOT_COMMITTED, HEARTBEATS_UNTIL_IDLE, PROBE_ANSWERS_MAX};
use crate::io::{Admission, DenyReason, Output, Refusal};

/// The maximum number of pipeline entries that are allocated in advance. Most groups never use
/// more.
const RESERVED_MAX: u16 = 32;

#[derive(Debug)]
pub(crate) struct Primary {
    pub(crate) pipeline: Pipeline,
    requests: VecDeque<QueuedRequest>,
    /// The number of consecutive heartbeats that carried nothing new.
    idle_heartbeats: u8,
    due: StartViewsDue,
}

/// A request that waits to be prepared, with the token by which the caller matches its result.
#[derive(Debug)]
pub(crate) struct QueuedRequest {
    pub(crate) request: FrameBuffer,
    pub(crate) token: u64,
}

/// The `StartView` messages that are *due*: they are sent as soon as the view is durable.
#[derive(Debug, Default)]
pub(crate) struct StartViewsDue {
    /// Whether a `StartView` must be broadcast.
    pub(crate) to_all: bool,
    /// Whether no frame of this view has been sent yet.
    pub(crate) is_first: bool,
    pub(crate) answers: Vec<ProbeAnswer>,
}

/// A probe that must be answered with a `StartView`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProbeAnswer {
    pub(crate) to: ReplicaId,
    /// The incarnation of the probing replica, which the answer repeats.
    pub(crate) incarnation: u128,
}

impl Primary {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            pipeline: Pipeline::with_capacity(limits.prepare_queue.min(RESERVED_MAX).into()),
            requests: VecDeque::new(),
            idle_heartbeats: 0,
            due: StartViewsDue::default(),
        }
    }

    pub(crate) fn queued(&self) -> usize {
        self.requests.len()
    }

    /// Whether fewer than `depth` prepares are in flight.
    pub(crate) fn has_capacity(&self, depth: u16) -> bool {
        self.pipeline.len() < usize::from(depth)
    }

    /// Whether a request of `client` is in flight or queued.
    pub(crate) fn has_client(&self, client: ClientId) -> bool {
        let is_own =
            |it: &QueuedRequest| it.request.header::<RoutedRequestHeader>().client() == client;
        self.pipeline.has_client(client) || self.requests.iter().any(is_own)
    }

    /// Queues a request, or refuses it if `request_queue` requests already wait.
    pub(crate) fn enqueue(&mut self, waiting: QueuedRequest, limits: &Limits) -> Admission {
        if self.requests.len() >= usize::from(limits.request_queue) {
            return Admission::Refused {
                request: waiting.request,
                reason: Refusal::Full,
            };
        }
        self.requests.push_back(waiting);
        Admission::Queued
    }

    /// Removes the oldest queued request if the pipeline has capacity and `is_ready` returns true.
    pub(crate) fn dequeue_if(
        &mut self,
        depth: u16,
        is_ready: impl FnOnce(&FrameBuffer) -> bool,
    ) -> Option<QueuedRequest> {
        let may_go = self.has_capacity(depth) && is_ready(&self.requests.front()?.request);
        may_go.then(|| self.requests.pop_front())?
    }

    /// Answers all waiting clients, because this replica stops being primary. It reports an unknown
    /// outcome for the prepares in flight, and rejects the queued requests with
    /// `TransientNotCommitted`.
    pub(crate) fn release_clients(&mut self, out: &mut Vec<Output>) {
        self.pipeline.cancel_all(out);
        for QueuedRequest { request, token } in self.requests.drain(..) {
            out.push(Output::Denied {
                token,
                request: request.freeze(),
                code: CODE_NOT_COMMITTED,
                reason: DenyReason::ViewChanged,
            });
        }
    }

    /// Resets the heartbeats to their normal interval.
    pub(crate) fn end_idle(&mut self) {
        self.idle_heartbeats = 0;
    }

    /// Whether the primary has been idle long enough to send several heartbeats at the idle
    /// interval.
    pub(crate) fn is_long_idle(&self) -> bool {
        self.idle_heartbeats >= 2 * HEARTBEATS_UNTIL_IDLE
    }

    pub(crate) fn count_idle_heartbeat(&mut self) {
        self.idle_heartbeats = self.idle_heartbeats.saturating_add(1);
    }

    /// Returns the ticks between heartbeats: `commit` normally, and the longer `commit_idle` once
    /// the primary is idle.
    pub(crate) fn heartbeat_interval(&self, timers: &Timers) -> u32 {
        if self.idle_heartbeats >= HEARTBEATS_UNTIL_IDLE {
            timers.commit_idle
        } else {
            timers.commit
        }
    }

    pub(crate) fn queue_first_start_view(&mut self) {
        self.due.is_first = true;
        self.queue_start_view();
    }

    pub(crate) fn queue_start_view(&mut self) {
        self.due.to_all = true;
    }

    /// Queues the answer to a probe. It replaces the answer to an earlier probe of the same peer.
    pub(crate) fn queue_answer(&mut self, answer: ProbeAnswer) {
        self.due.answers.retain(|earlier| earlier.to != answer.to);
        if self.due.answers.len() < PROBE_ANSWERS_MAX {
            self.due.answers.push(answer);
        }
    }

    pub(crate) fn has_messages_due(&self) -> bool {
        self.due.to_all || !self.due.answers.is_empty()
    }

    pub(crate) fn take_messages_due(&mut self) -> StartViewsDue {
        std::mem::take(&mut self.due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latest_probe_of_a_peer_is_the_one_answered() {
        let mut primary = Primary::new(&Limits::default());
        let answer = |incarnation| ProbeAnswer {
            to: ReplicaId(2),
            incarnation,
        };
        primary.queue_answer(answer(1));
        primary.queue_answer(answer(3));
        assert_eq!(primary.take_messages_due().answers, [answer(3)]);
    }
}
