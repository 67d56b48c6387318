//! Decides which client requests get a line in the audit log, and collects who made the request and
//! what it asked for. Administrative changes, refused logins and missing permissions are logged;
//! routine traffic and transient errors are not.

use biplane_metadata_plane::io::Outcome;
use biplane_metadata_plane::{MetadataPlane, RecordedLogin};
use biplane_wire::{ClientCode, ErrorCode, Message, Operation, RequestHeader, Typed, View, v12};

use super::pending::AuditedChange;
use super::session::{Protocol, RequestInfo};
use super::step::{Refusal, Step};
use super::{codec, on_behalf};
use crate::audit::logins::PresentedCredential;
use crate::audit::requests::{Names, describe, right_for};
use crate::audit::{Actor, AuditEvent, AuditResult};

fn actor(step: &Step<'_>, info: &RequestInfo) -> Actor {
    let session = step.sessions.get(info.connection);
    let Some((session, bound)) = session.zip(step.sessions.bound(info.connection)) else {
        return Actor::default();
    };
    let v12_logins = &step.sessions.v12_logins;
    let recorded = step.metadata.recorded_login(bound.client, bound.epoch);
    let token = v12_logins.token_of(bound.client).or(session.token);
    let mut actor = Actor::new(
        step.metadata,
        Some(bound.user.id),
        token,
        Some(session.address),
    );
    actor.client = (session.protocol() != Protocol::Http).then_some(bound.client);
    if session.protocol() == Protocol::V12 && !v12_logins.contains(bound.client) {
        match recorded {
            RecordedLogin::Token(_, name) => actor.set_token(Some(name)),
            RecordedLogin::Password => {}
            _ => actor.set_token(None),
        }
    }
    actor
}

/// Returns what a request asks for, and the name of the permission that it needs.
fn event(step: &Step<'_>, info: &RequestInfo, body: &[u8]) -> (AuditEvent, &'static str) {
    let state = step.metadata.state();
    let header = &info.header;
    let caller = step.sessions.user_of(info.connection).unwrap_or(u32::MAX);
    // An administrator's request may act on the password or tokens of another user.
    let Some(target_user) = on_behalf::target_user(info, body) else {
        let is_snapshot = header.code() == ClientCode::GetSnapshot.as_u32();
        let right = if is_snapshot && info.protocol == Protocol::V12 {
            "manage_servers"
        } else {
            right_for(header)
        };
        return (describe(state, header, body, caller), right);
    };
    let owner = state
        .users()
        .user(&target_user)
        .map_or(u32::MAX, |user| user.id);
    let event = match header.operation() {
        Operation::ChangePassword => Names(state).on_user("reset_password", target_user),
        Operation::UpdateUser => Names(state).on_user("end_access", target_user),
        Operation::NonReplicated => Names(state).on_user("get_personal_access_tokens", target_user),
        // The log hides an object with the name of a token that does not exist.
        operation @ Operation::CreatePersonalAccessToken
            if on_behalf::authorize(state, caller, operation, target_user).is_err() =>
        {
            Names(state).on_user("create_personal_access_token", target_user)
        }
        _ => describe(state, header, body, owner),
    };
    (
        event,
        on_behalf::missing_right(state, caller, header.operation()),
    )
}

/// Logs a successful request that is not a metadata write.
pub(super) fn record(step: &mut Step<'_>, info: &RequestInfo, action: &str, result: AuditResult) {
    let actor = actor(step, info);
    step.audit
        .record(&actor, &AuditEvent::new(action, ""), result, step.tick);
}

/// Reports a refused login, and returns whether the audit log wrote a line for it.
pub(super) fn login_refused(
    step: &mut Step<'_>,
    info: &RequestInfo,
    credential: &PresentedCredential,
    object: &str,
) -> bool {
    let address = step
        .sessions
        .get(info.connection)
        .map(|session| session.address);
    let (actor, result) = credential.explain(step.metadata, address);
    step.audit
        .record(&actor, &AuditEvent::new("login", object), result, step.tick)
}

