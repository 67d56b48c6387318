//! Handles login, logout and the binding of a further connection to a session (spec chapter 07
//! section 4). A login waits for a read index, has its credentials checked, and then commits a
//! `Register` to the metadata group.
//!
//! Logins by password and by access token are the same operation. The layout of the body tells them
//! apart, and the password layout is tried first. A 0.12 login also has a `Secret`, which the
//! client presents again to bind further connections, called links, to its session. The node
//! derives the session key from it.

use std::collections::{BTreeMap, VecDeque};

use biplane_metadata_plane::io::{Input, LogoutOutcome, RegisterOutcome};
use biplane_metadata_plane::{FRESHNESS_TICKS, Freshness, MetadataPlane};
use biplane_wire::request::{ClientVersion, Login};
use biplane_wire::response::LoginReply;
use biplane_wire::v12::{self, BindSession, Secret};
use biplane_wire::{
    ClientId, Codec as _, ErrorCode, EvictionReason, Name, Op, Operation, ProtocolVersion, result,
};
use tracing::{debug, warn};

use super::attempts::Attempts;
use super::credentials::{Verifier, has_all_changes, has_lost_access, user_of};
use super::pending::{Pending, Wait};
use super::reply::{self, ReplyPosition};
use super::session::{Bound, Request, RequestInfo};
use super::step::{FeatureGate, Served, Step, Work, require_metadata};
use super::waiting_reads::WaitingReads;
use super::{audit_events, session_links};
use crate::agreement::Feature;
use crate::audit;
use crate::audit::logins::PresentedCredential;
use crate::invariants::{Leak, first_leak};
use crate::io::{Account, ConnectionId, Credential, Identified, Job, JobResult, Output};
use crate::setup::SERVER_VERSION;

/// Protocol version 0.12.0. A refused client of this version or a later one is told to use 0.12.2,
/// and an older one to use 0.11.0.
const FIRST_V12: ProtocolVersion = ProtocolVersion(12 << 10);
const TRY_AGAIN: ErrorCode = ErrorCode::TransientNotAccepted;

/// The result of checking a login's credentials against this node's metadata.
enum CredentialCheck {
    /// This job must first verify the password.
    Unverified(Job),
    Granted(Identified),
    Refused(EvictionReason),
}

/// Returns the id of the session that a login asks for. Returns `None` if a 0.11 client has chosen
/// an id from the range of 0.12 session keys.
fn session_id(info: &RequestInfo, user: Account, secret: Option<Secret<'_>>) -> Option<ClientId> {
    let client = info.header.client();
    match secret {
        Some(secret) => Some(session_links::session_key(client, secret, user)),
        None => (!v12::is_key(client)).then_some(client),
    }
}

/// A login, bind or credential check that waits until the metadata is known to be current.
/// `Identify` is the driver's query, with its number, for the owner of a credential.
pub(super) enum ReadIndexWait {
    Login(Box<Request>),
    Identify(u64, Credential),
}

/// A `Register` that the metadata primary submits while the login still waits for a read index, so
/// that both share one round trip. If the login then fails, the node ends the new session. The
/// assertions call it a head start.
struct EarlyRegister {
    token: u64,
    client: ClientId,
    user: Account,
    outcome: Option<RegisterOutcome>,
}

/// The logins and credential checks in progress.
#[derive(Default)]
pub(super) struct Logins {
    /// Each wait with its read index round and its deadline, oldest first.
    read_index_waits: VecDeque<(u64, u64, ReadIndexWait)>,
    /// A connection has one login at a time.
    early_registers: BTreeMap<ConnectionId, EarlyRegister>,
}

impl Logins {
    pub(super) fn is_idle(&self) -> bool {
        self.read_index_waits.is_empty()
    }

