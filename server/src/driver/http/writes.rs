//! Submits HTTP writes. Metadata writes run one at a time for each credential, and are retried
//! until their outcome is known. Partition writes run concurrently, within a limit for each session
//! and one for the node (chapter 08 sections 2.4 and 3.3).

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use biplane_metadata_plane::Expected;
use biplane_wire::request::ClientRequest;
use biplane_wire::{ErrorCode, EvictionReason};

use super::Web;
use super::answer::Answer;
use super::ask::{Kind, Outcome};
use super::call::{Call, Caller};
use super::sessions::{Entry, Submitted};
use crate::core::HTTP_WAIT;
use crate::core::write_preconditions::Preconditions;
use crate::driver::limits::Lease;
use crate::driver::os::runtime;

/// How long a metadata write is repeated.
const REPLAY_BUDGET: Duration = Duration::from_secs(30);
/// Pause between two attempts.
const REPLAY_PAUSE: Duration = Duration::from_millis(50);
/// How long an attempt that is not answered is waited for.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(5);
/// How long a partition write may take, including its wait for a permit.
const PARTITION_LIMIT: Duration = Duration::from_secs(10);
/// Partition writes in flight of the node.
pub(super) const NODE_WRITES_MAX: usize = 128;

/// A permit for one partition write in flight.
struct WritePermit {
    web: Arc<Web>,
    entry: Arc<Entry>,
    _of_session: Lease,
    _of_node: Lease,
}

/// Waits for a write permit. The session's share is taken first, so that no session fills the
/// node's queue.
async fn write_permit(web: &Arc<Web>, entry: &Arc<Entry>) -> Result<WritePermit, Answer> {
    let started = Instant::now();
    let Some(of_session) = runtime::timeout(HTTP_WAIT, entry.writes.take(1)).await else {
        let reason = "Too many writes of this session are in flight";
        return Err(Answer::transport(429, "too_many_in_flight_writes", reason));
    };
    let left = HTTP_WAIT.saturating_sub(started.elapsed());
    let Some(of_node) = runtime::timeout(left, web.partition_writes.take(1)).await else {
        let reason = "Too many writes are in flight on this node";
        return Err(Answer::transport(503, "server_busy", reason));
    };
    Ok(WritePermit {
        web: Arc::clone(web),
        entry: Arc::clone(entry),
        _of_session: of_session,
        _of_node: of_node,
    })
}

/// The conditions in the query of a metadata write.
fn preconditions(call: &Call, kind: Kind) -> Result<Preconditions, Answer> {
    let mut expected = Expected::default();
    expected.partitions_count = call.head.query_parsed("if_partitions_count")?;
    expected.last_incarnation = call
        .head
        .query_parsed("if_incarnation")?
        .map(NonZeroU64::get);
    if expected != Expected::default() && !kind.purges_or_resizes_topic() {
        let reason = "Only a purge or a resize of a topic takes conditions on its partitions";
        return Err(Answer::transport(400, "bad_condition", reason));
    }
    expected.created_at = call.head.created_at()?;
    let first_offset = call.head.query_parsed("if_first_offset")?;
    if first_offset.is_some() && !kind.deletes_segments() {
        let reason = "Only a deletion of segments takes if_first_offset";
        return Err(Answer::transport(400, "bad_condition", reason));
    }
    Ok(Preconditions {
        expected,
        first_offset,
    })
}

impl Web {
    /// Runs a metadata write to completion. It goes on when the caller hangs up: a request in the
    /// log cannot be withdrawn, and its number must not be used again.
    ///
    /// # Errors
    /// The answer of the error.
    pub(crate) async fn write(
        self: &Arc<Self>,
        call: &Call,
        caller: &Caller,
        request: &ClientRequest<'_>,
    ) -> Result<Vec<u8>, Answer> {
        let (kind, body) = self.encode(request)?;
        self.write_body(call, caller, kind, body).await
    }

    /// The same for an encoded request.
    pub(crate) async fn write_body(
        self: &Arc<Self>,
        call: &Call,
        caller: &Caller,
        kind: Kind,
        body: Vec<u8>,
    ) -> Result<Vec<u8>, Answer> {
        let kind = kind.expecting(preconditions(call, kind)?);
        if !self.status.is_primary() {
            return Err(Answer::error(ErrorCode::TransientNotAccepted));
        }
        let entry = self.sessions.entry(caller, self.status.now_seconds())?;
        let web = Arc::clone(self);
        let caller = caller.clone();
        let address = call.head.client;
        runtime::spawn(async move {
            let _turn = entry.turn.lock().await;
            web.write_in_turn(&caller, &entry, address, kind, &body)
                .await
        })
        .await
    }

