//! Checks and rewrites metadata writes, such as `CreateTopic`, and submits them to this node's
//! metadata replica (spec chapter 07 section 6.1). What is not deterministic, such as hashing a
//! password or generating a token, happens here, before the write enters the log. A backup replies
//! `TransientNotAccepted`, and never forwards a write.
//!
//! A request that needs a job, an answer of the shard, or a metadata op to be applied first
//! (`queue_until_metadata`) is suspended, and later passes through here again from the start.

use std::sync::Arc;

use biplane_metadata_plane::io::{Input, Outcome};
use biplane_metadata_plane::preflight::{self, Caller, Needs, Supplied};
use biplane_metadata_plane::reply::splice_token;
use biplane_metadata_plane::state::permissions::Action;
use biplane_partition_plane::SealedEnd;
use biplane_vsr::sessions::Session;
use biplane_wire::request::{DeleteSegments, TruncatePartition};
use biplane_wire::{
    Codec as _, ErrorCode, GroupId, Message, Operation, ReplyHeader, body_seal, v12,
};

use super::admission::Admission;
use super::credentials::has_revoked_token;
use super::groups::ConsumerGroups;
use super::pending::{AuditedChange, FollowUp, Wait};
use super::session::{Bound, Protocol, Request, RequestInfo};
use super::step::{FeatureGate, Refusal, Served, Step, Work, header_for_plane};
use super::{audit_events, on_behalf, options, purges, token_lifetime};
use crate::agreement::Feature;
use crate::agreement::beside_iggy::PURGE_REFUSAL;
use crate::io::{Job, JobResult};
use crate::shard::{Answer, Question};
use crate::traces;
use crate::write_preconditions::Preconditions;

impl From<preflight::Refusal> for Refusal {
    fn from(refusal: preflight::Refusal) -> Self {
        match refusal {
            preflight::Refusal::Status(code) => code.into(),
            preflight::Refusal::Evict(reason) => Self::Evict(reason),
        }
    }
}

pub(super) fn write_metadata(
    step: &mut Step<'_>,
    groups: &mut ConsumerGroups,
    request: Request,
    bound: Bound,
) -> Served {
    let info = request.info;
    let frame = request.frame.clone();
    // An HTTP write may have been queued since the listener checked its access token, and that
    // token may have been deleted (revoked) meanwhile.
    let session = step.sessions.get(info.connection);
    let served = if session.is_some_and(|session| has_revoked_token(step.metadata, session)) {
        Err(ErrorCode::Unauthenticated.into())
    } else {
        check_and_submit(step, groups, request, bound)
    };
    served.map_err(|refusal| audit_events::refused(step, &info, &frame, refusal))
}

