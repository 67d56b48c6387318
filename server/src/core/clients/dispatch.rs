//! Finds the handler of a request (chapter 07 section 3.2), and the request of a plane's reply.

use biplane_metadata_plane::io::{Output as Metadata, SessionChange};
use biplane_partition_plane::Output as Partition;
use biplane_partition_plane::status::BEFORE_HORIZON;
use biplane_vsr::mutated;
use biplane_wire::request::ClientVersion;
use biplane_wire::v12::{self, code};
use biplane_wire::{
    ClientCode, Codec as _, Command, ErrorCode, EvictionReason, Op, Operation, RequestHeader,
    body_seal,
};

use super::codec::{is_bind, is_cancel};
use super::context::{Clients, has_metadata};
use super::frozen::{Admission, reads_partition};
use super::identity::user_of;
use super::reply::{self, Position};
use super::session::{
    Bound, CatchingUp, Forwarded, Origin, Protocol, Request, Session, Turn, Wait, transport_id,
};
use crate::core::cluster_identity::KEYWORD;
use crate::core::io::{ClientInput, ConnectionId, JobResult};
use crate::core::shard::{Answer, Output as Shard};
use crate::core::spans;

/// Ticks between two checks of the deadlines of held requests.
const HELD_TICKS: u64 = 5;

fn is_write(header: &RequestHeader) -> bool {
    use Operation::{Logout, NonReplicated, Register, Reserved};
    !matches!(
        header.operation(),
        NonReplicated | Register | Logout | Reserved
    )
}

