//! Handles requests that store, delete or read a consumer offset (spec chapter 06 section 10).
//! Writes go through the partition's log. Reads come from the local replica, after a read barrier
//! has made sure that it is up to date.

use std::borrow::Cow;

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::state::permissions::Action;
use biplane_partition_plane::consumer_offsets::Meaning;
use biplane_partition_plane::{ConsumerKey, Input, OffsetReply, Recency, StoreMode};
use biplane_vsr::mutated;
use biplane_wire::request::GetConsumerOffset;
use biplane_wire::{
    Codec as _, ConsumerKind, Cursor, DecodeError, ErrorCode, Identifier, Message, Operation, v12,
};

use super::groups::ConsumerGroups;
use super::pending::Wait;
use super::polls::{self, PARTITION_OPEN_TICKS};
use super::resolve::{self, Ownership, Target, resolve};
use super::sends;
use super::session::{Bound, Protocol, Request, RequestInfo};
use super::step::{Refusal, Served, Step, header_for_plane};
use crate::agreement::Feature;

/// The value of a request context's `owner_generation` by which the HTTP listener marks a *seek*,
/// in which an operator sets a consumer group's offsets. A member puts its session's epoch there,
/// and no session has this one.
pub const AS_MANAGER: u64 = u64::MAX;
/// The offset that a seek stores for a group that is to read offset 0 next.
pub const BEFORE_START: u64 = u64::MAX;

/// Returns the body in the form of protocol 0.11, and the meaning of its offset. An external group,
/// whose members are managed outside Biplane, becomes an ordinary group.
fn plain_body(request: &Request) -> (Cow<'_, [u8]>, Meaning) {
    match request.frame.body() {
        [v12::EXTERNAL_GROUP, rest @ ..] if request.info.protocol != Protocol::V11 => {
            let body = [&[ConsumerKind::Group as u8], rest].concat();
            (body.into(), Meaning::External)
        }
        body => (body.into(), Meaning::LastRead),
    }
}

fn key_of(target: Target, meaning: Meaning) -> Result<ConsumerKey, ErrorCode> {
    match target.key {
        ConsumerKey::Group(id) => {
            ConsumerKey::of_group(id, meaning).ok_or(ErrorCode::FeatureUnavailable)
        }
        ConsumerKey::Consumer(_) => Ok(target.key),
    }
}

/// Splits a body into the prefix that all offset requests share, and the rest. The prefix names the
/// consumer, stream, topic and partition, and is all that a `GetConsumerOffset` has.
fn read_named(body: &[u8]) -> Result<(GetConsumerOffset<'_>, &[u8]), DecodeError> {
    let mut cursor = Cursor::new(body);
    let named = GetConsumerOffset::read(&mut cursor, "offset request")?;
    Ok((named, cursor.rest()))
}

/// Whether the request is part of a seek, which moves a consumer group from outside by writing an
/// offset to each partition.
fn is_seek(info: &RequestInfo, named: &GetConsumerOffset<'_>) -> bool {
    info.protocol == Protocol::Http
        && named.consumer.kind == ConsumerKind::Group
        && info
            .context()
            .is_some_and(|context| context.owner_generation == AS_MANAGER)
}