fn check_and_submit(
    step: &mut Step<'_>,
    groups: &mut ConsumerGroups,
    request: Request,
    bound: Bound,
) -> Served {
    let info = request.info;
    // Protocol 0.12 has one request, the patch, that updates some options of a stream, topic or
    // user. It is translated into the matching 0.11 update below.
    let is_patch = info.header.operation_byte() == v12::UPDATE_RESOURCE;
    let mut operation = match info.header.operation() {
        _ if is_patch => Operation::UpdateStream,
        operation => operation,
    };
    // A retry skips the checks below, which might refuse it by now. The client table answers it.
    let is_retry = |it: &Session| info.header.request() <= it.watermark;
    if info.protocol == Protocol::V12 && step.metadata.session(bound.client).is_some_and(is_retry) {
        if operation == Operation::DeleteSegments {
            operation = Operation::TruncatePartition;
        }
        submit_metadata(step, &request, bound, operation, &[], None, None);
        return Ok(());
    }
    if operation == Operation::DeleteSegments {
        return delete_segments(step, request, bound);
    }
    // This check comes first, to avoid hashing a password for a write that cannot be accepted.
    if !step.metadata.replica().is_primary()
        || matches!(request.job_result, Some(JobResult::Failed))
    {
        step.reject(&info, operation, ErrorCode::TransientNotAccepted);
        return Ok(());
    }
    let state = step.metadata.state();
    let body = request.frame.body();
    let converted = match info.protocol {
        Protocol::V11 => Ok(None),
        _ if !is_patch => options::creation(operation, body, step.policy.identity.replica_count()),
        _ => match options::update(state, body) {
            // The update repeats the current name, so it would undo a rename that is in flight.
            Ok(it) if it.keeps_name && step.metadata.are_names_changing() => {
                step.queue_until_metadata(request);
                return Ok(());
            }
            update => update.map(|it| {
                operation = it.operation;
                Some(it.body)
            }),
        },
    };
    let converted = converted.map_err(Refusal::Status)?;
    let body = converted.as_deref().unwrap_or(body);
    if options::has_resize_policy(operation, body) {
        if info.protocol == Protocol::V11 {
            return Err(ErrorCode::UnsupportedOptionKey.into());
        }
        step.require_feature(Feature::FixedPartitions, ErrorCode::InvalidOptionValue)?;
    }
    if options::sets_strict_retention(operation, body) {
        step.require_feature(Feature::StrictRetention, ErrorCode::InvalidOptionValue)?;
    }
    if step.metadata.begins_conversion(operation, body) {
        step.require_feature(Feature::Conversions, ErrorCode::InvalidOptionValue)?;
    }
    if matches!(operation, Operation::PurgeStream | Operation::PurgeTopic)
        && !step.agreement.iggy_nodes().is_empty()
    {
        // The client protocol has only a code, so the log names the way out.
        tracing::warn!("{PURGE_REFUSAL}");
        return Err(ErrorCode::FeatureUnavailable.into());
    }
    // An administrator's request may act on the password, tokens or access of another user.
    let target_user = on_behalf::target_user(&info, body);
    let owner = match target_user {
        // An op in flight may change a user's name, id or permissions.
        Some(_) if step.metadata.are_users_changing() => {
            step.queue_until_metadata(request);
            return Ok(());
        }
        Some(target_user) => on_behalf::authorize(state, bound.user.id, operation, target_user)?,
        None => bound.user.id,
    };
    if target_user.is_some() && operation == Operation::UpdateUser {
        let user = state.users().by_id().get(&owner);
        let update = step
            .metadata
            .end_access_body(user.ok_or(ErrorCode::ResourceNotFound)?);
        let change = Some(audit_events::change(step, info, operation, body));
        submit_metadata(step, &request, bound, operation, &update, None, change);
        return Ok(());
    }
    let caller = Caller {
        user_id: Some(owner),
        client: bound.client,
        tokens_max: step.policy.tokens_max,
    };
    let needs = preflight::needs(state, &caller, operation, body)?;
    if operation == Operation::CreatePersonalAccessToken {
        token_lifetime::check(step, info.connection, bound, body)?;
    }
    let (in_flight, token_hash): (Vec<u32>, _);
    let mut secret = None;
    let supplied = match (needs, &request.job_result) {
        (Needs::Nothing, _) => Ok(Supplied::Nothing),
        (Needs::InFlight { target }, _) => {
            // A join of a consumer group needs the partitions with messages in flight.
            in_flight = groups.partitions_in_flight(step, &target);
            Ok(Supplied::InFlight(&in_flight))
        }
        (Needs::TokenHash, Some(JobResult::Text(token))) => {
            token_hash = blake3::hash(token.as_bytes()).to_hex();
            secret = Some(token.clone());
            Ok(Supplied::TokenHash(token_hash.as_str()))
        }
        (Needs::TokenHash, _) => Err(Job::GenerateToken),
        (Needs::PasswordHash { .. }, Some(JobResult::Text(hash))) => {
            Ok(Supplied::PasswordHash(hash))
        }
        (Needs::PasswordHash { password }, _) => Err(Job::HashPassword(password.to_owned())),
        (
            Needs::PasswordChange {
                stored_hash,
                current,
                new,
            },
            job,
        ) => match (job, stored_hash.filter(|_| target_user.is_none())) {
            (None, Some(hash)) => Err(Job::VerifyPassword(
                current.to_owned(),
                Some(Arc::from(hash)),
            )),
            (None | Some(JobResult::Verified(Some(_))), _) => {
                Err(Job::HashPassword(new.to_owned()))
            }
            (Some(JobResult::Text(hash)), _) => Ok(Supplied::PasswordChange(Some(hash))),
            (Some(_), _) => Ok(Supplied::PasswordChange(None)),
        },
    };
    // Retention markers let segments roll before they are full, so a topic's size limit may then be
    // below its segment size.
    let rewrite = match step.agreement.feature_gate(Feature::RetentionMarkers) {
        FeatureGate::Open => preflight::rewrite_for_early_rolls,
        FeatureGate::Undecided | FeatureGate::ClosedBy(_) => preflight::rewrite,
    };
    match supplied.map(|supplied| rewrite(state, &caller, operation, body, supplied)) {
        Ok(rewritten) => {
            let change = Some(audit_events::change(step, info, operation, body));
            submit_metadata(
                step,
                &request,
                bound,
                operation,
                &rewritten?,
                secret,
                change,
            );
        }
        Err(job) => step.run_job(request, job),
    }
    Ok(())
}