/// Whether an operation is an administrative change. Joining and leaving a consumer group are
/// routine for consumers, and do not count.
fn is_change(operation: Operation) -> bool {
    use Operation::{JoinConsumerGroup, LeaveConsumerGroup, NonReplicated};
    let is_routine = matches!(
        operation,
        NonReplicated | JoinConsumerGroup | LeaveConsumerGroup
    );
    !is_routine && !operation.is_partition()
}

/// Returns the result to log for a status, or `None` if the status gets no line.
fn audit_result(status: u32, operation: Operation, right: &'static str) -> Option<AuditResult> {
    match ErrorCode::from_u32(status) {
        Some(ErrorCode::Unauthorized) => Some(AuditResult::Forbidden(right)),
        _ if !is_change(operation) => None,
        _ if status == 0 => Some(AuditResult::Done),
        Some(
            ErrorCode::TransientNotAccepted
            | ErrorCode::TransientNotCommitted
            | ErrorCode::RequestAlreadyApplied,
        ) => None,
        code => {
            let name = code.map(ErrorCode::name).or(v12::status::name(status));
            Some(AuditResult::Failed(name.unwrap_or("error")))
        }
    }
}

/// Logs a handler's refusal, an error status or an eviction, if it needs a line, and returns the
/// refusal unchanged.
#[cold]
pub(super) fn refused(
    step: &mut Step<'_>,
    info: &RequestInfo,
    frame: &Typed<RequestHeader>,
    refusal: Refusal,
) -> Refusal {
    let operation = info.header.operation();
    // HTTP callers share a connection for partition writes, so only the listener knows the caller's
    // address.
    let is_shared = info.protocol == Protocol::Http && operation.is_partition();
    if let Refusal::Status(status) = refusal
        && !is_shared
        && (status == ErrorCode::Unauthorized.as_u32() || is_change(operation))
        && let (event, right) = event(step, info, frame.body())
        && let Some(result) = audit_result(status, operation, right)
    {
        let actor = actor(step, info);
        step.audit.record(&actor, &event, result, step.tick);
    }
    refusal
}

/// Returns the current view if this node is a metadata primary that can admit writes.
fn led_view(metadata: &MetadataPlane) -> Option<View> {
    (metadata.replica().is_caught_up_primary() && !metadata.is_cut_off()).then(|| metadata.view())
}

/// Captures the audit data of a metadata write just before it is submitted. `body` has the form of
/// protocol 0.11.
pub(super) fn change(
    step: &Step<'_>,
    mut info: RequestInfo,
    operation: Operation,
    body: &[u8],
) -> Box<AuditedChange> {
    info.header.set_operation(operation);
    let (event, right) = event(step, &info, body);
    Box::new(AuditedChange {
        actor: actor(step, &info),
        event,
        operation,
        right,
        applied: step.metadata.commit_min(),
        led_view: led_view(step.metadata),
    })
}

/// Logs the outcome of a metadata write. A retry that gets a cached reply is not logged again.
pub(super) fn on_outcome(
    step: &mut Step<'_>,
    change: Option<Box<AuditedChange>>,
    outcome: Outcome,
    reply: &Message,
) {
    let Some(change) = change else { return };
    let result_of = |status| audit_result(status, change.operation, change.right);
    let result = match outcome {
        // An op that was applied before the submission, or was answered before, means a retry.
        Outcome::Committed { op, code, .. }
            if op > change.applied && step.audit.is_new_op(op.0) =>
        {
            result_of(code)
        }
        Outcome::Committed { .. } => None,
        // The next primary may still commit the write, but does not know who sent it. So this node
        // logs it with an unknown result.
        Outcome::Refused(ErrorCode::TransientNotCommitted) => {
            let has_lost_lead =
                change.led_view.is_some() && change.led_view != led_view(step.metadata);
            (has_lost_lead && is_change(change.operation)).then_some(AuditResult::Unknown)
        }
        // The code is read from the reply, because `Outcome` cannot express a 0.12 status.
        Outcome::Refused(_) => result_of(codec::refusal_of(reply)),
    };
    if let Some(result) = result {
        step.audit
            .record(&change.actor, &change.event, result, step.tick);
    }
}