/// Handles `StoreConsumerOffset` and `DeleteConsumerOffset`.
pub(super) fn write_offset(
    step: &mut Step<'_>,
    groups: &mut ConsumerGroups,
    request: &Request,
    bound: Bound,
) -> Served {
    let member = polls::member_of(step, &request.info, bound)?;
    let (body, mut meaning) = plain_body(request);
    let (mut named, rest) = read_named(&body)?;
    let mut rest = Cow::from(rest);
    // Membership in an external group is checked by the system that manages it, and not here.
    let member = (meaning != Meaning::External).then_some(member);
    let target = resolve(step.metadata, &named, bound.user.id, member, None)?;
    groups.refresh_assignments(step);
    let is_store = request.info.header.operation() == Operation::StoreConsumerOffset;
    let offset = rest.first_chunk().filter(|_| is_store);
    let offset = offset.copied().map(u64::from_le_bytes);
    // A former owner of the partition must not undo its successor's progress, so its store may be
    // kept from lowering the offset, or be discarded. `None` refuses the request.
    let mode = match member.zip(offset) {
        Some((member, offset)) => groups.store_mode(step, target, member, offset),
        None => (target.ownership != Ownership::None).then_some(StoreMode::Overwrite),
    };
    let may_write =
        mode.is_some() && target.has_valid_owner_generation(request.info.context(), bound);
    if member.is_some() && is_seek(&request.info, &named) {
        may_seek(step.metadata, &named, bound.user.id)?;
        if rest.starts_with(&BEFORE_START.to_le_bytes()) {
            meaning = Meaning::NothingRead;
            rest.to_mut()[..size_of::<u64>()].fill(0);
        }
    } else if member.is_some() && !may_write {
        return Err(ErrorCode::ConsumerGroupPartitionNotOwned.into());
    }
    if is_store {
        may_store(step, meaning)?;
    }
    let header = header_for_plane(&request.info, bound, target.group);
    let key = key_of(target, meaning)?;
    let frame = match key {
        ConsumerKey::Consumer(_) => Message::from_parts(header, &body),
        // Replicas know a consumer group only by its numeric id, so a name is replaced.
        ConsumerKey::Group(id) => {
            named.consumer.id = Identifier::Numeric(id);
            let mut body = named.encode();
            body.extend_from_slice(&rest);
            Message::from_parts(header, &body)
        }
    };
    let frame = frame.into_unique();
    let info = request.info;
    let mut context = info.context();
    // Any other offset keeps the mark of a condition, and is refused for its incarnation.
    let external = context.as_mut().filter(|_| meaning == Meaning::External);
    let expected_end = external.and_then(v12::Context::take_expected_end);
    let token =
        sends::submit_partition(step, info, context, target.group, frame, |preconditions| {
            preconditions.expected_end = expected_end;
            preconditions.wait_ticks = info.wait_ticks();
            preconditions.store = mode.unwrap_or_default();
        });
    // The group's next batch begins where this write says, so a worker's receipt must not move it.
    let is_effective = !matches!(mode, Some(StoreMode::Discard | StoreMode::Confirm));
    if token.is_some() && member.is_some() && is_effective && !mutated!(SeekKeepsLease) {
        groups.leases.end(target.cursor());
    }
    if let Some((token, offset)) = token.zip(offset)
        && mode != Some(StoreMode::Discard)
    {
        // Once this store succeeds, the messages up to its offset are no longer in flight.
        groups.record_store(token, (target.group, key), offset);
    }
    Ok(())
}

/// Checks that all nodes understand the offset. Any meaning but `LastRead` is stored under a
/// consumer group id from a range that is set aside for that meaning, which needs the feature
/// `ReservedOffsets`.
fn may_store(step: &Step<'_>, meaning: Meaning) -> Result<(), ErrorCode> {
    match meaning {
        Meaning::LastRead => Ok(()),
        _ => step.require_feature(Feature::ReservedOffsets, ErrorCode::FeatureUnavailable),
    }
}

/// Handles `GetConsumerOffset`, on any node and for any authorised client. A request without a
/// partition means partition 0.
pub(super) fn get_offset(step: &mut Step<'_>, request: &Request, bound: Bound) -> Served {
    let (body, meaning) = plain_body(request);
    let named = GetConsumerOffset::decode(&body)?;
    let info = request.info;
    let target = match resolve(step.metadata, &named, bound.user.id, None, Some(0)) {
        Err(ErrorCode::ConsumerGroupIdNotFound | ErrorCode::ConsumerGroupNameNotFound) => {
            step.succeed(&info, &[]);
            return Ok(());
        }
        target => target?,
    };
    let group = target.group;
    let key = key_of(target, meaning)?;
    if step.pass_read_barrier(request, group, Recency::Arrival)? {
        let preconditions =
            resolve::preconditions(step, &info, group, info.context(), PARTITION_OPEN_TICKS)
                .map_err(Refusal::Status)?;
        let input = |token| Input::GetOffset { token, group, key };
        step.send_to_partition(Wait::Partition(info, group), group, preconditions, input);
    }
    Ok(())
}

pub(super) fn on_offset(step: &mut Step<'_>, info: &RequestInfo, answer: &OffsetReply) {
    match answer.status {
        0 => step.succeed(info, answer.body.as_ref().map_or(&[], |body| &body[..])),
        status => step.refuse_with(info, status),
    }
}

/// Allows a seek by a user who may manage the topic, while the group has no members. A member keeps
/// its offset in memory, and would overwrite the seek with its next store.
fn may_seek(
    metadata: &MetadataPlane,
    named: &GetConsumerOffset<'_>,
    user_id: u32,
) -> Result<(), ErrorCode> {
    let (stream, topic) = resolve::polled_topic(metadata, named, user_id)?;
    let action = Action::ManageTopic(stream, topic.id);
    metadata.state().authorize(user_id, action)?;
    match topic.group(&named.consumer.id) {
        Some(group) if group.members().is_empty() => Ok(()),
        _ => Err(ErrorCode::ConsumerGroupPartitionNotOwned),
    }
}
