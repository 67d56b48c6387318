//! Resolves the stream, topic and consumer names in a request to a partition and a `ConsumerKey`,
//! the key of a consumer offset. The handlers of polls and offset requests share this code, so that
//! they all check permissions, consumer group ownership and the partition's incarnation (spec
//! chapter 06 section 4.1, chapter 07 sections 6.2 and 8.11).
//!
//! The incarnation in a request context is one number, made of the partition's created revision and
//! its purge generation.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::state::permissions::Action;
use biplane_metadata_plane::state::streams::{Partition, Stream, Topic};
use biplane_partition_plane::consumer_offsets::Meaning;
use biplane_partition_plane::{ConsumerKey, Terms};
use biplane_wire::request::GetConsumerOffset;
use biplane_wire::v12::{Context, status};
use biplane_wire::{ClientId, Consumer, ConsumerKind, ErrorCode, GroupId, Identifier};

use super::claims::{Claim, ClaimStatus};
use super::session::{Bound, Protocol, RequestInfo};
use super::step::{Step, Work, require_topology};
use crate::io::ConnectionId;
use crate::shard::Cursor;

/// Returns the current context of each partition of a topic, or of `only` one. A request carries
/// this context to name the incarnation that it expects.
pub fn partition_contexts(
    metadata: &MetadataPlane,
    stream: &Identifier<'_>,
    topic: &Identifier<'_>,
    only: Option<u32>,
) -> BTreeMap<u32, Context> {
    let topic = metadata.state().streams().topic(stream, topic);
    let partitions = topic.iter().flat_map(|(_, topic)| &topic.partitions);
    let wanted = partitions.filter(|it| only.is_none_or(|id| id == it.id));
    let applied = metadata.commit_min().0;
    let context = |partition: &Partition| Context::new(partition.incarnation(), 0, applied);
    wanted
        .map(|partition| (partition.id, context(partition)))
        .collect()
}

/// A partition, and the consumer or consumer group that reads it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Target {
    /// The partition's group.
    pub(super) group: GroupId,
    /// The consumer or consumer group whose offset is meant.
    pub(super) key: ConsumerKey,
    /// Whether the client owns the partition in its consumer group, and may poll it.
    pub(super) ownership: Ownership,
    /// The client is a member of the consumer group that it names.
    pub(super) has_joined: bool,
}

/// What a client may do with a partition on behalf of a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ownership {
    /// The client is a plain consumer, which belongs to no consumer group, or a member that may
    /// poll.
    Full,
    /// The client is a member with a pending revocation: it may store offsets, but not poll.
    Revoking,
    /// The partition is not assigned to the client.
    None,
}

impl Target {
    pub(super) fn cursor(&self) -> Cursor {
        (self.group, self.key)
    }

    /// Whether the request is for the client's own assignment of the partition. A member names its
    /// assignment by an owner generation, which is the epoch of its session, or 0 for the current
    /// one.
    pub(super) fn has_valid_owner_generation(
        &self,
        context: Option<Context>,
        bound: Bound,
    ) -> bool {
        let named = context.map_or(0, |it| it.owner_generation);
        named == 0 || named == bound.epoch && matches!(self.key, ConsumerKey::Group(_))
    }
}

/// Returns the preconditions under which a partition serves a request, or the status that refuses
/// its `context`. The request waits up to `open_ticks` for its partition to open.
pub(super) fn preconditions(
    step: &mut Step<'_>,
    info: &RequestInfo,
    group: GroupId,
    context: Option<Context>,
    open_ticks: u64,
) -> Result<Terms, u32> {
    let mut preconditions = Terms::default();
    preconditions.open_ticks = open_ticks;
    let Some(context) = context else {
        return Ok(preconditions);
    };
    let found = step.metadata.state().streams().partition(group);
    let (_, partition) = found.ok_or(ErrorCode::PartitionNotFound.as_u32())?;
    // The revision is in the low bits, so rotating them to the top orders incarnations by revision,
    // then by purge generation. A newer one than this node knows may mean that the node lags.
    let age = |it: u64| it.rotate_right(Partition::REVISION_BITS);
    match age(context.incarnation).cmp(&age(partition.incarnation())) {
        Ordering::Less => return Err(status::HISTORY_UNAVAILABLE),
        Ordering::Greater => {
            let claim = Claim::Incarnation(group, context.incarnation);
            return Err(if is_of_other_history(step, info.connection, claim) {
                status::HISTORY_UNAVAILABLE
            } else {
                ErrorCode::TransientNotAccepted.as_u32()
            });
        }
        Ordering::Equal => {}
    }
    preconditions.incarnation = Some((partition.created_revision, partition.purge_generation));
    preconditions.needs_primary = info.protocol == Protocol::V12;
    // `created_after` is a tick after which the client is known to have created the request. With
    // it, a partition can prove that a 0.12 send is no retry.
    let session = step.sessions.get(info.connection);
    preconditions.created_after =
        session.and_then(|session| session.created_after(info.header.request()));
    Ok(preconditions)
}