    /// Advances a login by one stage. It is called again after the read index and after the
    /// password job, with their results attached to the request.
    pub(super) fn log_in(
        &mut self,
        step: &mut Step<'_>,
        reads: &mut WaitingReads,
        request: Request,
    ) {
        let info = request.info;
        let decoded =
            Login::decode(request.frame.body()).and_then(|it| match it.version.protocol {
                v12::VERSION => v12::split_login(it).map(|(secret, login)| (Some(secret), login)),
                _ => Ok((None, it)),
            });
        let Ok((secret, body)) = decoded else {
            audit_events::login_refused(step, &info, &PresentedCredential::Malformed, "");
            return session_links::evict_client(step, reads, &info, EvictionReason::MalformedLogin);
        };
        let must_retry = step.metadata.is_recovering()
            || secret.is_some()
                && step.agreement.feature_gate(Feature::ClientProtocol12) == FeatureGate::Undecided
            || matches!(request.job_result, Some(JobResult::Failed));
        let Some(freshness) = request.freshness else {
            // Only a caught-up primary (`has_all_changes`) checks the credentials before the read
            // index has ended.
            let is_early = !must_retry && has_all_changes(step.metadata);
            let register = match is_early
                .then(|| check_credentials(step.metadata, &body, request.job_result.as_ref()))
            {
                Some(CredentialCheck::Unverified(job)) => return step.run_job(request, job),
                Some(CredentialCheck::Granted(user)) => {
                    record_token(step, &info, user, secret);
                    self.begin_early_register(step, &info, user.account, secret)
                }
                Some(CredentialCheck::Refused(_)) | None => None,
            };
            // The read index is queued first, or it would wait for the disk write of the
            // `Register`.
            self.await_read_index(step, ReadIndexWait::Login(Box::new(request)));
            if let Some(register) = register {
                step.work.push_back(register);
            }
            return;
        };
        if must_retry || freshness != Freshness::Current {
            return step.reject(&info, Operation::Register, TRY_AGAIN);
        }
        match check_credentials(step.metadata, &body, request.job_result.as_ref()) {
            CredentialCheck::Unverified(job) => step.run_job(request, job),
            CredentialCheck::Granted(user) => {
                record_token(step, &info, user, secret);
                self.register(step, reads, info, user.account, secret);
            }
            CredentialCheck::Refused(reason) => {
                audit_events::login_refused(step, &info, &presented_credential(&body, reason), "");
                session_links::evict_client(step, reads, &info, reason);
            }
        }
    }

    /// Returns the `Register` to submit early, if the login needs a new session.
    fn begin_early_register(
        &mut self,
        step: &mut Step<'_>,
        info: &RequestInfo,
        user: Account,
        secret: Option<Secret<'_>>,
    ) -> Option<Work> {
        let connection = info.connection;
        let is_new = secret.is_some() || step.sessions.bound(connection).is_none();
        let client = session_id(info, user, secret).filter(|_| is_new)?;
        let token = step.pending.add(Wait::EarlyRegister(connection, client));
        let early = EarlyRegister {
            token,
            client,
            user,
            outcome: None,
        };
        self.early_registers.insert(connection, early);
        Some(register_work(step, token, client, user))
    }

    pub(super) fn on_early_register(
        &mut self,
        step: &mut Step<'_>,
        connection: ConnectionId,
        token: u64,
        client: ClientId,
        outcome: RegisterOutcome,
    ) {
        match self.early_registers.get_mut(&connection) {
            Some(early) if early.token == token => early.outcome = Some(outcome),
            _ => end_unused(step, client, outcome),
        }
    }

    /// Ends the session that was registered early, if the login of `connection` has been decided
    /// and has not used it.
    pub(super) fn end_early_register(&mut self, step: &mut Step<'_>, connection: ConnectionId) {
        if let Some(early) = self.early_registers.remove(&connection)
            && let Some(outcome) = early.outcome
        {
            end_unused(step, early.client, outcome);
        }
    }

