//! Login and logout (chapter 07 section 4).
//!
//! Both logins are one operation; the body's shape tells them apart, the password shape first.

use biplane_metadata_plane::Freshness;
use biplane_metadata_plane::io::{DISCONNECT_REQUEST, Input, LogoutOutcome, RegisterOutcome};
use biplane_wire::request::{ClientVersion, Login};
use biplane_wire::response::LoginReply;
use biplane_wire::v12::{self, Secret};
use biplane_wire::{
    ClientId, Codec as _, ErrorCode, EvictionReason, Name, Op, Operation, ProtocolVersion, result,
};
use tracing::{debug, warn};

use super::attempts::Attempts;
use super::context::{Clients, Gate, has_metadata};
use super::head_starts::HeadStart;
use super::links;
use super::reply::{self, Position};
use super::session::{Bound, CatchingUp, Origin, Request, Wait};
use crate::core::io::{Account, ConnectionId, Job, JobResult, Output};
use crate::core::setup::SERVER_VERSION;

/// The oldest version that is told to use 0.12.2, and not 0.11.0.
const FIRST_V12: ProtocolVersion = ProtocolVersion(12 << 10);

/// What the metadata here says of the credentials of a login.
enum Verdict {
    Unverified(Job),
    Granted(Account),
    Refused(EvictionReason),
}

/// The id of the session that a login asks for, unless its protocol forbids it.
fn session_id(origin: &Origin, user: Account, secret: Option<Secret<'_>>) -> Option<ClientId> {
    let client = origin.header.client();
    match secret {
        Some(secret) => Some(links::key(client, secret, user)),
        None => (!v12::is_key(client)).then_some(client),
    }
}