/// Only an HTTP request has preconditions.
fn preconditions(info: &RequestInfo) -> Option<Preconditions> {
    let context = info.context().filter(|_| info.protocol == Protocol::Http)?;
    Some(Preconditions::of(info.header.operation(), context))
}

/// Rewrites `DeleteSegments` to `TruncatePartition`. The number of segments becomes an offset here,
/// because only a partition replica knows its segments.
fn delete_segments(step: &mut Step<'_>, request: Request, bound: Bound) -> Served {
    let info = request.info;
    let operation = Operation::TruncatePartition;
    let Ok(wanted) = DeleteSegments::decode(request.frame.body()) else {
        step.refuse(&info, ErrorCode::InvalidCommand);
        return Ok(());
    };
    // If a purge in flight committed first, the offset would name messages that are yet to be sent.
    if step.metadata.are_offsets_changing() && !biplane_vsr::mutated!(DeletionPassesPurge) {
        step.queue_until_metadata(request);
        return Ok(());
    }
    let state = step.metadata.state();
    let streams = state.streams();
    let found = streams.topic(&wanted.stream, &wanted.topic).ok();
    let may_manage = found.is_some_and(|(stream, topic)| {
        state.is_allowed(bound.user.id, Action::ManageTopic(stream.id, topic.id))
    });
    let group = found
        .and_then(|(stream, topic)| GroupId::partition(stream.id, topic.id, wanted.partition))
        .filter(|group| streams.partition(*group).is_some())
        .map(|group| (group, streams.revision()));
    let first_offset = preconditions(&info).and_then(|it| it.first_offset);
    let up_to_offset = match (group, &request.shard_answer) {
        // For an unknown partition the write commits as a rejection, so offset 0 does no harm.
        (None, _) => 0,
        (Some(group), Some(Answer::SealedEnd(of, end, oldest))) if group == *of => {
            // A repeat that comes before the segments are gone passes, but yields the same offset.
            let is_outdated = first_offset
                .zip(oldest.as_ref())
                .is_some_and(|(offset, oldest)| !oldest.contains(&offset));
            match end {
                _ if is_outdated && may_manage => {
                    return Err(Refusal::Status(v12::status::HISTORY_UNAVAILABLE));
                }
                // The write commits as a rejection, which tells the user nothing of the partition.
                _ if is_outdated => 0,
                SealedEnd::UpTo(offset) => *offset,
                SealedEnd::Nothing => 0,
                SealedEnd::Lagging | SealedEnd::Unknown => {
                    step.reject(&info, operation, ErrorCode::TransientNotAccepted);
                    return Ok(());
                }
            }
        }
        (Some(group), _) => {
            let question = Question::SealedEnd(group, wanted.count);
            step.ask_shard(request, question);
            return Ok(());
        }
    };
    let truncate = TruncatePartition {
        stream: wanted.stream,
        topic: wanted.topic,
        partition: wanted.partition,
        up_to_offset,
    };
    let change = audit_events::change(step, info, Operation::DeleteSegments, request.frame.body());
    submit_metadata(
        step,
        &request,
        bound,
        operation,
        &truncate.encode(),
        None,
        Some(change),
    );
    Ok(())
}