    /// Registers a session for valid credentials. A 0.11 connection that already has a session
    /// keeps it, even if another user logs in.
    pub(super) fn register(
        &mut self,
        step: &mut Step<'_>,
        reads: &mut WaitingReads,
        info: RequestInfo,
        user: Account,
        secret: Option<Secret<'_>>,
    ) {
        let Some(client) = session_id(&info, user, secret) else {
            return session_links::evict_client(step, reads, &info, EvictionReason::SessionError);
        };
        if let Err(code) = require_metadata(step.metadata) {
            return step.reject(&info, Operation::Register, code);
        }
        if let (Some(bound), None) = (step.sessions.bound(info.connection), secret) {
            return confirm_login(step, &info, bound);
        }
        // The client would wait for a Register that cannot commit here.
        if step.metadata.is_cut_off() {
            return step.reject(&info, Operation::Register, TRY_AGAIN);
        }
        let wait = Wait::Register(info, user, client);
        let epoch = step.metadata.session(client).map(|session| session.epoch);
        // Use the early `Register` if it is for the same client and user, and is either unanswered
        // or has created the session that still exists.
        let early = self.early_registers.get(&info.connection);
        let fits = early.is_some_and(|early| early.client == client && early.user == user);
        let early = fits.then(|| self.early_registers.remove(&info.connection));
        match early.flatten().map(|early| (early.token, early.outcome)) {
            Some((token, None)) => return step.pending.redirect(token, wait),
            Some((_, Some(outcome @ RegisterOutcome::Registered { session, .. })))
                if epoch == Some(session) =>
            {
                return on_registered(step, reads, &info, user, client, outcome);
            }
            _ => {}
        }
        let token = step.pending.add(wait);
        let register = register_work(step, token, client, user);
        step.work.push_back(register);
    }

    /// Starts a read index round. `wait` resumes once the metadata is current, or at a timeout.
    pub(super) fn await_read_index(&mut self, step: &mut Step<'_>, wait: ReadIndexWait) {
        let round = step.metadata.next_round();
        let deadline = step.tick + FRESHNESS_TICKS;
        self.read_index_waits.push_back((round, deadline, wait));
        step.work.push_back(Work::ReadIndex);
    }

    /// Removes and returns the oldest wait, if it has ended.
    pub(super) fn next_ended_wait(
        &mut self,
        step: &Step<'_>,
    ) -> Option<(ReadIndexWait, Freshness)> {
        let (round, deadline, _) = self.read_index_waits.front()?;
        let is_late = step.tick >= *deadline;
        let known = step.metadata.freshness(*round);
        // If no quorum has answered in time, the freshness is estimated locally.
        let freshness = known.or_else(|| is_late.then(|| step.metadata.doubt()))?;
        Some((self.read_index_waits.pop_front()?.2, freshness))
    }

    /// Returns the requests that are kept here.
    pub(super) fn kept_requests(&self) -> impl Iterator<Item = &RequestInfo> {
        self.read_index_waits
            .iter()
            .filter_map(|(.., wait)| match wait {
                ReadIndexWait::Login(request) => Some(&request.info),
                ReadIndexWait::Identify(..) => None,
            })
    }

    pub(super) fn check_invariants(&self, pending: &Pending, now: u64) {
        for (_, deadline, _) in &self.read_index_waits {
            assert!(
                (now + 1..=now + FRESHNESS_TICKS).contains(deadline),
                "a login waits no longer than its limit"
            );
        }
        for (id, early) in &self.early_registers {
            assert!(
                self.kept_requests().any(|login| login.connection == *id),
                "a head start ends with its login's wait"
            );
            assert_eq!(
                early.outcome.is_none(),
                pending.contains(early.token),
                "a head start has a token until its outcome"
            );
        }
    }

    /// Names what is still kept for clients, which is a leak once all clients are gone.
    pub(super) fn find_leak(&self) -> Leak {
        first_leak([("a login", self.read_index_waits.len())])
    }
}

/// Returns the submission of a login's `Register`. A 0.12 session outlives this node, so the
/// metadata records its credential if all nodes can do that.
fn register_work(step: &Step<'_>, token: u64, client: ClientId, user: Account) -> Work {
    let logins = &step.sessions.v12_logins;
    if logins.contains(client) && step.agreement.has_feature(Feature::RecordedLogins) {
        return Work::RecordedRegister(token, client, user.id, logins.token_of(client));
    }
    Work::Metadata(Input::Register {
        token,
        client,
        user_id: user.id,
    })
}

