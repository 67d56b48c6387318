//! Finds the handler of a request (chapter 07 section 3.2), and the request of a plane's reply.

use biplane_metadata_plane::io::{Output as Metadata, SessionChange};
use biplane_partition_plane::Output as Partition;
use biplane_vsr::mutated;
use biplane_wire::{
    ClientCode, Command, ErrorCode, EvictionReason, Op, Operation, RequestHeader, body_seal,
};

use super::context::{Clients, has_metadata};
use super::identity::user_of;
use super::login::has_other_protocol;
use super::reply::{self, Position};
use super::session::{Bound, CatchingUp, Origin, Request, Wait, transport_id};
use crate::core::io::{ClientFrame, ClientInput, ConnectionId, JobResult};
use crate::core::shard::{Answer, Output as Shard};
use crate::core::spans;

/// Ticks between two checks of the deadlines of held requests.
const HELD_TICKS: u64 = 5;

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
                    self.refuse(&origin, ErrorCode::TransientNotAccepted);
                }
            }
            ClientInput::ReadAs(user, frame) => {
                let client = transport_id(id);
                if let Some(session) = self.sessions.get_mut(id) {
                    session.is_single_use = true;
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
                };
                self.register(origin, user);
            }
            ClientInput::Resume => self.sessions.resume(id),
            ClientInput::Closed => {
                if let Some(bound) = self.sessions.close(id) {
                    self.end_session(bound.client, bound.epoch);
                }
            }
        }
    }

    pub(in crate::core) fn on_tick(&mut self) {
        if self.tick.is_multiple_of(HELD_TICKS) {
            self.sessions.retry_held();
        }
        self.tend_consumer_groups();
    }

    /// Dispatches one request; false when none is due.
    pub(in crate::core) fn serve_next(&mut self) -> bool {
        match self.next_caught_up() {
            Some((CatchingUp::Login(mut request), freshness)) => {
                request.freshness = Some(freshness);
                self.dispatch(*request);
            }
            Some((CatchingUp::Identify(number, credential), freshness)) => {
                self.check_credential(number, credential, freshness);
            }
            None => match self.sessions.next_request(self.metadata.commit_min()) {
                Some(request) => self.dispatch(request),
                None => return false,
            },
        }
        true
    }

    fn dispatch(&mut self, request: Request) {
        let origin = request.origin;
        let _span = spans::request(origin.connection, &origin.header).entered();
        let Some(session) = self.sessions.get(origin.connection) else {
            return;
        };
        let mut bound = session.bound;
        // Before the checksum, which is no hash in other versions.
        if has_other_protocol(&request) {
            return self.evict_client(&origin, EvictionReason::IncompatibleProtocol);
        }
        let checksum = origin.header.request_checksum();
        if !checksum.is_zero() && checksum != body_seal(request.frame.body()) {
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
        match (origin.header.operation(), bound) {
            (Operation::NonReplicated, bound) => self.dispatch_command(request, bound),
            (Operation::Register, _) => self.log_in(request),
            (Operation::Logout, None) => self.succeed(&origin, &[]),
            (Operation::Logout, Some(bound)) => self.log_out(origin, bound),
            (_, None) => self.evict(&origin, EvictionReason::NoSession),
            (_, Some(_)) if self.metadata.is_recovering() => {
                self.refuse(&origin, ErrorCode::TransientNotAccepted);
            }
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
            return self.succeed(&origin, &[]);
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
        let Some(code) = code else {
            return self.refuse(&origin, ErrorCode::InvalidCommand);
        };
        // The roster comes from the configuration, and leads clients to the other nodes.
        if code != ClientCode::GetClusterMetadata
            && let Err(code) = has_metadata(self.metadata)
        {
            return self.refuse(&origin, code);
        }
        let served = match code {
            ClientCode::PollMessages | ClientCode::PollMessagesOnPrimary if self.is_outvoted => {
                Err(ErrorCode::TransientNotAccepted)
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
                Some(Wait::Metadata(origin, secret, span)),
                Metadata::Reply {
                    message, outcome, ..
                },
            ) => {
                crate::core::traces::note_outcome(&span, &outcome);
                self.on_written(&origin, secret, message, outcome);
            }
            (Some(Wait::Metadata(origin, ..)), Metadata::Evicted { reason, .. }) => {
                let bound = self.sessions.unbind(origin.connection);
                if let Some(ended) = bound.filter(|it| user_of(self.metadata, it.user).is_err()) {
                    self.end_session(ended.client, ended.epoch);
                }
                self.evict_client(&origin, reason);
            }
            (Some(Wait::Metadata(origin, ..)), _) => self.sessions.finish(&origin, None, self.out),
            (Some(Wait::Register(origin, user)), Metadata::Registered { outcome, .. }) => {
                self.on_registered(&origin, user, outcome);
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
            _ => return,
        };
        match (self.sessions.take(token), output) {
            (Some(Wait::Partition(origin, group)), Shard::Plane(output)) => match output {
                Partition::Reply { message, .. } => {
                    self.reply(&origin, ClientFrame::Message(message));
                }
                Partition::PollReply { reply, .. } => self.on_polled(&origin, group, reply),
                Partition::OffsetReply { reply, .. } => self.on_offset(&origin, &reply),
                _ => {}
            },
            (Some(Wait::Partition(origin, _)), _) => {
                self.refuse(&origin, ErrorCode::TransientNotAccepted);
            }
            (Some(Wait::Parked(mut request)), Shard::Answer(_, answer)) => {
                request.answer = Some(answer);
                self.dispatch(request);
            }
            (Some(Wait::Revocations(keys)), Shard::Answer(_, Answer::InFlight(in_flight))) => {
                self.complete_revocations(keys, &in_flight);
            }
            _ => {}
        }
    }
}
