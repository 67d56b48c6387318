//! Passes an HTTP handler's request to the core in the client protocol, and turns the reply into a
//! payload or an error response.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use biplane_metadata_plane::options::Durability;
use biplane_wire::request::ClientRequest;
use biplane_wire::request::TopicRequest;
use biplane_wire::v12::{self, Context};
use biplane_wire::{
    ClientCode, ClientId, Command, ErrorCode, EvictionHeader, EvictionReason, HEADER_SIZE,
    Header as _, Identifier, Message, Operation, ReplicaId, ReplyHeader, RequestHeader,
    RequestNumber, ResultSection, Typed,
};

use super::Web;
use super::answer::Answer;
use super::call::{Call, Caller};
use super::context::ContextJson;
use crate::core::work_requests;
use crate::core::write_preconditions::Preconditions;
use crate::core::{ClientFrame, ClientInput, ConnectionId, Credential, Identified, Input};
use crate::driver::connection::{ClientEvent, HttpReply};
use crate::driver::os::mailbox::Post;
use crate::driver::os::runtime::{self, Sender, bounded};
use crate::driver::queries::question::{Check, OwnedIdentifier, Question};
use crate::driver::threads::bulk;

/// How long a read may take.
const READ_LIMIT: Duration = Duration::from_secs(10);
/// How long verifying a password may take, with others in front of it.
const IDENTIFY_LIMIT: Duration = Duration::from_secs(20);

/// What came back for one request.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// Success, with the payload after the result section.
    Payload(Vec<u8>),
    /// A status or a result code.
    Code(u32),
    /// The session has ended.
    Evicted(EvictionReason),
    /// No reply arrived before the timeout.
    Nothing,
}

/// What the header of a request says of its body.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Kind {
    operation: u8,
    code: u32,
    context: Context,
    waited: Duration,
}

impl Kind {
    pub(crate) const UPDATE: Self = Self::new(v12::UPDATE_RESOURCE, 0);
    pub(crate) const DEFERRED: Self =
        Self::new(Operation::NonReplicated.as_u8(), v12::code::POLL_DEFERRED);
    pub(crate) const WORK: Self = Self::new(Operation::NonReplicated.as_u8(), work_requests::CODE);

    const fn new(operation: u8, code: u32) -> Self {
        Self {
            operation,
            code,
            context: Context::new(0, 0, 0),
            waited: Duration::ZERO,
        }
    }

    pub(crate) fn of(code: ClientCode) -> Self {
        let is_read = code.operation() == Operation::NonReplicated;
        Self::new(
            code.operation().as_u8(),
            if is_read { code.as_u32() } else { 0 },
        )
    }

    /// A metadata write with conditions.
    pub(crate) fn expecting(self, preconditions: Preconditions) -> Self {
        Self {
            context: preconditions.to_context(),
            ..self
        }
    }

    pub(crate) fn purges_or_resizes_topic(self) -> bool {
        use Operation::{CreatePartitions, DeletePartitions, PurgeTopic};
        [CreatePartitions, DeletePartitions, PurgeTopic]
            .map(Operation::as_u8)
            .contains(&self.operation)
    }

    pub(crate) fn deletes_segments(self) -> bool {
        self.operation == Operation::DeleteSegments.as_u8()
    }

    /// A partition write that has used so much of its time to wait.
    pub(crate) fn after(self, waited: Duration) -> Self {
        Self { waited, ..self }
    }

    /// Without a context the request means the partition as it is now.
    pub(crate) fn within(self, context: Option<ContextJson>) -> Self {
        Self {
            context: context.unwrap_or_default().into(),
            ..self
        }
    }
}

/// Ends a read whose caller has gone, before it stores an offset for messages that no client
/// receives.
struct Pending<'a>(&'a Web, ConnectionId);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        close(&self.0.events, self.1);
    }
}

/// Ends a connection without a socket. The loop's mailbox may be full, and a connection that is
/// never closed would never be freed.
pub(super) fn close(events: &Post<ClientEvent>, id: ConnectionId) {
    let events = events.clone();
    let closed = ClientEvent::Input(id, ClientInput::Closed);
    drop(runtime::spawn(async move { events.send(closed).await }));
}

