//! The types that represent a client's request while the node serves it. A request may have to wait
//! for a job, a shard or a read index, and is then handled again. So `Request` has the frame and
//! the results of those waits. `RequestInfo` is the part that is still needed for the reply once
//! the frame has been passed on.

use std::time::Duration;

use biplane_metadata_plane::Freshness;
use biplane_vsr::constants::TICK_MICROS;
use biplane_wire::{Message, RequestHeader, Typed};

use super::attempts::{Attempt, AttemptHistory};
use super::send_order::WAIT_TICKS;
use crate::io::{ConnectionId, JobResult};
use crate::shard::Answer;

/// How long an HTTP write may wait for its turn: behind earlier writes, or for space in its
/// partition's queue. The HTTP listener allows a write 10 s, and its client needs the refusal
/// before that.
pub const HTTP_WAIT: Duration = Duration::from_secs(8);

/// The client protocol of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    /// Protocol 0.11, which a connection also speaks before its login.
    V11,
    /// Protocol 0.12.
    V12,
    /// The HTTP listener has no version: it gets the replies of 0.11, and may use what 0.12 adds.
    Http,
}

/// What the node keeps of a request until it replies.
#[derive(Debug, Clone, Copy)]
pub(super) struct RequestInfo {
    pub(super) connection: ConnectionId,
    /// The request's header, which the reply echoes.
    pub(super) header: RequestHeader,
    /// Bytes of the request.
    pub(super) size: usize,
    /// The connection serves no other request until this one has its reply.
    pub(super) blocks_connection: bool,
    /// The number of messages, if the request is a send.
    pub(super) message_count: u32,
    pub(super) protocol: Protocol,
    /// The current attempt of a write. It is `None` in protocol 0.12, whose sessions have several
    /// connections.
    pub(super) attempt: Option<Attempt>,
    /// The request is a send that its connection keeps in order with the others, across retries.
    pub(super) is_in_send_order: bool,
    /// The bytes that the request has taken of the memory for early sends.
    pub(super) early_send_bytes: usize,
}

impl RequestInfo {
    pub(super) fn new(connection: ConnectionId, header: RequestHeader, size: usize) -> Self {
        Self {
            connection,
            header,
            size,
            blocks_connection: true,
            message_count: 0,
            protocol: Protocol::V11,
            attempt: None,
            is_in_send_order: false,
            early_send_bytes: 0,
        }
    }

    /// Returns how long a write may wait for its turn.
    pub(super) fn wait_ticks(&self) -> u64 {
        match self.protocol {
            Protocol::Http => {
                // The listener uses the timestamp field for the time that the write has already
                // waited.
                let waited = Duration::from_micros(self.header.timestamp());
                HTTP_WAIT.saturating_sub(waited).as_micros() as u64 / TICK_MICROS
            }
            Protocol::V11 | Protocol::V12 => WAIT_TICKS,
        }
    }

    /// Whether the request is a write of which no earlier attempt was accepted.
    pub(super) fn was_never_accepted(&self) -> bool {
        self.attempt
            .is_some_and(|attempt| attempt.history == AttemptHistory::NeverAccepted)
    }
}

/// A request being served.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) info: RequestInfo,
    /// The frame, whose header has been validated.
    pub(super) frame: Typed<RequestHeader>,
    /// The tick at which the request is refused if it is still queued.
    pub(super) deadline: Option<u64>,
    /// The result of the job that the request has waited for. The next two fields have the results
    /// of a question to a shard and of a read index.
    pub(super) job_result: Option<JobResult>,
    pub(super) shard_answer: Option<Answer>,
    pub(super) freshness: Option<Freshness>,
    /// The reply to a purge that the metadata has committed, withheld until each partition has
    /// logged its purge marker.
    pub(super) withheld_reply: Option<Box<Message>>,
}

impl Request {
    pub(super) fn new(connection: ConnectionId, frame: Typed<RequestHeader>) -> Self {
        Self {
            info: RequestInfo::new(connection, *frame.header(), frame.message().size()),
            frame,
            deadline: None,
            job_result: None,
            shard_answer: None,
            freshness: None,
            withheld_reply: None,
        }
    }

    pub(super) fn is_past_deadline(&self, tick: u64) -> bool {
        self.deadline.is_some_and(|deadline| tick >= deadline)
    }
}