impl Clients<'_> {
    pub(in crate::core) fn on_input(&mut self, id: ConnectionId, input: ClientInput) {
        match input {
            ClientInput::Opened(address, kind) => {
                self.sessions.open(id, (address, kind), self.tick)
            }
            ClientInput::Request(frame) => {
                if let Some(frame) = self.sessions.enqueue(id, frame, self.tick) {
                    let mut origin = Request::new(id, frame).origin;
                    origin.is_ordered = false;
                    origin.protocol = self
                        .sessions
                        .get(id)
                        .map_or(origin.protocol, Session::protocol);
                    match is_cancel(&origin.header) {
                        true => self.cancel(&origin),
                        false => self.refuse(&origin, ErrorCode::TransientNotAccepted),
                    }
                }
            }
            ClientInput::ReadAs(user, frame) => {
                let client = transport_id(id);
                if let Some(session) = self.sessions.get_mut(id) {
                    session.is_closing = true;
                    session.bound = Some(Bound {
                        user,
                        client,
                        epoch: 0,
                    });
                }
                self.on_input(id, ClientInput::Request(frame));
            }
            ClientInput::LogInAs(user, client) => {
                let mut header = RequestHeader::new(Command::Request);
                header.set_client(client);
                header.set_operation(Operation::Register);
                let origin = Origin {
                    connection: id,
                    header,
                    size: 0,
                    is_ordered: false,
                    messages: 0,
                    protocol: Protocol::Http,
                    attempt: None,
                    is_in_sequence: false,
                    early_bytes: 0,
                };
                self.register(origin, user, None);
            }
            ClientInput::Resume => self.sessions.resume(id),
            ClientInput::Closed => self.on_closed(id),
        }
    }

    pub(in crate::core) fn on_tick(&mut self) {
        if self.tick.is_multiple_of(HELD_TICKS) {
            self.sessions.retry_held();
            self.sessions.retry_early();
        }
        self.tend_consumer_groups();
        self.check_leases();
        self.make_room();
        self.tick_reads();
        self.send_delayed();
    }

    /// Dispatches one request; false when none is due.
    pub(in crate::core) fn serve_next(&mut self) -> bool {
        match self.next_caught_up() {
            Some((CatchingUp::Login(mut request), freshness)) => {
                let connection = request.origin.connection;
                request.freshness = Some(freshness);
                // A deposed primary may have checked the password against an old hash.
                if !self.metadata.replica().is_primary() {
                    request.job = None;
                }
                self.dispatch(*request);
                self.end_head_start(connection);
            }
            Some((CatchingUp::Identify(number, credential), freshness)) => {
                self.check_credential(number, credential, freshness);
            }
            None => match self.sessions.next_turn(self.metadata.commit_min()) {
                Some(Turn::Request(request)) => self.dispatch(request),
                Some(Turn::Read(number)) => self.on_turn(number),
                None => return false,
            },
        }
        true
    }

    fn dispatch(&mut self, mut request: Request) {
        let _span = spans::request(request.origin.connection, &request.origin.header).entered();
        let Some(session) = self.sessions.get_mut(request.origin.connection) else {
            return self.sessions.early.note_ended(&request.origin);
        };
        if request.withheld.is_some() {
            return self.await_markers(request);
        }
        request.origin.protocol = session.protocol();
        if is_write(&request.origin.header) {
            match (
                request.origin.protocol,
                session.has_login_of(&request.origin.header),
            ) {
                (Protocol::V11 | Protocol::Http, true) => {
                    session.note_write(&mut request, self.metadata.commit_min(), self.tick);
                }
                // Its number is of another login's count, and would make this login's look old.
                (Protocol::V11, false) if session.bound.is_some() => {
                    return self.refuse(&request.origin, ErrorCode::Unauthenticated);
                }
                _ => {}
            }
        }
        let (origin, mut bound) = (request.origin, session.bound);
        let is_login = origin.header.operation() == Operation::Register;
        // Before the checksum, which is no hash in other versions.
        if (is_login || is_bind(&origin.header))
            && let Ok(version) = ClientVersion::decode(request.frame.body())
        {
            if !self.check_version(&origin, version) {
                return;
            } else if !is_login {
                return self
                    .bind_session(request)
                    .unwrap_or_else(|code| self.refuse(&origin, code));
            } else if version.protocol == v12::VERSION {
                return self.log_in(request);
            }
        }
        let checksum = origin.header.request_checksum();
        if let Some(bound) = bound.filter(|_| origin.protocol == Protocol::V12) {
            return self
                .screen(request, bound)
                .map_or((), |it| self.serve(it, Some(bound)));
        } else if !checksum.is_zero() && checksum != body_seal(request.frame.body()) {
            self.sessions.counts.bad_requests += 1;
            return self.refuse(&origin, ErrorCode::InvalidFormat);
        }
        // A session ends with its user: the id may be another user's by now.
        let is_gone = |bound: &mut Bound| user_of(self.metadata, bound.user).is_err();
        if !mutated!(SessionOutlivesUser)
            && let Some(ended) = bound.take_if(is_gone)
        {
            self.sessions.unbind(origin.connection);
            if ended.epoch != 0 {
                self.end_session(ended.client, ended.epoch);
            }
        }
        self.serve(request, bound);
    }

    /// Finds the handler, which is the same for both protocols.
    fn serve(&mut self, request: Request, bound: Option<Bound>) {
        let origin = request.origin;
        match (origin.header.operation(), bound) {
            (Operation::Reserved, _) if origin.protocol == Protocol::V11 => {
                self.refuse(&origin, ErrorCode::InvalidCommand);
            }
            // It gets no reply, also when its session has ended.
            (_, None) if is_cancel(&origin.header) && origin.header.session() != 0 => {
                self.cancel(&origin)
            }
            (Operation::NonReplicated, bound) => self.dispatch_command(request, bound),
            (Operation::Register, _) => self.log_in(request),
            (Operation::Logout, None) => self.succeed(&origin, &[]),
            (Operation::Logout, Some(bound)) => self.log_out(origin, bound),
            (_, None) => self.evict(&origin, EvictionReason::NoSession),
            (_, Some(_)) if self.metadata.is_recovering() => {
                self.refuse(&origin, ErrorCode::TransientNotAccepted);
            }
            (_, Some(_)) if self.admission.is_closed() => self.turn_away(origin),
            (Operation::SendMessages, Some(_)) if self.is_outvoted => {
                self.refuse(&origin, ErrorCode::TransientNotAccepted);
            }
            (Operation::SendMessages, Some(bound)) => self.send_messages(request, bound),
            (Operation::StoreConsumerOffset | Operation::DeleteConsumerOffset, Some(bound)) => {
                if let Err(code) = self.write_offset(&request, bound) {
                    self.refuse(&origin, code);
                }
            }
            (operation, Some(_)) if operation.is_internal() => {
                self.evict(&origin, EvictionReason::InvalidRequestOperation);
            }
            (_, Some(bound)) => self.write_metadata(request, bound),
        }
    }

    fn dispatch_command(&mut self, request: Request, bound: Option<Bound>) {
        let origin = request.origin;
        let code = ClientCode::from_u32(origin.header.code());
        if code.is_some_and(ClientCode::is_legacy_login) {
            return self.evict(&origin, EvictionReason::MalformedLogin);
        }
        if code == Some(ClientCode::Ping) {
            let asked = self
                .cluster
                .filter(|_| request.frame.body() == KEYWORD.as_bytes());
            let identity = asked.as_ref().map(ToString::to_string).unwrap_or_default();
            return self.succeed(&origin, identity.as_bytes());
        }
        let Some(bound) = bound else {
            let (client, status) = (transport_id(origin.connection), ErrorCode::Unauthenticated);
            let position = Position {
                op: 0,
                commit: Op::ZERO,
            };
            let frame = reply::status(&origin.header, client, position, status.as_u32());
            return self.reply(&origin, frame);
        };
        if self.admission != Admission::Open && reads_partition(&origin) {
            return self.turn_away(origin);
        }
        let Some(code) = code else {
            let served = match origin.header.code() {
                _ if origin.protocol == Protocol::V11 => Err(ErrorCode::InvalidCommand),
                _ if self.metadata.is_recovering() => Err(ErrorCode::TransientNotAccepted),
                code::GET_PARTITION_ROUTE => self.route_partition(request, bound),
                code::POLL_DEFERRED | code::FETCH => self.begin_read(&request, bound),
                _ => Err(ErrorCode::InvalidCommand),
            };
            return served.unwrap_or_else(|code| self.refuse(&origin, code));
        };
        // The roster comes from the configuration, and leads clients to the other nodes.
        if code != ClientCode::GetClusterMetadata
            && let Err(code) = has_metadata(self.metadata)
        {
            return self.refuse(&origin, code);
        }
        if code == ClientCode::GetClusterMetadata
            && let Some(session) = self.sessions.get_mut(origin.connection)
        {
            session.has_read_roster = true;
        }
        let served = match code {
            ClientCode::PollMessages | ClientCode::PollMessagesOnPrimary if self.is_outvoted => {
                Err(ErrorCode::TransientNotAccepted)
            }
            ClientCode::PollMessages if origin.protocol == Protocol::V12 => {
                self.begin_read(&request, bound)
            }
            ClientCode::PollMessages => self.poll(&request, bound, false),
            ClientCode::PollMessagesOnPrimary => self.poll(&request, bound, true),
            ClientCode::GetConsumerOffset => self.get_offset(&request, bound),
            ClientCode::GetPollRouting => self.route_poll(request, bound),
            ClientCode::GetConsumerOffsetRouting => self.route(request, bound),
            ClientCode::AttachConsumerSession => self.attach(request, bound),
            ClientCode::FlushUnsavedBuffer => Err(ErrorCode::FeatureUnavailable),
            ClientCode::LogoutUser => Err(ErrorCode::InvalidCommand),
            _ if code.operation() != Operation::NonReplicated => Err(ErrorCode::FeatureUnavailable),
            _ => self.read(request, code, bound),
        };
        if let Err(code) = served {
            self.refuse(&origin, code);
        }
    }

    pub(in crate::core) fn on_job_done(&mut self, token: u64, result: JobResult) {
        match self.sessions.take(token) {
            Some(Wait::Parked(mut request)) => {
                request.job = Some(result);
                self.dispatch(request);
            }
            Some(Wait::Identify(number, name, freshness)) => {
                self.on_verified(number, &name, freshness, &result)
            }
            _ => {}
        }
    }

    /// An output of the metadata plane that concerns a client.
    pub(in crate::core) fn on_metadata(&mut self, output: Metadata) {
        let token = match output {
            Metadata::Session(SessionChange::Registered {
                client, session, ..
            }) => {
                return self.unbind_before(client, session);
            }
            Metadata::Session(SessionChange::Ended { client }) => {
                return self.unbind_before(client, u64::MAX);
            }
            Metadata::Reply { token, .. }
            | Metadata::Evicted { token, .. }
            | Metadata::Dropped { token }
            | Metadata::Registered { token, .. }
            | Metadata::LoggedOut { token, .. } => token,
            _ => return,
        };
        match (self.sessions.take(token), output) {
            (
                Some(Wait::Metadata(origin, sequel, span)),
                Metadata::Reply {
                    message, outcome, ..
                },
            ) => {
                crate::core::traces::note_outcome(&span, &outcome);
                self.on_written(&origin, sequel, message, outcome);
            }
            (Some(Wait::Metadata(origin, ..)), Metadata::Evicted { reason, .. }) => {
                let bound = self.sessions.unbind(origin.connection);
                if let Some(ended) = bound.filter(|it| user_of(self.metadata, it.user).is_err()) {
                    self.end_session(ended.client, ended.epoch);
                }
                self.evict_client(&origin, reason);
            }
            (Some(Wait::Metadata(origin, ..)), _) => self.sessions.finish(&origin, None, self.out),
            (Some(Wait::Register(origin, user, client)), Metadata::Registered { outcome, .. }) => {
                self.on_registered(&origin, user, client, outcome);
            }
            (Some(Wait::HeadStart(id, client)), Metadata::Registered { outcome, .. }) => {
                self.on_head_start(id, token, client, outcome);
            }
            (Some(Wait::Eviction(number)), Metadata::LoggedOut { outcome, .. }) => {
                self.on_evicted(number, outcome);
            }
            (Some(Wait::Logout(origin, epoch)), Metadata::LoggedOut { outcome, .. }) => {
                self.on_logged_out(&origin, epoch, outcome);
            }
            _ => {}
        }
    }

    fn count_traffic(&mut self, wait: &Wait, (group, since): Forwarded, reply: &Partition) {
        let sent = match wait {
            Wait::Partition(origin, _) => origin.messages,
            _ => 0,
        };
        let (streams, micros) = (
            self.metadata.state().streams(),
            self.wall_micros.saturating_sub(since),
        );
        match (self.traffic.of_partition(streams, group), reply) {
            (Some(it), Partition::Reply { status: 0, .. }) if sent > 0 => {
                it.send.note(sent, micros)
            }
            (Some(it), Partition::PollReply { reply, .. }) if reply.status == 0 => {
                it.poll.note(reply.count, micros);
            }
            _ => {}
        }
    }

    /// An output of the shard that concerns a client.
    pub(in crate::core) fn on_shard(&mut self, output: Shard) {
        let token = match output {
            Shard::Plane(Partition::Reply { token, status, .. }) => {
                self.sessions.counts.note_status(status);
                token
            }
            Shard::Plane(
                Partition::PollReply { token, .. } | Partition::OffsetReply { token, .. },
            )
            | Shard::Unavailable(token)
            | Shard::Answer(token, _) => token,
            Shard::Watched(report) => return self.on_watched(report),
            _ => return,
        };
        let reply = match &output {
            Shard::Plane(reply) => Some(reply),
            _ => None,
        };
        self.sessions.holds.note_reply(token, reply);
        let (wait, to) = self.sessions.take_forwarded(token).unzip();
        if let (Some(wait), Some(Some(to)), Some(reply)) = (&wait, to, reply) {
            self.count_traffic(wait, to, reply);
        }
        match (wait, output) {
            (Some(Wait::Partition(origin, group)), Shard::Plane(output)) => match output {
                Partition::Reply {
                    status: BEFORE_HORIZON,
                    ..
                } => {
                    self.renew_link(origin.connection);
                    self.refuse(&origin, ErrorCode::TransientNotAccepted);
                }
                Partition::Reply { status: 0, .. } if self.admission == Admission::Sealed => {
                    self.withhold_confirmation(&origin);
                }
                Partition::Reply {
                    message, status, ..
                } => self.pass_on(&origin, message, status == 0),
                Partition::PollReply { reply, .. } => self.on_polled(&origin, group, reply),
                Partition::OffsetReply { reply, .. } => self.on_offset(&origin, &reply),
                _ => {}
            },
            (Some(Wait::Partition(origin, _)), _) => {
                self.refuse(&origin, ErrorCode::TransientNotAccepted);
            }
            (Some(Wait::Read(number)), Shard::Plane(Partition::PollReply { reply, .. })) => {
                self.on_target_polled(number, Some(reply))
            }
            (Some(Wait::Read(number)), _) => self.on_target_polled(number, None),
            (Some(Wait::Parked(mut request)), Shard::Answer(_, answer)) => {
                request.answer = Some(answer);
                self.dispatch(request);
            }
            (Some(Wait::StoredOffsets), Shard::Answer(_, Answer::Stored(offsets))) => {
                for (cursor, stored) in offsets {
                    self.sessions.holds.note_stored(cursor, stored);
                }
            }
            _ => {}
        }
    }
}