/// Handles `BindSession`. If the node is unsure, it replies `TransientNotAccepted`, because the
/// client gives up its session after `Unauthenticated` or `TransientNotCommitted`.
pub(super) fn bind_session(
    step: &mut Step<'_>,
    reads: &mut WaitingReads,
    logins: &mut Logins,
    request: Request,
) -> Served {
    let wanted = BindSession::decode(request.frame.body())?;
    let Some(freshness) = request.freshness else {
        logins.await_read_index(step, ReadIndexWait::Login(Box::new(request)));
        return Ok(());
    };
    if freshness != Freshness::Current || step.metadata.is_recovering() {
        return Err(ErrorCode::TransientNotAccepted.into());
    }
    let bound = session_links::find_session(step, &wanted).ok_or(ErrorCode::Unauthenticated)?;
    user_of(step.metadata, bound.user)?;
    if has_lost_access(step.metadata, bound) {
        return Err(ErrorCode::Unauthenticated.into());
    }
    session_links::link(step, reads, &request.info, bound);
    confirm_login(step, &request.info, bound);
    Ok(())
}

/// Returns whether the protocol version of a login or bind is served, and evicts the client if it
/// is not. The patch number counts, because the login of 0.11.1 differs from that of 0.11.0.
pub(super) fn check_version(
    step: &mut Step<'_>,
    reads: &mut WaitingReads,
    info: &RequestInfo,
    client: ClientVersion<'_>,
) -> bool {
    let is_login = info.header.operation() == Operation::Register;
    let is_new = client.protocol >= FIRST_V12;
    let mut older_peer = None;
    let old = ProtocolVersion::CURRENT;
    let gate = step.agreement.feature_gate(Feature::ClientProtocol12);
    let served = match (step.sessions.bound(info.connection), gate) {
        // A session fixes the protocol of its connection.
        (Some(bound), _) if !v12::is_key(bound.client) => old,
        // The gate is closed by a peer whose release does not support protocol 0.12.
        (_, FeatureGate::ClosedBy(peer)) if is_new && is_login => {
            older_peer = Some(peer.0);
            old
        }
        (None, _) if !is_new && is_login => old,
        _ => v12::VERSION,
    };
    if client.protocol == served && (is_login || is_new) {
        return true;
    }
    let object = format!("protocol {}", client.protocol);
    if audit_events::login_refused(step, info, &PresentedCredential::Malformed, &object) {
        warn!(
            sdk = client.sdk_name.as_str(),
            sdk_version = client.sdk_version.as_str(),
            protocol = %client.protocol,
            %served,
            older_peer,
            "refused a client of another protocol version"
        );
    }
    let reason = EvictionReason::IncompatibleProtocol;
    let frame = reply::eviction(
        step.metadata,
        step.policy,
        info.header.client(),
        reason,
        Some(served),
    );
    session_links::send_eviction(step, reads, info, frame);
    false
}

fn check_credentials(
    metadata: &MetadataPlane,
    login: &Login<'_>,
    job: Option<&JobResult>,
) -> CredentialCheck {
    let verifier = Verifier::new(metadata, Freshness::Current);
    let mut refusal = None;
    if let Ok(layout) = login.password() {
        let name = layout.username.as_str();
        let Some(result) = job else {
            return CredentialCheck::Unverified(
                verifier.verification_job(name, layout.password.as_str()),
            );
        };
        match verifier.verified_user(name, result) {
            Some(user) => return CredentialCheck::Granted(user),
            // A body may decode in both layouts, so it may still be a valid token login.
            None => refusal = Some(EvictionReason::InvalidCredentials),
        }
    }
    let owner = login
        .token()
        .map(|layout| verifier.owner_of(layout.token.as_str()));
    CredentialCheck::Refused(match owner {
        Ok(Ok(owner)) => return CredentialCheck::Granted(owner),
        Ok(Err(ErrorCode::UserInactive)) => EvictionReason::UserInactive,
        Ok(Err(_)) => refusal.unwrap_or(EvictionReason::InvalidToken),
        Err(_) => refusal.unwrap_or(EvictionReason::MalformedLogin),
    })
}

/// Returns the credential of a refused login, from which the audit log works out the exact reason.
fn presented_credential(login: &Login<'_>, reason: EvictionReason) -> PresentedCredential {
    match (login.password(), login.token()) {
        (Ok(layout), _) if reason == EvictionReason::InvalidCredentials => {
            PresentedCredential::Password(layout.username.to_string())
        }
        (_, Ok(layout)) => PresentedCredential::token(layout.token.as_str()),
        _ => PresentedCredential::Malformed,
    }
}