/// A frame of a client: `session` and `request` are 0 for reads.
pub(crate) fn frame(
    kind: Kind,
    body: &[u8],
    client: ClientId,
    session: u64,
    request: u64,
) -> Option<Typed<RequestHeader>> {
    let mut header = RequestHeader::new(Command::Request);
    header.set_client(client);
    header.set_session(session);
    header.set_request(RequestNumber(request));
    v12::set_operation(&mut header, kind.operation);
    header.set_code(kind.code);
    header.set_timestamp(kind.waited.as_micros() as u64);
    kind.context.put(&mut header);
    v12::decode_request(Message::from_parts(header, body)).ok()
}

/// Reads a reply: its request number, which an eviction has none of, and what it says.
pub(crate) fn read_reply(frame: ClientFrame) -> (Option<u64>, Outcome) {
    let (header, body) = frame.to_header_and_body();
    let reply = ReplyHeader::over(&header);
    if reply.frame.command_byte() == Command::Eviction as u8 {
        let reason = EvictionHeader::over(&header).reason();
        return (None, Outcome::Evicted(reason));
    }
    let number = Some(reply.request().0);
    if reply.status() != 0 {
        return (number, Outcome::Code(reply.status()));
    }
    if !reply.operation().is_result_framed(body.len()) {
        return (number, Outcome::Payload(body));
    }
    let outcome = match ResultSection::decode(&body) {
        Ok(ResultSection::Success(payload)) => Outcome::Payload(payload.to_vec()),
        Ok(ResultSection::Rejection(code)) => Outcome::Code(code),
        Err(_) => Outcome::Code(ErrorCode::Error.as_u32()),
    };
    (number, outcome)
}

pub(super) fn owned(identifier: Identifier<'_>) -> OwnedIdentifier {
    match identifier {
        Identifier::Numeric(id) => OwnedIdentifier::Numeric(id),
        Identifier::Named(name) => OwnedIdentifier::Named(name.to_string()),
    }
}

impl Web {
    /// The kind and the body of a request, if a frame can hold it.
    ///
    /// # Errors
    /// 400: it is too large for the cluster.
    pub(crate) fn encode(&self, request: &ClientRequest<'_>) -> Result<(Kind, Vec<u8>), Answer> {
        let body = request.encode();
        self.check_size(body.len())?;
        Ok((Kind::of(request.code()), body))
    }

    /// # Errors
    /// As [`Web::encode`].
    pub(crate) fn check_size(&self, body: usize) -> Result<(), Answer> {
        if HEADER_SIZE + body > self.message_size_max as usize {
            return Err(Answer::error(ErrorCode::InvalidMessagesSize));
        }
        Ok(())
    }

    /// Asks the node a read on behalf of `caller`.
    ///
    /// # Errors
    /// The response for the node's error, or for a missing reply.
    pub(crate) async fn read(
        &self,
        call: &Call,
        caller: &Caller,
        request: &ClientRequest<'_>,
    ) -> Result<Vec<u8>, Answer> {
        let (kind, body) = self.encode(request)?;
        self.read_body(call, caller, kind, &body, Duration::ZERO)
            .await
    }

    /// The same for a request that may `wait` for messages.
    pub(crate) async fn read_body(
        &self,
        call: &Call,
        caller: &Caller,
        kind: Kind,
        body: &[u8],
        wait: Duration,
    ) -> Result<Vec<u8>, Answer> {
        if !self.status.is_recovered() {
            return Err(Answer::no_answer());
        }
        let id = self.next_connection();
        let client = ClientId(u128::from(id));
        let Some(request) = frame(kind, body, client, 0, 0) else {
            return Err(Answer::error(ErrorCode::InvalidCommand));
        };
        let (outbox, replies) = bounded(1);
        let event = ClientEvent::without_socket(
            id,
            call.head.peer,
            outbox,
            &self.limits,
            vec![
                ClientInput::Caller(call.head.client, caller.bearer),
                ClientInput::ReadAs(caller.account, request),
            ],
        );
        if !self.events.send(event).await {
            return Err(Answer::no_answer());
        }
        let partition = matches!(
            ClientCode::from_u32(kind.code),
            None | Some(ClientCode::PollMessages | ClientCode::GetConsumerOffset)
        );
        let _pending = (!wait.is_zero()).then(|| Pending(self, id));
        match runtime::timeout(READ_LIMIT + wait, replies.recv()).await {
            Some(Ok(HttpReply {
                frame,
                reply_memory: held,
            })) => {
                call.keep(held);
                bulk::leave_loop_for(frame.size()).await;
                match read_reply(frame).1 {
                    Outcome::Payload(payload) => Ok(payload),
                    Outcome::Code(code) => Err(Answer::error_number(code)),
                    Outcome::Evicted(_) | Outcome::Nothing => Err(Answer::no_answer()),
                }
            }
            None if partition => {
                let reason = "The partition did not answer in time";
                Err(Answer::transport(504, "partition_read_timeout", reason))
            }
            Some(Err(_)) | None => Err(Answer::no_answer()),
        }
    }