    async fn write_in_turn(
        &self,
        caller: &Caller,
        entry: &Arc<Entry>,
        address: SocketAddr,
        kind: Kind,
        body: &[u8],
    ) -> Result<Vec<u8>, Answer> {
        let started = Instant::now();
        let mut open = self.open(entry, address).await?;
        let mut submitted = open.submit_for(caller, address, kind, body).await;
        // Once an attempt may have been accepted, no later refusal takes that back.
        let mut doubtful = false;
        let mut fresh = false;
        loop {
            let Some(request) = submitted else {
                self.sessions.forget(caller, entry);
                return Err(Answer::no_answer());
            };
            let number = request.number;
            match request.outcome(ATTEMPT_LIMIT).await {
                Outcome::Payload(payload) => return Ok(payload),
                Outcome::Code(57) => doubtful = true,
                Outcome::Code(58) => {}
                Outcome::Code(other) => return Err(Answer::error_number(other)),
                Outcome::Nothing => doubtful = true,
                Outcome::Evicted(EvictionReason::InvalidRequestBody) => {
                    return Err(Answer::error(ErrorCode::InvalidCommand));
                }
                Outcome::Evicted(_) => {
                    // The session is gone from the client table; the request was not accepted
                    // on it, unless an earlier attempt was.
                    if doubtful || fresh {
                        self.sessions.forget(caller, entry);
                        return Err(Answer::no_answer());
                    }
                    fresh = true;
                    open = self.open(entry, address).await?;
                    submitted = open.submit_for(caller, address, kind, body).await;
                    continue;
                }
            }
            let refused = !doubtful && !self.status.is_primary();
            if refused || started.elapsed() >= REPLAY_BUDGET {
                return Err(Answer::error(if doubtful {
                    ErrorCode::TransientNotCommitted
                } else {
                    ErrorCode::TransientNotAccepted
                }));
            }
            runtime::sleep(REPLAY_PAUSE).await;
            submitted = open.submit_as(kind, body, number).await;
        }
    }

    /// A partition write, admitted and submitted; its answer is waited for by the returned
    /// future.
    ///
    /// # Errors
    /// The answer of the error: no permit became free in time, or there is no session.
    pub(crate) async fn submit_partition(
        self: &Arc<Self>,
        call: &Call,
        caller: &Caller,
        kind: Kind,
        body: &[u8],
        late: &'static str,
    ) -> Result<PartitionWrite, Answer> {
        let entry = self.sessions.entry(caller, self.status.now_seconds())?;
        let started = Instant::now();
        let write_permit = write_permit(self, &entry).await?;
        let waited = started.elapsed().min(HTTP_WAIT);
        let open = self.open(&entry, call.head.client).await?;
        let Some(submitted) = open.submit(kind.after(waited), body).await else {
            self.sessions.forget(caller, &entry);
            return Err(Answer::no_answer());
        };
        Ok(PartitionWrite {
            submitted,
            limit: PARTITION_LIMIT.saturating_sub(waited),
            late,
            caller: caller.clone(),
            write_permit,
        })
    }

    /// Ends the session of a credential. If that is a token of a node, its whole login ends.
    ///
    /// # Errors
    /// 503 if the logout could not be recorded.
    pub(crate) async fn log_out(&self, call: &Call, caller: &Caller) -> Result<Answer, Answer> {
        if let Some(token) = &caller.issued {
            let logout = self.tokens.logout(token, self.status.now_seconds());
            let recording = self.register(caller.account, logout.client(), call.head.client);
            recording.await?.ok_or_else(Answer::no_answer)?;
        }
        // Dropping the last user of the entry closes its connection, which ends the session.
        if let Some(entry) = self.sessions.remove(caller) {
            let _turn = entry.turn.lock().await;
        }
        Ok(Answer::empty(204))
    }
}

/// A partition write in flight.
pub(crate) struct PartitionWrite {
    submitted: Submitted,
    limit: Duration,
    late: &'static str,
    caller: Caller,
    write_permit: WritePermit,
}

impl PartitionWrite {
    /// The payload of its answer.
    ///
    /// # Errors
    /// The answer of the error; 504 when it takes too long.
    pub(crate) async fn payload(self) -> Result<Vec<u8>, Answer> {
        match self.submitted.outcome(self.limit).await {
            Outcome::Payload(payload) => Ok(payload),
            Outcome::Code(code) => Err(Answer::error_number(code)),
            Outcome::Evicted(_) => {
                let sessions = &self.write_permit.web.sessions;
                sessions.forget(&self.caller, &self.write_permit.entry);
                Err(Answer::no_answer())
            }
            Outcome::Nothing => Err(Answer::transport(
                504,
                self.late,
                "The write is not confirmed in time; it may still be committed",
            )),
        }
    }
}