/// Remembers which access token a session depends on, so that deleting the token ends it.
fn record_token(
    step: &mut Step<'_>,
    info: &RequestInfo,
    user: Identified,
    secret: Option<Secret<'_>>,
) {
    if let Some(secret) = secret {
        let key = session_links::session_key(info.header.client(), secret, user.account);
        step.sessions.v12_logins.begin(key, user.token, step.tick);
    } else if let Some(session) = step.sessions.get_mut(info.connection)
        && session.bound.is_none_or(|bound| bound.user == user.account)
    {
        // Another user's login leaves the session as it is, and must not clear its token.
        session.token = user.token;
    }
}

/// Ends a session that no login uses. A 0.12 session may have other connections, so it is left to
/// expire.
fn end_unused(step: &mut Step<'_>, client: ClientId, outcome: RegisterOutcome) {
    if let RegisterOutcome::Registered { session, .. } = outcome
        && !v12::is_key(client)
    {
        step.end_session(client, session);
    }
}

pub(super) fn on_registered(
    step: &mut Step<'_>,
    reads: &mut WaitingReads,
    info: &RequestInfo,
    user: Account,
    client: ClientId,
    outcome: RegisterOutcome,
) {
    match outcome {
        RegisterOutcome::Registered { session, watermark } => {
            let bound = Bound::new(user, client, session);
            step.sessions.v12_logins.confirm(client, session);
            let connection = step.sessions.get_mut(info.connection);
            match (connection, v12::is_key(client)) {
                (None, true) => return,
                (None, false) => return step.end_session(client, bound.epoch),
                (Some(_), true) => {
                    session_links::link(step, reads, info, bound);
                    let has_token = step.sessions.v12_logins.token_of(client).is_some();
                    // Below feature level 4, the primary's audit lines cannot name the token.
                    if has_token && !step.metadata.replica().is_primary() {
                        audit_events::record(step, info, "login", audit::AuditResult::LoggedIn);
                    }
                }
                (Some(session), false) => {
                    session.attempts = Attempts::new(watermark);
                    step.sessions.bind(info, bound);
                }
            }
            confirm_login(step, info, bound);
        }
        RegisterOutcome::Transient(code) => step.reject(info, Operation::Register, code),
        RegisterOutcome::OwnedByAnotherUser => {
            session_links::evict_client(step, reads, info, EvictionReason::SessionError);
        }
    }
}

fn confirm_login(step: &mut Step<'_>, info: &RequestInfo, bound: Bound) {
    debug!(
        connection = info.connection,
        user = bound.user.id,
        "logged in"
    );
    step.out.push(Output::LoggedIn(info.connection));
    let (version, client) = if v12::is_key(bound.client) {
        (v12::VERSION, info.header.client())
    } else {
        (ProtocolVersion::CURRENT, bound.client)
    };
    let body = LoginReply {
        user_id: bound.user.id,
        session: bound.epoch,
        protocol_version: version.0,
        server_version: Name::new(SERVER_VERSION).expect("the version is a name"),
    };
    let body = match info.header.operation() {
        Operation::Register => result::success(&body.encode()),
        _ => body.encode(),
    };
    let position = ReplyPosition {
        op: bound.epoch,
        commit: step.metadata.commit_min().max(Op(bound.epoch)),
    };
    let frame = reply::success(&info.header, client, position, &body);
    step.reply(info, frame);
}

pub(super) fn log_out(step: &mut Step<'_>, info: RequestInfo, bound: Bound) {
    let token = step.pending.add(Wait::Logout(info, bound.epoch));
    step.send_to_metadata(Input::Logout {
        token,
        client: bound.client,
        session: bound.epoch,
        request: info.header.request().0,
    });
}

pub(super) fn on_logged_out(
    step: &mut Step<'_>,
    reads: &mut WaitingReads,
    info: &RequestInfo,
    epoch: u64,
    outcome: LogoutOutcome,
) {
    let header = &info.header;
    let mut position = step.reply_position(info);
    let frame = match outcome {
        LogoutOutcome::LoggedOut { commit } => {
            session_links::unlink(step, reads, info.connection);
            position.op = epoch;
            position.commit = commit.max(position.commit);
            reply::success(header, header.client(), position, &[])
        }
        LogoutOutcome::Transient(code) => {
            reply::status(header, header.client(), position, code.as_u32())
        }
    };
    step.reply(info, frame);
}