/// Queues the rewritten request for the metadata plane. `secret` is a new access token for the
/// reply, and `change` is what the audit log will say.
fn submit_metadata(
    step: &mut Step<'_>,
    request: &Request,
    bound: Bound,
    operation: Operation,
    body: &[u8],
    secret: Option<String>,
    change: Option<Box<AuditedChange>>,
) {
    let info = request.info;
    let follow_up = match (secret, operation) {
        (Some(token), _) => FollowUp::AddToken(token),
        (_, Operation::PurgeStream | Operation::PurgeTopic) => {
            FollowUp::AwaitPurgeMarkers(request.frame.clone())
        }
        _ => FollowUp::Reply,
    };
    let mut header = header_for_plane(&info, bound, GroupId::METADATA);
    header.set_operation(operation);
    // The client table recognises a retry by the checksum of its body (`body_seal`). A body with a
    // password gets none, because a fast hash of a password must not be stored.
    let has_password = matches!(operation, Operation::CreateUser | Operation::ChangePassword);
    if info.protocol == Protocol::V11 && header.request_checksum().is_zero() && !has_password {
        header.set_request_checksum(body_seal(request.frame.body()));
    }
    let request = Message::from_parts(header, body).into_unique();
    let span = traces::metadata_operation(operation, bound.user.id);
    let token = step
        .pending
        .add(Wait::Metadata(info, follow_up, span, change));
    // A retry that later writes have overtaken would count as a duplicate, unless the connection's
    // record of earlier `attempts` gives an op up to which the log lacks the write.
    let absent_through = step.sessions.get(info.connection).and_then(|session| {
        let number = header.request().0;
        session.attempts.absent_through(number, info.attempt?)
    });
    step.work
        .push_back(match (preconditions(&info), absent_through) {
            (Some(preconditions), _) => Work::SubmitIf(preconditions.expected, token, request),
            (None, Some(op)) => Work::SubmitOvertaken(op, token, request),
            (None, None) => Work::Metadata(Input::Submit { token, request }),
        });
}

/// Handles the metadata plane's reply to a write.
pub(super) fn on_written(
    step: &mut Step<'_>,
    info: &RequestInfo,
    follow_up: FollowUp,
    mut message: Message,
    outcome: Outcome,
) {
    // The reply must not echo a checksum that this node added to the request.
    if info.header.request_checksum().is_zero() {
        let mut header = *message.header::<ReplyHeader>();
        header.set_request_checksum(info.header.request_checksum());
        message = Message::from_parts(header, message.body());
    }
    if let Outcome::Committed { op, code, .. } = outcome {
        if step.admission() == Admission::Sealed {
            // The node is sealed by a freeze, and the last `biplane backup` of the frozen cluster
            // may lack this write, so the client must not be told that it succeeded.
            return step.refuse(info, ErrorCode::TransientNotCommitted);
        }
        if let Some(session) = step.sessions.get_mut(info.connection) {
            session.watermark = session.watermark.max(op);
        }
        match follow_up {
            // The log has only the hash of a new access token, so its text is spliced in here.
            FollowUp::AddToken(token) if code == 0 => message = splice_token(&message, &token),
            // The reply to a purge waits until every partition has logged that purge.
            FollowUp::AwaitPurgeMarkers(frame) if code == 0 => {
                return purges::on_purge_committed(step, info, frame, message);
            }
            _ => {}
        }
    }
    // The retry of a token's creation is the only write that is refused although it has committed.
    let is_committed = matches!(
        outcome,
        Outcome::Committed { .. } | Outcome::Refused(ErrorCode::PersonalAccessTokenAlreadyExists)
    );
    step.pass_on(info, message, is_committed);
}
