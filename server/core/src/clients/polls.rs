//! Handles the polls of protocol 0.11 and HTTP, and the requests by which a client finds the
//! primary of a partition (spec chapter 06 sections 11 and 12, chapter 07 section 9.5). Only the
//! primary can store an offset, so a consumer connects there and *attaches* that connection to its
//! session, the `parent`. The reply that names the primary is a *route*. A *member* here is a
//! consumer in a consumer group.

use biplane_metadata_plane::state::permissions::Action;
use biplane_partition_plane::{PollQuery, PollReply, Recency, Strategy};
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::request::{AttachConsumerSession, GetConsumerOffset, PollMessages};
use biplane_wire::response::{NodeRole, PolledMessages, Routing};
use biplane_wire::v12::{self, GetRoute, Route};
use biplane_wire::{
    ClientCode, ClientId, Codec as _, Consumer, ConsumerKind, ErrorCode, GroupId, PollingKind,
    PollingStrategy,
};

use super::groups::ConsumerGroups;
use super::in_flight::membership_status;
use super::pending::Wait;
use super::resolve::{self, Ownership, resolve};
use super::route_views::RouteViews;
use super::session::{Bound, Protocol, Request, RequestInfo};
use super::step::{Refusal, Served, Step, Work, require_topology};
use super::{reply, system};
use crate::monitor::metadata_leader;
use crate::setup::Policy;
use crate::shard::{Answer, Question};

/// How long a read waits for its partition to open. Replying "no messages" would be wrong.
pub(super) const PARTITION_OPEN_TICKS: u64 = ticks_from_secs(1);

/// The most bytes of records in an HTTP poll with auto-commit. As JSON they must fit into a
/// response that another node relays, or the offset would pass messages that the client never gets.
const RELAYED_BYTES_MAX: usize = 8 << 20;

/// Converts the wire form of a strategy, which says where a poll starts.
pub(super) fn strategy(strategy: PollingStrategy) -> Strategy {
    match strategy.kind {
        PollingKind::Offset => Strategy::Offset(strategy.value),
        PollingKind::Timestamp => Strategy::Timestamp(strategy.value),
        PollingKind::First => Strategy::First,
        PollingKind::Last => Strategy::Last,
        PollingKind::Next => Strategy::Next,
    }
}

/// Returns the consumer and the partition of a poll, in the form of an offset request.
pub(super) fn named<'a>(poll: &PollMessages<'a>) -> GetConsumerOffset<'a> {
    GetConsumerOffset {
        consumer: poll.consumer,
        stream: poll.stream,
        topic: poll.topic,
        partition: poll.partition,
    }
}

/// Returns partition 0 for a consumer without a group. A group member has no default, and must name
/// one.
pub(super) fn default_partition(consumer: &Consumer<'_>) -> Option<u32> {
    (consumer.kind == ConsumerKind::Consumer).then_some(0)
}

/// Returns the client whose group membership applies to this connection: its own session, or the
/// session that it is attached to, as long as that exists.
pub(super) fn member_of(
    step: &Step<'_>,
    info: &RequestInfo,
    bound: Bound,
) -> Result<ClientId, ErrorCode> {
    let Some(attached) = step.sessions.attached(info.connection) else {
        return Ok(bound.client);
    };
    match step.metadata.session(attached.client) {
        Some(parent) if parent.epoch == attached.epoch => Ok(attached.client),
        _ => Err(ErrorCode::StaleClient),
    }
}

