//! Login and logout (chapter 07 section 4), and the check of credentials for the HTTP API.
//!
//! Both logins are one operation; the body's shape tells them apart, the password shape first.

use std::ops::RangeInclusive;
use std::sync::Arc;

use biplane_metadata_plane::io::{DISCONNECT_REQUEST, Input, LogoutOutcome, RegisterOutcome};
use biplane_metadata_plane::state::users::{User, UserStatus};
use biplane_wire::request::Login;
use biplane_wire::response::LoginReply;
use biplane_wire::{
    ClientId, Codec as _, ErrorCode, EvictionReason, Name, Op, Operation, ProtocolVersion, result,
};
use tracing::debug;

use super::context::{Clients, has_metadata};
use super::reply::{self, Position};
use super::session::{Account, Bound, Origin, Request, Wait};
use crate::core::io::{Credential, Identified, Job, JobResult, Output};
use crate::core::setup::SERVER_VERSION;

const USERNAME_BYTES: RangeInclusive<usize> = 3..=50;
const PASSWORD_BYTES: RangeInclusive<usize> = 3..=100;

impl Clients<'_> {
    pub(super) fn log_in(&mut self, request: Request) {
        let origin = request.origin;
        let Ok(body) = Login::decode(request.frame.body()) else {
            return self.evict_client(&origin, EvictionReason::MalformedLogin);
        };
        if !body.version.protocol.is_accepted() {
            return self.evict_client(&origin, EvictionReason::IncompatibleProtocol);
        }
        if self.metadata.is_recovering() || matches!(request.job, Some(JobResult::Failed)) {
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
            match self.verified_user(name, result) {
                Some(user_id) => return self.register(origin, user_id),
                // A body may read as both shapes: what the password refused, a token may grant.
                None => refusal = Some(EvictionReason::InvalidCredentials),
            }
        }
        let reason = match body
            .token()
            .map(|shape| self.owner_of(shape.token.as_str()))
        {
            Ok(Ok(owner)) => return self.register(origin, owner.user_id),
            Ok(Err(ErrorCode::UserInactive)) => EvictionReason::UserInactive,
            Ok(Err(_)) => refusal.unwrap_or(EvictionReason::InvalidToken),
            Err(_) => refusal.unwrap_or(EvictionReason::MalformedLogin),
        };
        self.evict_client(&origin, reason);
    }

    pub(in crate::core) fn identify(&mut self, number: u64, credential: Credential) {
        let output = match (has_metadata(self.metadata), credential) {
            (Err(code), _) => Output::Identified(number, Err(code)),
            (_, Credential::Token(token)) => Output::Identified(number, self.owner_of(&token)),
            (_, Credential::Password { username, password }) => {
                let job = self.verification(&username, &password);
                Output::Job(self.sessions.wait(Wait::Identify(number, username)), job)
            }
        };
        self.out.push(output);
    }

    pub(super) fn on_identified(&mut self, number: u64, name: &str, result: &JobResult) {
        let owner = match (self.verified_user(name, result), result) {
            (Some(user_id), _) => Ok(Identified {
                user_id,
                expires: None,
            }),
            (None, JobResult::Failed) => Err(ErrorCode::TransientNotAccepted),
            (None, _) => Err(ErrorCode::InvalidCredentials),
        };
        self.out.push(Output::Identified(number, owner));
    }

    fn active_user(&self, name: &str) -> Option<&User> {
        let user = self.metadata.state().users().by_name(name);
        user.filter(|user| user.status == UserStatus::Active)
    }

    fn verification(&self, name: &str, password: &str) -> Job {
        let is_possible =
            USERNAME_BYTES.contains(&name.len()) && PASSWORD_BYTES.contains(&password.len());
        let user = self.active_user(name).filter(|_| is_possible);
        let hash = user.map(|user| Arc::from(user.password_hash.as_str()));
        Job::VerifyPassword(password.to_owned(), hash)
    }

    /// The user of this name, if the hash that matched is still that user's.
    fn verified_user(&self, name: &str, result: &JobResult) -> Option<u32> {
        let user = self.active_user(name)?;
        matches!(result, JobResult::Verified(Some(hash)) if **hash == *user.password_hash)
            .then_some(user.id)
    }

    fn owner_of(&self, token: &str) -> Result<Identified, ErrorCode> {
        let unknown = ErrorCode::InvalidPersonalAccessToken;
        let users = self.metadata.state().users();
        let (user_id, token) = users
            .token_by_hash(blake3::hash(token.as_bytes()).to_hex().as_str())
            .filter(|(_, token)| token.expiry.is_none_or(|expiry| expiry > self.wall_micros))
            .ok_or(unknown)?;
        match users.by_id().get(&user_id).ok_or(unknown)?.status {
            UserStatus::Active => Ok(Identified {
                user_id,
                expires: token.expiry,
            }),
            UserStatus::Inactive => Err(ErrorCode::UserInactive),
        }
    }

    /// The credentials are good. A bound connection keeps its session, whichever user logged in.
    pub(super) fn register(&mut self, origin: Origin, user_id: u32) {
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
        let token = self
            .sessions
            .wait(Wait::Register(origin, self.account(user_id)));
        let client = origin.header.client();
        self.tell_metadata(Input::Register {
            token,
            client,
            user_id,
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
