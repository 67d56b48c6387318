//! `Step`, the context that every request handler gets, with its methods to reply to, refuse,
//! suspend or forward a request. Handlers only read the planes, and queue `Work` to change them, so
//! no part of the core calls another.
//!
//! The *dispatcher* chooses the handler for a request. A *suspended* request is kept until what it
//! waits for has happened, and is then dispatched again.

use std::collections::VecDeque;

use biplane_metadata_plane::io::DISCONNECT_REQUEST;
use biplane_metadata_plane::state::GroupAddress;
use biplane_metadata_plane::{MetadataPlane, TokenMark, io as metadata};
use biplane_partition_plane::{Recency, Terms};
use biplane_wire::v12::{Context, status};
use biplane_wire::{
    Checksum, ClientId, DecodeError, ErrorCode, EvictionReason, FrameBuffer, GroupId, Message, Op,
    Operation, ReplicaId, RoutedRequestHeader,
};
use tracing::info;

use super::admission::Admission;
use super::codec;
use super::pending::{Pending, Wait};
use super::reply::{self, ReplyPosition};
use super::session::{Bound, Protocol, Request, RequestInfo, Sessions, connection_as_client};
use crate::agreement::{Agreement, Feature};
use crate::audit::Audit;
use crate::disk_space::DiskSpace;
use crate::io::{ClientFrame, ConnectionId, Job, Output};
use crate::monitor::traffic::Traffic;
use crate::setup::Policy;
use crate::shard::{self, Answer, Question};
use crate::shards::Shards;

/// How long after its start a node may not yet know the cluster's feature level.
const LEVEL_DISCOVERY_MICROS: u64 = 5_000_000;

/// An input that waits for its plane.
pub(crate) enum Work {
    Metadata(metadata::Input),
    /// A metadata write with preconditions on the object that it names, and its token.
    SubmitIf(biplane_metadata_plane::Expected, u64, FrameBuffer),
    /// The retry of a metadata write after the same client's later write has committed, and its
    /// token. It is known not to be in the log up to this op, so it counts as new despite its lower
    /// request number.
    SubmitOvertaken(Op, u64, FrameBuffer),
    /// The `Register` of a 0.12 login, which the metadata records with its credential: the token
    /// of the request, the session key, the user, and the access token unless it is a password.
    RecordedRegister(u64, ClientId, u32, Option<TokenMark>),
    TickMetadata(biplane_metadata_plane::Tick),
    /// Starts a read index round, which shows whether the metadata is current.
    ReadIndex,
    /// Reassigns the partitions of a consumer group evenly.
    Rebalance(GroupAddress),
    /// Commits a metadata op only to advance the log's timestamp, from which the view numbers that
    /// 0.12 clients are told are derived.
    RenewTimestamp,
    Shard(shard::Input),
}

/// Whether the peers allow a feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FeatureGate {
    Open,
    /// Node reports are missing, or the feature level has not risen yet.
    Undecided,
    /// This peer does not support the feature.
    ClosedBy(ReplicaId),
}

/// The result of a handler. `Ok` means that it has answered, forwarded or suspended its request.
/// With `Err` the dispatcher sends the refusal.
pub(super) type Served = Result<(), Refusal>;

pub(super) enum Refusal {
    /// A status of client protocol 0.11 or 0.12.
    Status(u32),
    /// An eviction frame whose client id stands for the connection, and not for a session.
    Evict(EvictionReason),
}

impl From<ErrorCode> for Refusal {
    fn from(code: ErrorCode) -> Self {
        Self::Status(code.as_u32())
    }
}

impl From<DecodeError> for Refusal {
    fn from(_: DecodeError) -> Self {
        ErrorCode::InvalidCommand.into()
    }
}

/// What all request handlers share during one step of the core. They read the planes, and change
/// them by `work` alone. A handler that needs other state takes it as a parameter.
pub(crate) struct Step<'a> {
    pub(crate) metadata: &'a MetadataPlane,
    pub(crate) shards: &'a Shards,
    pub(crate) agreement: &'a Agreement,
    pub(crate) policy: &'a Policy,
    pub(crate) tick: u64,
    pub(crate) wall_micros: u64,
    pub(crate) started_micros: u64,
    /// The client connections.
    pub(crate) sessions: &'a mut Sessions,
    /// The requests that wait for a plane or a job, by token.
    pub(crate) pending: &'a mut Pending,
    /// The request counters of each topic, for metrics.
    pub(crate) traffic: &'a mut Traffic,
    pub(crate) audit: &'a mut Audit,
    pub(crate) disk_space: &'a mut DiskSpace,
    pub(crate) work: &'a mut VecDeque<Work>,
    pub(crate) out: &'a mut Vec<Output>,
}

/// Fails with `TransientNotAccepted` while the metadata is being recovered. It is incomplete then,
/// and would yield "not found", "invalid credentials" or a login with root's initial password.
pub(super) fn require_metadata(metadata: &MetadataPlane) -> Result<(), ErrorCode> {
    if metadata.is_recovering() {
        Err(ErrorCode::TransientNotAccepted)
    } else {
        Ok(())
    }
}

