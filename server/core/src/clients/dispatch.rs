//! Routes each client request to its handler, after the checks that all requests need: protocol
//! version, checksum (`body_seal`), login and freeze (`Admission`). The `Wait` that is stored under
//! a token then leads the reply of a plane or a job back to its request.

use biplane_metadata_plane::io::{Output as Metadata, SessionChange};
use biplane_metadata_plane::{Freshness, MetadataPlane};
use biplane_partition_plane::Output as Partition;
use biplane_vsr::constants::ticks_from_millis;
use biplane_vsr::mutated;
use biplane_wire::request::{ClientVersion, PollMessages};
use biplane_wire::v12::{self, Context, code};
use biplane_wire::{
    ClientCode, Codec as _, Command, ErrorCode, EvictionReason, Operation, RequestHeader, body_seal,
};

use super::admission::Admission;
use super::codec::{self, is_bind, is_cancel, is_write};
use super::credentials::{self, user_of};
use super::frozen::{FreezeRefusals, reads_partition};
use super::groups::ConsumerGroups;
use super::login::{self, Logins, ReadIndexWait};
use super::pending::{Pending, Wait};
use super::reply::{self, ReplyPosition};
use super::route_views::RouteViews;
use super::sends::Sends;
use super::session::{
    Bound, Protocol, Request, RequestInfo, Session, Sessions, Turn, connection_as_client,
};
use super::session_eviction::SessionEviction;
use super::step::{Refusal, Served, Step, require_metadata};
use super::traffic::count_traffic;
use super::waiting_reads::WaitingReads;
use super::work_requests;
use super::workers::{self, Workers};
use super::{
    audit_events, members, metadata_reads, metadata_writes, offsets, partition_replies, polls,
    purges, receipts, resolve, revoked_sessions, session_links,
};
use crate::cluster_identity::KEYWORD;
use crate::invariants::Leak;
use crate::io::{ClientInput, ConnectionId, Input};
use crate::monitor::ClientCounts;
use crate::shard::{Answer, Output as Shard};
use crate::spans;

const QUEUED_CHECK_TICKS: u64 = ticks_from_millis(50);
const TRY_AGAIN: Served = Err(Refusal::Status(ErrorCode::TransientNotAccepted.as_u32()));
const INVALID_COMMAND: Served = Err(Refusal::Status(ErrorCode::InvalidCommand.as_u32()));

#[derive(Default)]
pub(crate) struct Clients {
    logins: Logins,
    sends: Sends,
    reads: WaitingReads,
    workers: Workers,
    frozen: FreezeRefusals,
    counts: ClientCounts,
    pub(crate) groups: ConsumerGroups,
    pub(crate) eviction: SessionEviction,
    pub(crate) route_views: RouteViews,
}

impl Clients {
    pub(crate) fn new(waiting_bytes_max: usize, reply_bytes_max: usize) -> Self {
        Self {
            reads: WaitingReads::new(waiting_bytes_max, reply_bytes_max),
            workers: Workers::new(waiting_bytes_max / 4),
            ..Self::default()
        }
    }