/// Handles `PollMessages` and `PollMessagesOnPrimary`.
pub(super) fn poll(
    step: &mut Step<'_>,
    groups: &mut ConsumerGroups,
    request: &Request,
    bound: Bound,
    primary_only: bool,
) -> Served {
    let info = request.info;
    if primary_only && step.sessions.attached(info.connection).is_none() {
        return Err(ErrorCode::Unauthenticated.into());
    }
    let member = member_of(step, &info, bound)?;
    let wanted = PollMessages::decode(request.frame.body())?;
    let named = named(&wanted);
    let default = default_partition(&named.consumer);
    let target = resolve(step.metadata, &named, bound.user.id, Some(member), default)?;
    // A node that lags may not have applied the join, so only one that has caught up refuses.
    if target.ownership == Ownership::None
        && !target.has_joined
        && step.metadata.commit_min() >= step.sessions.watermark(info.connection)
    {
        return Err(ErrorCode::ConsumerGroupMemberNotFound.into());
    }
    let strategy = strategy(wanted.strategy);
    // A member may have to get no messages, for example while its partition is being reassigned.
    if let Some(partition) = groups.empty_poll_reply(step, target, member, strategy) {
        step.succeed(&info, &PolledMessages::head(partition, 0, 0));
        return Ok(());
    }
    let is_http = info.protocol == Protocol::Http;
    let query = PollQuery {
        key: target.key,
        strategy,
        count: wanted.count,
        auto_commit: wanted.auto_commit,
        // Only the primary can store the offset. The listener forwards a refused poll if it can.
        primary_only: primary_only || is_http && wanted.auto_commit,
    };
    // A backup must first have the writes that were acknowledged before the poll arrived
    // (`Arrival`), or only those from before the replica opened (`Start`).
    let recency = if is_http || query.strategy == Strategy::Next {
        Recency::Arrival
    } else {
        Recency::Start
    };
    let group = target.group;
    if !query.primary_only && !step.pass_read_barrier(request, group, recency)? {
        return Ok(());
    }
    let mut preconditions =
        resolve::preconditions(step, &info, group, info.context(), PARTITION_OPEN_TICKS)
            .map_err(Refusal::Status)?;
    preconditions.bytes_max = relay_limit(step.policy, &info, query.auto_commit);
    let wait = Wait::Partition(info, group);
    groups.forward_poll(step, wait, group, preconditions, member, query);

    Ok(())
}

/// Returns the byte limit of a poll whose response may pass through another node's HTTP listener.
pub(super) fn relay_limit(policy: &Policy, info: &RequestInfo, auto_commit: bool) -> Option<usize> {
    let has_peers = policy.identity.replica_count() > 1;
    (auto_commit && info.protocol == Protocol::Http && has_peers).then_some(RELAYED_BYTES_MAX)
}

pub(super) fn on_polled(
    step: &mut Step<'_>,
    info: &RequestInfo,
    group: GroupId,
    answer: PollReply,
) {
    if answer.status != 0 {
        step.refuse_with(info, answer.status);
    } else if answer.body_len == 0 {
        let partition = group.unpack().map_or(0, |key| key.partition);
        step.succeed(info, &PolledMessages::head(partition, 0, 0));
    } else {
        let position = step.reply_position(info);
        let frame = reply::parts(&info.header, position, answer.body, answer.body_len);
        step.reply(info, frame);
    }
}

/// Handles `GetPollRouting` and `GetConsumerOffsetRouting`. The reply names the primary of a
/// partition, and the session that the client attaches to there.
pub(super) fn route(
    step: &mut Step<'_>,
    groups: &mut ConsumerGroups,
    request: Request,
    bound: Bound,
) -> Served {
    let info = request.info;
    let applied = step.metadata.commit_min();
    if applied < step.sessions.watermark(info.connection) {
        step.queue_until_metadata(request);
        return Ok(());
    }
    let named = GetConsumerOffset::decode(request.frame.body())?;
    let default = default_partition(&named.consumer);
    let member = Some(bound.client);
    let target = resolve(step.metadata, &named, bound.user.id, member, default)?;
    groups.refresh_assignments(step);
    let has_in_flight = groups
        .in_flight()
        .has_in_flight(target.cursor(), bound.client);
    let may_use_partition = target.ownership != Ownership::None || has_in_flight;
    let is_for_poll = ClientCode::from_u32(info.header.code()) == Some(ClientCode::GetPollRouting);
    // Any member gets the route for a store. The primary decides the store by its offset, which
    // this request does not name.
    let is_member =
        membership_status(step.metadata.state(), target.cursor(), bound.client).is_some();
    if !may_use_partition && (is_for_poll || !is_member) {
        return Err(ErrorCode::ConsumerGroupPartitionNotOwned.into());
    }
    let primary = match request.shard_answer {
        Some(Answer::Primary(group, primary)) if group == target.group => primary,
        _ => {
            step.ask_shard(request, Question::Primary(target.group));
            return Ok(());
        }
    };
    let is_remote = primary.is_some_and(|primary| primary != step.policy.identity.replica);
    if is_for_poll {
        groups.on_poll_routed(target.cursor(), bound.client);
    } else if !may_use_partition
        && is_remote
        && groups.has_just_lost_unread(step, target.cursor(), bound.client)
    {
        // The member has just lost the partition and has read nothing from it. Another node would
        // mistake its store for the completion of in-flight messages.
        return Err(ErrorCode::ConsumerGroupPartitionNotOwned.into());
    }
    let primary = primary.and_then(|primary| step.policy.identity.member(primary));
    let primary = primary.ok_or(ErrorCode::TransientNotAccepted)?;
    let routing = Routing {
        attach: AttachConsumerSession {
            client: bound.client,
            session: bound.epoch,
            metadata_watermark: applied.0,
        },
        node: system::node_record(step, primary, &info, NodeRole::Backup),
    };
    step.succeed(&info, &routing.encode());
    Ok(())
}