/// Fails with `TransientNotAccepted` until it is known which partitions exist. That is unknown
/// while the log found at boot has a deletion that is not known to be committed.
pub(super) fn require_topology(metadata: &MetadataPlane) -> Result<(), ErrorCode> {
    if metadata.is_topology_settled() {
        Ok(())
    } else {
        Err(ErrorCode::TransientNotAccepted)
    }
}

/// Builds the header for a plane, with the client id, epoch and user of the connection's login in
/// place of what the client wrote. The request context is cleared.
pub(super) fn header_for_plane(
    info: &RequestInfo,
    bound: Bound,
    group: GroupId,
) -> RoutedRequestHeader {
    let mut header = info.header;
    Context::default().put(&mut header);
    // A partition reads this field as the id of an idempotent producer, not as a checksum.
    if info.protocol == Protocol::V12 && !group.is_metadata() {
        header.set_request_checksum(Checksum::ZERO);
    }
    let mut header_for_plane = RoutedRequestHeader::promote(&header, group);
    header_for_plane.set_client(bound.client);
    header_for_plane.set_session(bound.epoch);
    header_for_plane.set_user_id(bound.user.id);
    header_for_plane
}

impl Step<'_> {
    /// Returns how far a freeze restricts the requests of applications.
    pub(super) fn admission(&self) -> Admission {
        self.agreement.freezing.admission()
    }

    /// Whether the node lacks its metadata, or has lost a file that a write might go to.
    #[inline]
    pub(super) fn refuses_writes(&self) -> bool {
        self.metadata.is_recovering() || self.agreement.lost_file().is_some()
    }

    /// Fails with `refusal` unless the cluster's feature level includes `feature`. Just after the
    /// node's start, an undecided level gives a transient error instead.
    pub(super) fn require_feature(
        &self,
        feature: Feature,
        refusal: ErrorCode,
    ) -> Result<(), ErrorCode> {
        let uptime = self.wall_micros.abs_diff(self.started_micros);
        match self.agreement.feature_gate(feature) {
            FeatureGate::Open => Ok(()),
            FeatureGate::Undecided if uptime < LEVEL_DISCOVERY_MICROS => {
                Err(ErrorCode::TransientNotAccepted)
            }
            FeatureGate::Undecided | FeatureGate::ClosedBy(_) => Err(refusal),
        }
    }

    /// Returns `op` and `commit` for a reply. The reply to a read has the session's epoch as its
    /// op.
    pub(super) fn reply_position(&self, info: &RequestInfo) -> ReplyPosition {
        let is_read = info.header.operation() == Operation::NonReplicated;
        ReplyPosition {
            op: if is_read { info.header.session() } else { 0 },
            commit: self.metadata.commit_min(),
        }
    }

    pub(super) fn reply(&mut self, info: &RequestInfo, frame: ClientFrame) {
        self.end(info, frame, false);
    }

    /// Passes on a plane's reply to a write.
    pub(super) fn pass_on(&mut self, info: &RequestInfo, reply: Message, is_committed: bool) {
        self.end(info, ClientFrame::Message(reply), is_committed);
    }

    fn end(&mut self, info: &RequestInfo, mut frame: ClientFrame, is_committed: bool) {
        if info.protocol == Protocol::V12 {
            if !is_committed
                && let ClientFrame::Message(reply) = &frame
                && !matches!(
                    info.header.operation(),
                    Operation::NonReplicated | Operation::Register | Operation::Logout
                )
            {
                self.record_refusal(info, codec::refusal_of(reply));
            }
            frame = codec::to_v12(self.metadata, self.policy, info, frame, is_committed);
        }
        self.finish(info, Some(frame));
    }

    /// Ends a 0.12 session that retries a write which was refused with a permanent error. A client
    /// retries a write with an unknown outcome until it commits, and sends nothing after it. Only a
    /// new session unblocks it (spec chapter 12 section 12.3).
    fn record_refusal(&mut self, info: &RequestInfo, code: u32) {
        use ErrorCode as E;
        let blocks_nothing = code == status::HISTORY_UNAVAILABLE
            || matches!(
                E::from_u32(code),
                Some(
                    E::TransientNotCommitted
                        | E::TransientNotAccepted
                        | E::StreamIdNotFound
                        | E::StreamNameNotFound
                        | E::TopicIdNotFound
                        | E::TopicNameNotFound
                        | E::PartitionNotFound
                )
            );
        let request = info.header.request().0;
        if !blocks_nothing
            && let Some(session) = self.sessions.get_mut(info.connection)
            && session.repeats_refused(request)
            && let Some(bound) = session.bound
        {
            info!(
                user = bound.user.id,
                request, code, "ending a session that repeats a refused write"
            );
            self.end_session(bound.client, bound.epoch);
        }
    }

    /// Ends a request, with a reply that needs no conversion or without one.
    pub(super) fn finish(&mut self, info: &RequestInfo, reply: Option<ClientFrame>) {
        self.sessions.finish(info, reply, self.tick, self.out);
    }

    pub(super) fn succeed(&mut self, info: &RequestInfo, body: &[u8]) {
        let header = &info.header;
        let frame = reply::success(header, header.client(), self.reply_position(info), body);
        self.reply(info, frame);
    }

    /// Replies with a status. Its client id is the request's for a read, and otherwise the one that
    /// stands for the connection.
    pub(super) fn refuse(&mut self, info: &RequestInfo, code: ErrorCode) {
        self.refuse_with(info, code.as_u32());
    }

    /// Like [`Self::refuse`], with a status of either protocol.
    pub(super) fn refuse_with(&mut self, info: &RequestInfo, status: u32) {
        let client = match info.header.operation() {
            Operation::NonReplicated => info.header.client(),
            _ => connection_as_client(info.connection),
        };
        let frame = reply::status(&info.header, client, self.reply_position(info), status);
        self.reply(info, frame);
    }

    /// Replies with an error code at the start of the body, where the replies of `operation` have
    /// it.
    pub(super) fn reject(&mut self, info: &RequestInfo, operation: Operation, code: ErrorCode) {
        let commit = self.metadata.commit_min();
        let frame = reply::rejection(&info.header, operation, commit, code);
        self.reply(info, frame);
    }

    /// Unbinds a connection, and sends it an eviction that answers no request.
    pub(super) fn evict_connection(
        &mut self,
        id: ConnectionId,
        reason: EvictionReason,
    ) -> Option<Bound> {
        let frame = reply::eviction(
            self.metadata,
            self.policy,
            connection_as_client(id),
            reason,
            None,
        );
        self.sessions.get_mut(id)?.send(id, frame, self.out);
        self.sessions.unbind(id)
    }

    /// Logs out a session whose client cannot do so. The metadata plane retries it.
    pub(super) fn end_session(&mut self, client: ClientId, epoch: u64) {
        self.send_to_metadata(metadata::Input::Logout {
            token: 0,
            client,
            session: epoch,
            request: DISCONNECT_REQUEST,
        });
    }

    /// Dispatches the request again when a metadata op has been applied. Refuses it with
    /// `TransientNotAccepted` once it has waited too long.
    pub(super) fn queue_until_metadata(&mut self, mut request: Request) {
        let limit = self.tick + self.policy.catch_up_ticks;
        if self.tick < *request.deadline.get_or_insert(limit) {
            self.sessions.queue_until_metadata(request)
        } else {
            self.refuse(&request.info, ErrorCode::TransientNotAccepted)
        }
    }

    /// Dispatches the request again with the result of `job`.
    pub(super) fn run_job(&mut self, request: Request, job: Job) {
        let token = self.pending.add(Wait::Suspended(request));
        self.out.push(Output::Job(token, job));
    }

    /// Asks a shard about the state of its partitions, and dispatches the request again with the
    /// answer.
    pub(super) fn ask_shard(&mut self, request: Request, question: Question) {
        let token = self.pending.add(Wait::Suspended(request));
        self.send_to_shard(shard::Input::Ask(token, question));
    }

    /// Returns whether this node may answer a read now. If not, the read is suspended, and
    /// dispatched again once the replica has caught up or the read barrier has timed out.
    pub(super) fn pass_read_barrier(
        &mut self,
        request: &Request,
        group: GroupId,
        recency: Recency,
    ) -> Result<bool, ErrorCode> {
        if let Some(Answer::ReadBarrier(end)) = request.shard_answer
            && end.group == group
        {
            let passed = end.is_open.then_some(true);
            return passed.ok_or(ErrorCode::TransientNotAccepted);
        }
        let info = request.info;
        // Only a primary needs no barrier: it serves all 0.12 reads, and all reads of a single
        // node.
        let is_for_primary =
            info.protocol == Protocol::V12 || self.policy.identity.replica_count() == 1;
        let plane = self.shards.plane_of(group);
        if is_for_primary || plane.is_some_and(|plane| !plane.needs_read_barrier(group, recency)) {
            return Ok(true);
        }
        let suspended = Request::new(info.connection, request.frame.clone());
        let token = self.pending.add(Wait::Suspended(suspended));
        let barrier = shard::Input::ReadBarrier(token, group, recency);
        self.send_to_shard(barrier);
        Ok(false)
    }

    pub(super) fn send_to_shard(&mut self, input: shard::Input) {
        self.work.push_back(Work::Shard(input));
    }

    pub(super) fn send_to_metadata(&mut self, input: metadata::Input) {
        self.work.push_back(Work::Metadata(input));
    }

    /// Passes a request to its partition. `input` gets the token of `wait`, which is also returned.
    pub(super) fn send_to_partition(
        &mut self,
        wait: Wait,
        group: GroupId,
        preconditions: Terms,
        input: impl FnOnce(u64) -> biplane_partition_plane::Input,
    ) -> u64 {
        let to = Some((group, self.wall_micros));
        let token = self.pending.add_forwarded(wait, to);
        self.send_to_shard(shard::Input::Request {
            token,
            group,
            preconditions,
            input: input(token),
        });
        token
    }
}