impl Clients<'_> {
    /// Passes the version of a login or bind that is served; else ends the request. The patch
    /// counts: 0.11.1 has another login than 0.11.0.
    pub(super) fn check_version(&mut self, origin: &Origin, client: ClientVersion<'_>) -> bool {
        let is_login = origin.header.operation() == Operation::Register;
        let is_new = client.protocol >= FIRST_V12;
        let (mut older_peer, old) = (None, ProtocolVersion::CURRENT);
        let served = match (self.sessions.bound(origin.connection), self.gate) {
            // A session fixes the protocol of its connection.
            (Some(bound), _) if !v12::is_key(bound.client) => old,
            (_, Gate::ClosedBy(peer)) if is_new && is_login => {
                older_peer = Some(peer.0);
                old
            }
            (None, _) if !is_new && is_login => old,
            _ => v12::VERSION,
        };
        if client.protocol == served && (is_login || is_new) {
            return true;
        }
        warn!(
            sdk = client.sdk_name.as_str(),
            sdk_version = client.sdk_version.as_str(),
            protocol = %client.protocol,
            %served,
            older_peer,
            "refused a client of another protocol version"
        );
        let (identity, view) = (&self.policy.identity, self.metadata.view());
        let (client, reason) = (origin.header.client(), EvictionReason::IncompatibleProtocol);
        self.reply(
            origin,
            reply::eviction(identity, view, client, reason, Some(served)),
        );
        false
    }

    pub(super) fn log_in(&mut self, request: Request) {
        let origin = request.origin;
        let decoded =
            Login::decode(request.frame.body()).and_then(|it| match it.version.protocol {
                v12::VERSION => v12::split_login(it).map(|(secret, login)| (Some(secret), login)),
                _ => Ok((None, it)),
            });
        let Ok((secret, body)) = decoded else {
            return self.evict_client(&origin, EvictionReason::MalformedLogin);
        };
        let is_stuck = self.metadata.is_recovering()
            || secret.is_some() && self.gate == Gate::Undecided
            || matches!(request.job, Some(JobResult::Failed));
        let Some(freshness) = request.freshness else {
            let is_early = !is_stuck && self.has_all_changes();
            let register = match is_early.then(|| self.judge(&body, request.job.as_ref())) {
                Some(Verdict::Unverified(job)) => return self.run_job(request, job),
                Some(Verdict::Granted(user)) => self.begin_head_start(&origin, user, secret),
                Some(Verdict::Refused(_)) | None => None,
            };
            // The read index goes first, or it would wait for the disk that the Register needs.
            self.catch_up(CatchingUp::Login(Box::new(request)));
            if let Some(register) = register {
                self.tell_metadata(register);
            }
            return;
        };
        if is_stuck || freshness != Freshness::Current {
            return self.reject(
                &origin,
                Operation::Register,
                ErrorCode::TransientNotAccepted,
            );
        }
        match self.judge(&body, request.job.as_ref()) {
            Verdict::Unverified(job) => self.run_job(request, job),
            Verdict::Granted(user) => self.register(origin, user, secret),
            Verdict::Refused(reason) => self.evict_client(&origin, reason),
        }
    }

    fn judge(&self, login: &Login<'_>, job: Option<&JobResult>) -> Verdict {
        let mut refusal = None;
        if let Ok(shape) = login.password() {
            let name = shape.username.as_str();
            let Some(result) = job else {
                return Verdict::Unverified(self.verification(name, shape.password.as_str()));
            };
            match self.verified_user(name, result, Freshness::Current) {
                Some(user) => return Verdict::Granted(user.account),
                // A body may read as both shapes: what the password refused, a token may grant.
                None => refusal = Some(EvictionReason::InvalidCredentials),
            }
        }
        let owner = login
            .token()
            .map(|shape| self.owner_of(shape.token.as_str(), Freshness::Current));
        Verdict::Refused(match owner {
            Ok(Ok(owner)) => return Verdict::Granted(owner.account),
            Ok(Err(ErrorCode::UserInactive)) => EvictionReason::UserInactive,
            Ok(Err(_)) => refusal.unwrap_or(EvictionReason::InvalidToken),
            Err(_) => refusal.unwrap_or(EvictionReason::MalformedLogin),
        })
    }

    /// The Register to submit, if the login needs one.
    fn begin_head_start(
        &mut self,
        origin: &Origin,
        user: Account,
        secret: Option<Secret<'_>>,
    ) -> Option<Input> {
        let connection = origin.connection;
        let is_new = secret.is_some() || self.sessions.bound(connection).is_none();
        let client = session_id(origin, user, secret).filter(|_| is_new)?;
        let token = self.sessions.wait(Wait::HeadStart(connection, client));
        let start = HeadStart {
            token,
            client,
            user,
            outcome: None,
        };
        self.sessions.head_starts.begin(connection, start);
        Some(Input::Register {
            token,
            client,
            user_id: user.id,
        })
    }

    pub(super) fn on_head_start(
        &mut self,
        connection: ConnectionId,
        token: u64,
        client: ClientId,
        outcome: RegisterOutcome,
    ) {
        if !self.sessions.head_starts.keep(connection, token, outcome) {
            self.end_unused(client, outcome);
        }
    }

    /// The login of `connection` has been judged.
    pub(super) fn end_head_start(&mut self, connection: ConnectionId) {
        if let Some(start) = self.sessions.head_starts.take(connection)
            && let Some(outcome) = start.outcome
        {
            self.end_unused(start.client, outcome);
        }
    }

    /// No login takes this session. One of protocol 0.12 may have other connections, and lapses.
    fn end_unused(&mut self, client: ClientId, outcome: RegisterOutcome) {
        if let RegisterOutcome::Registered { session, .. } = outcome
            && !v12::is_key(client)
        {
            self.end_session(client, session);
        }
    }

    /// The credentials are good. A bound 0.11 connection keeps its session, whoever logged in.
    pub(super) fn register(&mut self, origin: Origin, user: Account, secret: Option<Secret<'_>>) {
        let Some(client) = session_id(&origin, user, secret) else {
            return self.evict_client(&origin, EvictionReason::SessionError);
        };
        if let Err(code) = has_metadata(self.metadata) {
            return self.reject(&origin, Operation::Register, code);
        }
        if let Some(bound) = self
            .sessions
            .bound(origin.connection)
            .filter(|_| secret.is_none())
        {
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
        let wait = Wait::Register(origin, user, client);
        let epoch = self.metadata.session(client).map(|session| session.epoch);
        let start = self
            .sessions
            .head_starts
            .claim(origin.connection, client, user);
        match start.map(|start| (start.token, start.outcome)) {
            Some((token, None)) => return self.sessions.redirect(token, wait),
            Some((_, Some(outcome @ RegisterOutcome::Registered { session, .. })))
                if epoch == Some(session) =>
            {
                return self.on_registered(&origin, user, client, outcome);
            }
            _ => {}
        }
        let token = self.sessions.wait(wait);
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
        client: ClientId,
        outcome: RegisterOutcome,
    ) {
        match outcome {
            RegisterOutcome::Registered {
                session: epoch,
                watermark,
            } => {
                let bound = Bound {
                    user,
                    client,
                    epoch,
                };
                match (
                    self.sessions.get_mut(origin.connection),
                    v12::is_key(client),
                ) {
                    (None, true) => return,
                    (None, false) => return self.end_session(client, epoch),
                    (Some(_), true) => self.link(origin, bound),
                    (Some(session), false) => {
                        session.attempts = Attempts::new(watermark);
                        self.sessions.bind(origin.connection, bound);
                    }
                }
                self.confirm_login(origin, bound);
            }
            RegisterOutcome::Transient(code) => self.reject(origin, Operation::Register, code),
            RegisterOutcome::OwnedByAnotherUser => {
                self.evict_client(origin, EvictionReason::SessionError);
            }
        }
    }

    pub(super) fn confirm_login(&mut self, origin: &Origin, bound: Bound) {
        debug!(
            connection = origin.connection,
            user = bound.user.id,
            "logged in"
        );
        self.out.push(Output::LoggedIn(origin.connection));
        let (version, client) = match v12::is_key(bound.client) {
            true => (v12::VERSION, origin.header.client()),
            false => (ProtocolVersion::CURRENT, bound.client),
        };
        let body = LoginReply {
            user_id: bound.user.id,
            session: bound.epoch,
            protocol_version: version.0,
            server_version: Name::new(SERVER_VERSION).expect("the version is a name"),
        };
        let body = match origin.header.operation() {
            Operation::Register => result::success(&body.encode()),
            _ => body.encode(),
        };
        let position = Position {
            op: bound.epoch,
            commit: self.metadata.commit_min().max(Op(bound.epoch)),
        };
        self.reply(
            origin,
            reply::success(&origin.header, client, position, &body),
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
                self.unlink(origin.connection);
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