/// Returns the stream's id and the topic, if this user may poll it.
pub(super) fn polled_topic<'a>(
    metadata: &'a MetadataPlane,
    named: &GetConsumerOffset<'_>,
    user_id: u32,
) -> Result<(u32, &'a Topic), ErrorCode> {
    require_topology(metadata)?;
    let state = metadata.state();
    let (stream, topic) = state.streams().topic(&named.stream, &named.topic)?;
    state.authorize(user_id, Action::Poll(stream.id, topic.id))?;
    Ok((stream.id, topic))
}

/// Resolves a consumer's request. `default_partition` is used if the request names none.
///
/// # Errors
/// The status to answer with.
pub(super) fn resolve(
    metadata: &MetadataPlane,
    named: &GetConsumerOffset<'_>,
    user_id: u32,
    member: Option<ClientId>,
    default_partition: Option<u32>,
) -> Result<Target, ErrorCode> {
    let (stream, topic) = polled_topic(metadata, named, user_id)?;
    let partition = named
        .partition
        .0
        .or(default_partition)
        .ok_or(ErrorCode::InvalidIdentifier)?;
    let found = consumer_key(topic, &named.consumer, partition, member);
    // A member may not have heard yet that the partition was deleted. It is treated as a former
    // owner, and does not get `PartitionNotFound`.
    let is_member = |client| {
        let group = topic.group(&named.consumer.id);
        group.is_some_and(|group| group.member_of(client).is_some())
    };
    let has_joined = named.consumer.kind != ConsumerKind::Consumer && member.is_some_and(is_member);
    let group = GroupId::partition(stream, topic.id, partition)
        .filter(|_| has_joined || topic.partition(partition).is_some())
        .ok_or(ErrorCode::PartitionNotFound)?;
    let (key, ownership) = found?;
    Ok(Target {
        group,
        key,
        ownership,
        has_joined,
    })
}

/// Whether an op or incarnation that a client claims to have seen, and that this node's metadata
/// lacks, is known to come from another cluster history. A read index decides that, and this
/// function starts one if necessary. Until then the result is `false`: the request is queued or
/// refused, and checked again when it comes back.
pub(super) fn is_of_other_history(
    step: &mut Step<'_>,
    connection: ConnectionId,
    claim: Claim,
) -> bool {
    let Some(session) = step.sessions.get_mut(connection) else {
        return false;
    };
    let claim_status = session.claims.check(claim, step.metadata, step.tick);
    if claim_status == ClaimStatus::NeedsReadIndex {
        step.work.push_back(Work::ReadIndex);
    }
    claim_status == ClaimStatus::OtherHistory
}

/// Whether this node has yet to apply an op that a client has seen in this cluster history.
pub(super) fn is_behind(step: &mut Step<'_>, connection: ConnectionId, op: u64) -> bool {
    step.metadata.commit_min().0 < op && !is_of_other_history(step, connection, Claim::Op(op))
}

/// Returns the number under which a consumer or consumer group stores its offsets.
pub(super) fn consumer_id(topic: &Topic, consumer: &Consumer<'_>) -> Result<u32, ErrorCode> {
    if consumer.kind == ConsumerKind::Consumer {
        // A plain consumer needs no lookup: a numeric id is used as it is, and a name is hashed.
        return consumer.numeric_id().ok_or(ErrorCode::InvalidIdentifier);
    }
    let group = topic.group(&consumer.id).ok_or(match consumer.id {
        Identifier::Numeric(_) => ErrorCode::ConsumerGroupIdNotFound,
        Identifier::Named(_) => ErrorCode::ConsumerGroupNameNotFound,
    })?;
    u32::try_from(group.id).map_err(|_| ErrorCode::ConsumerGroupIdNotFound)
}

fn consumer_key(
    topic: &Topic,
    consumer: &Consumer<'_>,
    partition: u32,
    member: Option<ClientId>,
) -> Result<(ConsumerKey, Ownership), ErrorCode> {
    let id = consumer_id(topic, consumer)?;
    if consumer.kind == ConsumerKind::Consumer {
        return Ok((ConsumerKey::Consumer(id), Ownership::Full));
    }
    let found = member.and_then(|client| topic.group(&consumer.id)?.member_of(client));
    let ownership = match found {
        Some((_, member)) if member.may_poll(partition) => Ownership::Full,
        Some((_, member)) if member.owns(partition) => Ownership::Revoking,
        _ => Ownership::None,
    };
    let key = ConsumerKey::of_group(id, Meaning::LastRead);
    Ok((key.ok_or(ErrorCode::ConsumerGroupIdNotFound)?, ownership))
}

/// Returns the group ids of a topic's partitions.
pub(crate) fn partitions_of_topic(stream: u32, topic: &Topic) -> impl Iterator<Item = GroupId> {
    let ids = topic.partitions.iter().map(|partition| partition.id);
    ids.filter_map(move |id| GroupId::partition(stream, topic.id, id))
}

/// Returns the group ids of all partitions of a stream.
pub(super) fn partitions_of_stream(stream: &Stream) -> impl Iterator<Item = GroupId> {
    let topics = stream.topics().values();
    topics.flat_map(|topic| partitions_of_topic(stream.id, topic))
}