    /// Returns the owner of a credential.
    ///
    /// # Errors
    /// The code, or 58 when there is no answer.
    pub(crate) async fn identify(&self, credential: Credential) -> Result<Identified, ErrorCode> {
        self.check(credential, Input::Identify).await
    }

    /// The same, with a choice of the check.
    pub(super) async fn check(
        &self,
        credential: Credential,
        check: Check,
    ) -> Result<Identified, ErrorCode> {
        let event = |answer| Question::Identify {
            credential,
            check,
            answer,
        };
        let answer = self.question(IDENTIFY_LIMIT, event).await;
        answer.unwrap_or(Err(ErrorCode::TransientNotAccepted))
    }

    /// Checks that the caller may send to the topic, and returns its durability.
    ///
    /// # Errors
    /// 403, 404, or the response for a missing reply.
    pub(crate) async fn may_send(
        &self,
        caller: &Caller,
        stream: Identifier<'_>,
        topic: Identifier<'_>,
    ) -> Result<Durability, Answer> {
        let event = |answer| Question::MaySend {
            user_id: caller.account.id,
            stream: owned(stream),
            topic: owned(topic),
            answer,
        };
        self.ask(event).await
    }

    /// The contexts of a topic's partitions, or of `only` one. The caller checks the right to them.
    pub(crate) async fn contexts(
        &self,
        target: TopicRequest<'_>,
        only: Option<u32>,
    ) -> BTreeMap<u32, Context> {
        let (stream, topic) = (owned(target.stream), owned(target.topic));
        let event = |answer| Question::Contexts {
            stream,
            topic,
            only,
            answer,
        };
        self.question(READ_LIMIT, event).await.unwrap_or_default()
    }

    /// The nodes that lead the partitions that a request may be for, if all are known.
    pub(super) async fn primaries(&self, call: &Call) -> Option<BTreeSet<ReplicaId>> {
        self.primaries_of(call, call.partition.get().copied()).await
    }

    /// The same for all partitions of the request's topic, or for `only` one.
    pub(super) async fn primaries_of(
        &self,
        call: &Call,
        only: Option<u32>,
    ) -> Option<BTreeSet<ReplicaId>> {
        let target = call.topic().ok()?;
        let event = |answer| Question::Primaries {
            stream: owned(target.stream),
            topic: owned(target.topic),
            only,
            answer,
        };
        self.question(READ_LIMIT, event).await?
    }

    /// Asks a question whose refusal is an error code.
    ///
    /// # Errors
    /// The response for that code, or for a missing reply.
    pub(crate) async fn ask<T>(
        &self,
        event: impl FnOnce(Sender<Result<T, ErrorCode>>) -> Question,
    ) -> Result<T, Answer> {
        let answer = self.question(READ_LIMIT, event).await;
        answer.ok_or_else(Answer::no_answer)?.map_err(Answer::error)
    }

    pub(super) async fn question<T>(
        &self,
        limit: Duration,
        event: impl FnOnce(Sender<T>) -> Question,
    ) -> Option<T> {
        let (answer, answers) = bounded(1);
        if !self.events.send(ClientEvent::Question(event(answer))).await {
            return None;
        }
        runtime::timeout(limit, answers.recv()).await?.ok()
    }
}