    pub(crate) fn counts(&self, sessions: &Sessions) -> ClientCounts {
        ClientCounts {
            connections: sessions.with_sockets().count() as u64,
            ..self.counts
        }
    }

    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.logins.is_idle()
    }

    pub(crate) fn on_input(&mut self, step: &mut Step<'_>, id: ConnectionId, input: ClientInput) {
        match input {
            ClientInput::Opened(address, kind) => {
                step.sessions.open(id, (address, kind), step.tick)
            }
            ClientInput::Request(frame) => {
                // The frame comes back if the connection's queue is full or the node is stopping.
                if let Some(frame) = step.sessions.enqueue(id, frame, step.tick) {
                    let mut info = Request::new(id, frame).info;
                    info.blocks_connection = false;
                    let session = step.sessions.get(id);
                    info.protocol = session.map_or(info.protocol, Session::protocol);
                    if is_cancel(&info.header) {
                        self.reads.cancel(step, &info)
                    } else {
                        step.refuse(&info, ErrorCode::TransientNotAccepted)
                    }
                }
            }
            ClientInput::Oversized(frame) => {
                if let Some(info) = step.sessions.skip_queue(id, frame, step.tick) {
                    step.refuse(&info, ErrorCode::TooBigMessagePayload);
                }
            }
            ClientInput::ReadAs(user, frame) => {
                let client = connection_as_client(id);
                if let Some(session) = step.sessions.get_mut(id) {
                    session.is_closing = true;
                    session.bound = Some(Bound::new(user, client, 0));
                }
                self.on_input(step, id, ClientInput::Request(frame));
            }
            ClientInput::LogInAs(user, client) => {
                let mut header = RequestHeader::new(Command::Request);
                header.set_client(client);
                header.set_operation(Operation::Register);
                let mut info = RequestInfo::new(id, header, 0);
                info.blocks_connection = false;
                info.protocol = Protocol::Http;
                self.logins
                    .register(step, &mut self.reads, info, user, None);
            }
            ClientInput::Caller(address, bearer) => step.sessions.set_caller(id, address, bearer),
            ClientInput::Resume => step.sessions.resume(id),
            ClientInput::Closed => {
                session_links::on_closed(step, &mut self.reads, id);
                self.workers.on_closed(step, id);
            }
        }
    }

    pub(crate) fn on_tick(&mut self, step: &mut Step<'_>) {
        if step.tick.is_multiple_of(QUEUED_CHECK_TICKS) {
            step.sessions.retry_queued();
        }
        self.groups.on_tick(step);
        self.sends.forget_deleted(step.metadata);
        session_links::check_leases(step);
        revoked_sessions::on_tick(step, &mut self.reads);
        self.eviction.evict_for_refused_logins(step);
        self.reads.on_tick(step, &mut self.groups);
        self.workers.on_tick(step, &mut self.groups.leases);
        self.frozen.send_delayed(step);
    }

    pub(crate) fn serve_next(&mut self, step: &mut Step<'_>) -> bool {
        match self.logins.next_ended_wait(step) {
            Some((ReadIndexWait::Login(mut request), freshness)) => {
                let connection = request.info.connection;
                request.freshness = Some(freshness);
                // A deposed primary may have checked the password against an old hash.
                if !step.metadata.replica().is_primary() {
                    request.job_result = None;
                }
                self.dispatch(step, *request);
                self.logins.end_early_register(step, connection);
            }
            Some((ReadIndexWait::Identify(number, credential), freshness)) => {
                credentials::check_credential(step, number, credential, freshness);
            }
            None => match step.sessions.next_turn(step.metadata.commit_min()) {
                Some(Turn::Request(request)) => self.dispatch(step, request),
                Some(Turn::Read(number)) => {
                    if let Some(info) = self.reads.on_turn(step, &mut self.groups, number) {
                        let reason = EvictionReason::NoSession;
                        session_links::evict_client(step, &mut self.reads, &info, reason);
                    }
                }
                None => return false,
            },
        }
        true
    }

    fn dispatch(&mut self, step: &mut Step<'_>, mut request: Request) {
        let _span = spans::request(request.info.connection, &request.info.header).entered();
        let Some(session) = step.sessions.get_mut(request.info.connection) else {
            return step.sessions.early_sends().on_request_ended(&request.info);
        };
        // The reply to a purge is withheld until the partitions have logged their purge markers.
        if request.withheld_reply.is_some() {
            return purges::await_markers(step, request);
        }
        request.info.protocol = session.protocol();
        if is_write(&request.info.header) {
            let has_login = session.has_login_of(&request.info.header);
            match (request.info.protocol, has_login) {
                (Protocol::V11 | Protocol::Http, true) => {
                    session.record_write(&mut request, step.metadata.commit_min(), step.tick);
                }
                // The number is another login's, and would make new writes look like duplicates.
                (Protocol::V11, false) if session.bound.is_some() => {
                    return step.refuse(&request.info, ErrorCode::Unauthenticated);
                }
                _ => {}
            }
        }
        let info = request.info;
        let mut bound = session.bound;
        let is_login = info.header.operation() == Operation::Register;
        // The version is checked first, because other versions use the checksum field differently.
        if (is_login || is_bind(&info.header))
            && let Ok(version) = ClientVersion::decode(request.frame.body())
        {
            if !login::check_version(step, &mut self.reads, &info, version) {
                return;
            } else if !is_login {
                let served = login::bind_session(step, &mut self.reads, &mut self.logins, request);
                return self.send_refusal(step, &info, served);
            } else if version.protocol == v12::VERSION {
                return self.logins.log_in(step, &mut self.reads, request);
            }
        }
        let checksum = info.header.request_checksum();
        if let Some(bound) = bound.filter(|_| info.protocol == Protocol::V12) {
            let served = self.serve_v12(step, request, bound);
            return self.send_refusal(step, &info, served);
        } else if !checksum.is_zero() && checksum != body_seal(request.frame.body()) {
            self.counts.bad_requests += 1;
            return step.refuse(&info, ErrorCode::InvalidFormat);
        }
        // A deleted user's id may be reused, so the session ends.
        let is_gone = |bound: &mut Bound| user_of(step.metadata, bound.user).is_err();
        if !mutated!(SessionOutlivesUser)
            && let Some(ended) = bound.take_if(is_gone)
        {
            step.sessions.unbind(info.connection);
            if ended.epoch != 0 {
                step.end_session(ended.client, ended.epoch);
            }
        }
        let served = self.serve(step, request, bound);
        self.send_refusal(step, &info, served);
    }

    fn send_refusal(&mut self, step: &mut Step<'_>, info: &RequestInfo, served: Served) {
        match served {
            Ok(()) => {}
            Err(Refusal::Status(status)) => step.refuse_with(info, status),
            Err(Refusal::Evict(reason)) => {
                let frame = reply::eviction(
                    step.metadata,
                    step.policy,
                    connection_as_client(info.connection),
                    reason,
                    None,
                );
                session_links::send_eviction(step, &mut self.reads, info, frame);
            }
        }
    }

    fn serve_v12(&mut self, step: &mut Step<'_>, request: Request, bound: Bound) -> Served {
        let info = request.info;
        let header = &request.info.header;
        let is_known =
            step.metadata.commit_min().0 >= bound.epoch && !step.metadata.is_recovering();
        // A lagging node still answers these, so that clients stay connected and find other nodes.
        let reads_state = !matches!(
            codec::command_code(header).and_then(ClientCode::from_u32),
            Some(ClientCode::Ping | ClientCode::GetClusterMetadata)
        );
        let is_behind =
            !is_known || resolve::is_behind(step, info.connection, Context::of(header).metadata_op);
        if is_cancel(header) {
            self.reads.cancel(step, &info);
        } else if step.sessions.is_closing(info.connection) {
            step.refuse(&info, ErrorCode::TransientNotAccepted);
        } else if is_known && !credentials::is_session_alive(step, bound) {
            session_links::evict_client(step, &mut self.reads, &info, EvictionReason::NoSession);
        } else if let Some(code) = codec::unsupported_error(header, request.frame.body()) {
            step.refuse(&info, code);
        } else if reads_state && is_behind && !step.metadata.is_recovering() {
            step.queue_until_metadata(request);
        } else {
            return self.serve(step, request, Some(bound));
        }
        Ok(())
    }

    fn serve(&mut self, step: &mut Step<'_>, request: Request, bound: Option<Bound>) -> Served {
        use Operation::{DeleteConsumerOffset, SendMessages, StoreConsumerOffset};
        let info = request.info;
        match (info.header.operation(), bound) {
            (Operation::Reserved, _) if info.protocol == Protocol::V11 => return INVALID_COMMAND,
            // A cancel gets no reply, also when its session has ended.
            (_, None) if is_cancel(&info.header) && info.header.session() != 0 => {
                self.reads.cancel(step, &info)
            }
            (Operation::NonReplicated, bound) => self.admit(step, request, bound)?,
            (Operation::Register, _) => self.logins.log_in(step, &mut self.reads, request),
            (Operation::Logout, None) => step.succeed(&info, &[]),
            (Operation::Logout, Some(bound)) => login::log_out(step, info, bound),
            (_, None) => return Err(Refusal::Evict(EvictionReason::NoSession)),
            (_, Some(_)) if step.refuses_writes() => return TRY_AGAIN,
            (_, Some(_)) if step.admission().is_frozen() => self.frozen.refuse(step, info),
            (SendMessages, Some(_)) if step.agreement.refuses_sends() => return TRY_AGAIN,
            (SendMessages, Some(bound)) => self.sends.send(step, request, bound)?,
            (StoreConsumerOffset, Some(bound)) if receipts::is_acknowledgement(&request) => {
                receipts::acknowledge(step, &mut self.groups.leases, request, bound)?
            }
            (StoreConsumerOffset | DeleteConsumerOffset, Some(bound)) => {
                offsets::write_offset(step, &mut self.groups, &request, bound).map_err(
                    |refusal| audit_events::refused(step, &info, &request.frame, refusal),
                )?;
            }
            (operation, Some(_)) if operation.is_internal() => {
                return Err(Refusal::Evict(EvictionReason::InvalidRequestOperation));
            }
            (_, Some(bound)) => {
                metadata_writes::write_metadata(step, &mut self.groups, request, bound)?
            }
        }
        Ok(())
    }

    /// Checks the login and the freeze for a command that is not replicated, and then serves it.
    fn admit(&mut self, step: &mut Step<'_>, request: Request, bound: Option<Bound>) -> Served {
        let info = request.info;
        match (ClientCode::from_u32(info.header.code()), bound) {
            (Some(code), _) if code.is_legacy_login() => {
                return Err(Refusal::Evict(EvictionReason::MalformedLogin));
            }
            (Some(ClientCode::Ping), _) => {
                // A ping with this keyword as its body asks for the cluster identity.
                let cluster = step.agreement.cluster_identity();
                let asked = cluster.filter(|_| request.frame.body() == KEYWORD.as_bytes());
                let identity = asked.as_ref().map(ToString::to_string).unwrap_or_default();
                step.succeed(&info, identity.as_bytes());
            }
            (_, None) => {
                let client = connection_as_client(info.connection);
                let status = ErrorCode::Unauthenticated.as_u32();
                let frame = reply::status(&info.header, client, ReplyPosition::default(), status);
                step.reply(&info, frame);
            }
            _ if step.admission() != Admission::Open && reads_partition(&info) => {
                self.frozen.refuse(step, info);
            }
            (_, Some(bound)) => {
                let frame = request.frame.clone();
                self.serve_command(step, request, bound)
                    .map_err(|refusal| audit_events::refused(step, &info, &frame, refusal))?;
            }
        }
        Ok(())
    }

    fn serve_command(&mut self, step: &mut Step<'_>, request: Request, bound: Bound) -> Served {
        use ClientCode as C;
        let info = request.info;
        let groups = &mut self.groups;
        let Some(code) = ClientCode::from_u32(info.header.code()) else {
            return match info.header.code() {
                _ if info.protocol == Protocol::V11 => INVALID_COMMAND,
                _ if step.metadata.is_recovering() => TRY_AGAIN,
                code::GET_PARTITION_ROUTE => {
                    polls::route_partition(step, &self.route_views, request, bound)
                }
                code::POLL_DEFERRED | code::FETCH => {
                    self.reads.begin(step, groups, &request, bound)
                }
                work_requests::CODE if info.protocol == Protocol::Http => {
                    self.workers.serve(step, &mut groups.leases, request, bound)
                }
                _ => INVALID_COMMAND,
            };
        };
        // The roster comes from the configuration, so it is served while the metadata recovers.
        if code != C::GetClusterMetadata {
            require_metadata(step.metadata)?;
        } else if let Some(session) = step.sessions.get_mut(info.connection) {
            session.has_read_roster = true;
        }
        match code {
            // A node whose encryption key differs from the cluster's cannot decrypt messages.
            C::PollMessages | C::PollMessagesOnPrimary
                if step.agreement.cluster_uses_other_key() =>
            {
                TRY_AGAIN
            }
            C::PollMessages if info.protocol == Protocol::V12 => {
                self.reads.begin(step, groups, &request, bound)
            }
            C::PollMessages => polls::poll(step, groups, &request, bound, false),
            C::PollMessagesOnPrimary => polls::poll(step, groups, &request, bound, true),
            C::GetConsumerOffset => offsets::get_offset(step, &request, bound),
            C::GetPollRouting => {
                if PollMessages::decode(request.frame.body())?.auto_commit {
                    polls::route(step, groups, request, bound)
                } else {
                    INVALID_COMMAND
                }
            }
            C::GetConsumerOffsetRouting => polls::route(step, groups, request, bound),
            C::AttachConsumerSession => polls::attach(step, request, bound),
            C::FlushUnsavedBuffer => Err(ErrorCode::FeatureUnavailable.into()),
            C::LogoutUser => INVALID_COMMAND,
            _ if code.operation() != Operation::NonReplicated => {
                Err(ErrorCode::FeatureUnavailable.into())
            }
            _ => metadata_reads::read(step, groups, request, code, bound),
        }
    }

    pub(crate) fn on_driver(&mut self, step: &mut Step<'_>, input: Input) {
        match input {
            Input::JobDone(token, result) => match step.pending.take(token) {
                Some(Wait::Suspended(mut request)) => {
                    request.job_result = Some(result);
                    self.dispatch(step, request);
                }
                Some(Wait::Identify(number, name, freshness)) => {
                    credentials::on_verified(step, number, &name, freshness, &result);
                }
                _ => {}
            },
            // Both inputs ask whose credential this is. With `Recognize` it already has a session
            // here, so an up-to-date metadata primary needs no read index.
            Input::Recognize(number, credential) if credentials::has_all_changes(step.metadata) => {
                credentials::check_credential(step, number, credential, Freshness::Current);
            }
            Input::Recognize(number, credential) | Input::Identify(number, credential) => {
                let wait = ReadIndexWait::Identify(number, credential);
                self.logins.await_read_index(step, wait);
            }
            Input::Evict(number, by, evictee) => members::evict_for(step, number, by, evictee),
            _ => {}
        }
    }

    pub(crate) fn on_metadata(&mut self, step: &mut Step<'_>, output: Metadata) {
        let token = match output {
            Metadata::Session(SessionChange::Registered {
                client, session, ..
            }) => {
                return step.sessions.unbind_before(client, session);
            }
            Metadata::Session(SessionChange::Ended { client }) => {
                return step.sessions.unbind_before(client, u64::MAX);
            }
            Metadata::Reply { token, .. }
            | Metadata::Evicted { token, .. }
            | Metadata::Dropped { token }
            | Metadata::Registered { token, .. }
            | Metadata::LoggedOut { token, .. } => token,
            _ => return,
        };
        match (step.pending.take(token), output) {
            (
                Some(Wait::Metadata(info, follow_up, span, change)),
                Metadata::Reply {
                    message, outcome, ..
                },
            ) => {
                crate::traces::record_outcome(&span, &outcome);
                audit_events::on_outcome(step, change, outcome, &message);
                metadata_writes::on_written(step, &info, follow_up, message, outcome);
            }
            (Some(Wait::Metadata(info, ..)), Metadata::Evicted { reason, .. }) => {
                let bound = step.sessions.unbind(info.connection);
                if let Some(ended) = bound.filter(|it| user_of(step.metadata, it.user).is_err()) {
                    step.end_session(ended.client, ended.epoch);
                }
                session_links::evict_client(step, &mut self.reads, &info, reason);
            }
            (Some(Wait::Metadata(info, ..)), _) => step.finish(&info, None),
            (Some(Wait::Register(info, user, client)), Metadata::Registered { outcome, .. }) => {
                login::on_registered(step, &mut self.reads, &info, user, client, outcome);
            }
            // This `Register` was submitted while its login still waited for a read index.
            (Some(Wait::EarlyRegister(id, client)), Metadata::Registered { outcome, .. }) => {
                self.logins
                    .on_early_register(step, id, token, client, outcome);
            }
            (Some(Wait::Eviction(number)), Metadata::LoggedOut { outcome, .. }) => {
                members::on_evicted(step, number, outcome);
            }
            (Some(Wait::Logout(info, epoch)), Metadata::LoggedOut { outcome, .. }) => {
                login::on_logged_out(step, &mut self.reads, &info, epoch, outcome);
            }
            _ => {}
        }
    }

    pub(crate) fn on_shard(&mut self, step: &mut Step<'_>, output: Shard) {
        let token = match output {
            Shard::Plane(Partition::Reply { token, status, .. }) => {
                self.counts.record_status(status);
                token
            }
            Shard::Plane(
                Partition::PollReply { token, .. } | Partition::OffsetReply { token, .. },
            )
            | Shard::OutOfMemory(token)
            | Shard::Answer(token, _) => token,
            Shard::Watched(report) if workers::is_own_watch(report.token) => {
                return self
                    .workers
                    .on_watched(step, &mut self.groups.leases, report);
            }
            Shard::Watched(report) => return self.reads.on_watched(step, report),
            _ => return,
        };
        let reply = match &output {
            Shard::Plane(reply) => Some(reply),
            _ => None,
        };
        self.groups.record_reply(token, reply, step.tick);
        let (wait, to) = step.pending.take_forwarded(token).unzip();
        if let (Some(wait), Some(Some(to)), Some(reply)) = (&wait, to, reply) {
            count_traffic(step, wait, to, reply);
        }
        match (wait, output) {
            (Some(Wait::Partition(info, group)), Shard::Plane(output)) => {
                let parts = (&mut self.reads, &mut self.workers, &mut self.groups.leases);
                partition_replies::on_reply(step, parts, &info, (group, token), output);
            }
            (Some(Wait::Partition(..)), _) if self.workers.is_polling(token) => {
                self.workers
                    .on_polled(step, &mut self.groups.leases, token, None);
            }
            (Some(Wait::Partition(info, _)), _) => {
                step.refuse(&info, ErrorCode::TransientNotAccepted);
            }
            (Some(Wait::Read(number)), output) => {
                let reply = match output {
                    Shard::Plane(Partition::PollReply { reply, .. }) => Some(reply),
                    _ => None,
                };
                self.reads.on_polled(step, &mut self.groups, number, reply);
            }
            (Some(Wait::Suspended(mut request)), Shard::Answer(_, answer)) => {
                request.shard_answer = Some(answer);
                self.dispatch(step, request);
            }
            (Some(Wait::StoredOffsets), Shard::Answer(_, Answer::StoredOffsets(offsets))) => {
                for (cursor, stored) in offsets {
                    self.groups.record_stored_offset(cursor, stored);
                }
            }
            _ => {}
        }
    }

    /// Ends the sessions that have lost their access.
    pub(crate) fn end_revoked(&mut self, step: &mut Step<'_>) {
        revoked_sessions::end_sessions(step, &mut self.reads);
    }

    /// Drains the connections: the node answers the requests that it has read, and refuses others.
    pub(crate) fn begin_drain(&mut self, step: &mut Step<'_>) {
        step.sessions.begin_drain();
        self.end_all_waiting_reads(step);
        self.frozen.send_delayed(step);
    }

    pub(crate) fn end_all_waiting_reads(&mut self, step: &mut Step<'_>) {
        self.reads.refuse_all(step);
        self.workers.refuse_all(step);
    }

    pub(crate) fn check_invariants(
        &self,
        sessions: &Sessions,
        pending: &Pending,
        metadata: &MetadataPlane,
        now: u64,
    ) {
        self.logins.check_invariants(pending, now);
        self.sends.check_invariants(metadata);
        self.reads.check_invariants(sessions, pending, now);
        self.workers
            .check_invariants(&self.groups.leases, pending, now);
        self.frozen.check_invariants(sessions, now);
        self.groups.check_invariants(pending, metadata);
        self.eviction.check_invariants(metadata.logins_refused());
        self.route_views
            .check_invariants(metadata.applied_timestamp());
        let kept = self
            .logins
            .kept_requests()
            .chain(self.reads.kept_requests())
            .chain(self.workers.kept_requests());
        sessions.check_invariants(kept.chain(self.frozen.kept_requests()), pending);
    }

    /// Names something that is still kept for clients, which is a leak once all are gone.
    pub(crate) fn find_leak(&self) -> Leak {
        let requests = self.logins.find_leak().or(self.reads.find_leak());
        requests
            .or(self.workers.find_leak())
            .or(self.frozen.find_leak())
            .or(self.groups.find_leak())
    }
}
