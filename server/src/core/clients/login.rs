//! Login and logout (chapter 07 section 4).
//!
//! Both logins are one operation; the body's shape tells them apart, the password shape first.

use biplane_metadata_plane::Freshness;
use biplane_metadata_plane::io::{DISCONNECT_REQUEST, Input, LogoutOutcome, RegisterOutcome};
use biplane_wire::request::Login;
use biplane_wire::response::LoginReply;
use biplane_wire::{
    ClientId, Codec as _, ErrorCode, EvictionReason, Name, Op, Operation, ProtocolVersion, result,
};
use tracing::{debug, warn};

use super::context::{Clients, has_metadata};
use super::reply::{self, Position};
use super::session::{Bound, CatchingUp, Origin, Request, Wait};
use crate::core::io::{Account, JobResult, Output};
use crate::core::setup::SERVER_VERSION;

/// Whether this is the login of a client whose protocol is not served; if so, logs its SDK. The
/// patch counts: 0.11.1 has another login than 0.11.0.
pub(super) fn has_other_protocol(request: &Request) -> bool {
    if request.origin.header.operation() != Operation::Register {
        return false;
    }
    let version = Login::decode(request.frame.body()).map(|login| login.version);
    let other = (version.ok()).filter(|it| it.protocol != ProtocolVersion::CURRENT);
    if let Some(client) = other {
        warn!(
            sdk = client.sdk_name.as_str(),
            sdk_version = client.sdk_version.as_str(),
            protocol = %client.protocol,
            served = %ProtocolVersion::CURRENT,
            "refused a client of another protocol version"
        );
    }
    other.is_some()
}

impl Clients<'_> {
    pub(super) fn log_in(&mut self, request: Request) {
        let origin = request.origin;
        let Ok(body) = Login::decode(request.frame.body()) else {
            return self.evict_client(&origin, EvictionReason::MalformedLogin);
        };
        let Some(freshness) = request.freshness else {
            return self.catch_up(CatchingUp::Login(Box::new(request)));
        };
        let is_unsure = freshness != Freshness::Current || self.metadata.is_recovering();
        if is_unsure || matches!(request.job, Some(JobResult::Failed)) {
            return self.reject(
                &origin,
                Operation::Register,
                ErrorCode::TransientNotAccepted,
            );
        }
        let mut refusal = None;
        if let Ok(shape) = body.password() {
            let name = shape.username.as_str();
            let Some(result) = &request.job else {
                let job = self.verification(name, shape.password.as_str());
                return self.run_job(request, job);
            };
            match self.verified_user(name, result, freshness) {
                Some(user) => return self.register(origin, user.account),
                // A body may read as both shapes: what the password refused, a token may grant.
                None => refusal = Some(EvictionReason::InvalidCredentials),
            }
        }
        let reason = match body
            .token()
            .map(|shape| self.owner_of(shape.token.as_str(), freshness))
        {
            Ok(Ok(owner)) => return self.register(origin, owner.account),
            Ok(Err(ErrorCode::UserInactive)) => EvictionReason::UserInactive,
            Ok(Err(_)) => refusal.unwrap_or(EvictionReason::InvalidToken),
            Err(_) => refusal.unwrap_or(EvictionReason::MalformedLogin),
        };
        self.evict_client(&origin, reason);
    }

    /// The credentials are good. A bound connection keeps its session, whichever user logged in.
    pub(super) fn register(&mut self, origin: Origin, user: Account) {
        if let Err(code) = has_metadata(self.metadata) {
            return self.reject(&origin, Operation::Register, code);
        }
        if let Some(bound) = self.sessions.bound(origin.connection) {
            return self.confirm_login(&origin, bound);
        }
        // The client would wait for a Register that cannot commit here.
        if self.metadata.is_cut_off() {
            return self.reject(
                &origin,
                Operation::Register,
                ErrorCode::TransientNotAccepted,
            );
        }
        let token = self.sessions.wait(Wait::Register(origin, user));
        let client = origin.header.client();
        self.tell_metadata(Input::Register {
            token,
            client,
            user_id: user.id,
        });
    }

    pub(super) fn on_registered(
        &mut self,
        origin: &Origin,
        user: Account,
        outcome: RegisterOutcome,
    ) {
        let client = origin.header.client();
        match outcome {
            RegisterOutcome::Registered { session: epoch, .. } => {
                if self.sessions.get(origin.connection).is_none() {
                    return self.end_session(client, epoch);
                }
                let bound = Bound {
                    user,
                    client,
                    epoch,
                };
                self.sessions.bind(origin.connection, bound);
                self.confirm_login(origin, bound);
            }
            RegisterOutcome::Transient(code) => self.reject(origin, Operation::Register, code),
            RegisterOutcome::OwnedByAnotherUser => {
                self.evict_client(origin, EvictionReason::SessionError);
            }
        }
    }

    fn confirm_login(&mut self, origin: &Origin, bound: Bound) {
        debug!(
            connection = origin.connection,
            user = bound.user.id,
            "logged in"
        );
        self.out.push(Output::LoggedIn(origin.connection));
        let body = LoginReply {
            user_id: bound.user.id,
            session: bound.epoch,
            protocol_version: ProtocolVersion::CURRENT.0,
            server_version: Name::new(SERVER_VERSION).expect("the version is a name"),
        };
        let body = result::success(&body.encode());
        let position = Position {
            op: bound.epoch,
            commit: self.metadata.commit_min().max(Op(bound.epoch)),
        };
        self.reply(
            origin,
            reply::success(&origin.header, bound.client, position, &body),
        );
    }

    pub(super) fn log_out(&mut self, origin: Origin, bound: Bound) {
        let token = self.sessions.wait(Wait::Logout(origin, bound.epoch));
        self.tell_metadata(Input::Logout {
            token,
            client: bound.client,
            session: bound.epoch,
            request: origin.header.request().0,
        });
    }

    pub(super) fn on_logged_out(&mut self, origin: &Origin, epoch: u64, outcome: LogoutOutcome) {
        let (header, mut position) = (&origin.header, self.position(origin));
        let frame = match outcome {
            LogoutOutcome::LoggedOut { commit } => {
                self.sessions.unbind(origin.connection);
                (position.op, position.commit) = (epoch, commit.max(position.commit));
                reply::success(header, header.client(), position, &[])
            }
            LogoutOutcome::Transient(code) => {
                reply::status(header, header.client(), position, code.as_u32())
            }
        };
        self.reply(origin, frame);
    }

    /// Logs out a session whose client cannot do so. The metadata plane retries it.
    pub(super) fn end_session(&mut self, client: ClientId, epoch: u64) {
        self.tell_metadata(Input::Logout {
            token: 0,
            client,
            session: epoch,
            request: DISCONNECT_REQUEST,
        });
    }

    /// The committed log has ended the sessions of `client` before `epoch`.
    pub(super) fn unbind_before(&mut self, client: ClientId, epoch: u64) {
        if let Some(connection) = self.sessions.bound_on(client)
            && self
                .sessions
                .bound(connection)
                .is_some_and(|bound| bound.epoch < epoch)
        {
            self.sessions.unbind(connection);
        }
    }
}