/// Handles `GetPartitionRoute`, which asks for the primary of a partition in protocol 0.12.
pub(super) fn route_partition(
    step: &mut Step<'_>,
    route_views: &RouteViews,
    request: Request,
    bound: Bound,
) -> Served {
    let wanted = GetRoute::decode(request.frame.body())?;
    require_topology(step.metadata)?;
    let state = step.metadata.state();
    let (stream, topic) = state.streams().topic(&wanted.stream, &wanted.topic)?;
    let may = |action| state.authorize(bound.user.id, action);
    may(Action::Send(stream.id, topic.id)).or(may(Action::Poll(stream.id, topic.id)))?;
    let group = GroupId::partition(stream.id, topic.id, wanted.partition);
    let found = group.zip(topic.partition(wanted.partition));
    let (group, partition) = found.ok_or(ErrorCode::PartitionNotFound)?;
    let asked = (group, partition.incarnation());
    match request.shard_answer {
        Some(Answer::Route(of, route)) if of == asked => {
            let (view, primary) = route.ok_or(ErrorCode::TransientNotAccepted)?;
            let own = step.policy.identity.replica;
            if primary != own && must_read_roster(step, &request.info) {
                return Err(ErrorCode::TopicIdNotFound.into());
            }
            // The client discards a route whose metadata op is below one that it has seen, even if
            // it saw that op in another cluster history.
            let context = request.info.context();
            let seen = context.map_or(0, |context| context.metadata_op);
            let applied = step.metadata.commit_min().0.max(seen);
            let count = topic.partitions.len() as u32;
            // A time is added to the view, so that clients never see it fall. That time is the
            // timestamp of the last metadata op, which must be renewed if it is old.
            let view = route_views.advertised(view);
            if RouteViews::is_stale(step.metadata.applied_timestamp(), step.wall_micros) {
                step.work.push_back(Work::RenewTimestamp);
            }
            let route = Route::new(asked.1, applied, view, count, primary.0);
            step.succeed(&request.info, &route.encode());
        }
        _ => step.ask_shard(request, Question::Route(asked)),
    }
    Ok(())
}

/// Whether the client must be made to read the roster again. A client that has outlived a cluster
/// resize would wait for ever for a connection to a node that its roster lacks. Only a "not found"
/// reply makes it read the roster, to see whether this node is the metadata primary. From any other
/// node it distrusts that reply and keeps asking.
fn must_read_roster(step: &Step<'_>, info: &RequestInfo) -> bool {
    let session = step.sessions.get(info.connection);
    // A resize restores the output of `biplane backup` onto another number of nodes.
    step.agreement.is_restored()
        && metadata_leader(step.metadata) != Some(step.policy.identity.replica)
        && session.is_some_and(|session| !session.has_read_roster)
}

/// Handles `AttachConsumerSession`, after which this connection acts for a session that is bound to
/// another connection.
pub(super) fn attach(step: &mut Step<'_>, request: Request, bound: Bound) -> Served {
    let info = request.info;
    let wanted = AttachConsumerSession::decode(request.frame.body())?;
    let (client, epoch) = (wanted.client, wanted.session);
    let watermark = step.sessions.watermark(info.connection);
    let seen = watermark.0.max(wanted.metadata_watermark);
    if resolve::is_behind(step, info.connection, seen.max(epoch)) {
        step.queue_until_metadata(request);
        return Ok(());
    }
    let parent = step.metadata.session(client);
    let parent = parent.filter(|_| !v12::is_key(client));
    if !parent.is_some_and(|parent| parent.epoch == epoch && parent.user_id == bound.user.id) {
        return Err(ErrorCode::StaleClient.into());
    }
    if let Some(session) = step.sessions.get_mut(info.connection) {
        session.attached = Some(Bound::new(bound.user, client, epoch));
    }
    step.succeed(&info, &[]);
    Ok(())
}
