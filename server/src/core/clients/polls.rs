//! Polling and the routing that goes with it (chapter 06 sections 11 and 12, chapter 07 section
//! 9.5).

use biplane_metadata_plane::state::permissions::Action;
use biplane_partition_plane::{Input, PollQuery, PollReply, Recency, Strategy};
use biplane_wire::request::{AttachConsumerSession, GetConsumerOffset, PollMessages};
use biplane_wire::response::{NodeRole, PolledMessages, Routing};
use biplane_wire::v12::{self, GetRoute, Route};
use biplane_wire::{
    ClientId, Codec as _, Consumer, ConsumerKind, ErrorCode, GroupId, Op, PollingKind,
    PollingStrategy,
};

use super::context::{Clients, Work, has_topology};
use super::reply;
use super::resolve::{Ownership, incarnation};
use super::route_views::RouteViews;
use super::session::{Bound, Origin, Protocol, Request, Wait};
use crate::core::monitor::metadata_leader;
use crate::core::shard::{Answer, Question};

/// Ticks for which a read waits for its partition to open. "No messages" would be a wrong answer.
pub(super) const OPEN_TICKS: u64 = 100;

/// Bytes of records in an HTTP poll with auto-commit. As JSON they must fit into the answer that
/// another node relays, or the offset would pass messages that the caller never gets.
const RELAYED_BYTES_MAX: usize = 8 << 20;

pub(super) fn strategy(strategy: PollingStrategy) -> Strategy {
    match strategy.kind {
        PollingKind::Offset => Strategy::Offset(strategy.value),
        PollingKind::Timestamp => Strategy::Timestamp(strategy.value),
        PollingKind::First => Strategy::First,
        PollingKind::Last => Strategy::Last,
        PollingKind::Next => Strategy::Next,
    }
}

/// Whose offset, and where: what a poll has in common with an offset request.
pub(super) fn named<'a>(poll: &PollMessages<'a>) -> GetConsumerOffset<'a> {
    GetConsumerOffset {
        consumer: poll.consumer,
        stream: poll.stream,
        topic: poll.topic,
        partition: poll.partition,
    }
}

/// A plain consumer that names no partition means the first; a group member must name one.
pub(super) fn default_partition(consumer: &Consumer<'_>) -> Option<u32> {
    (consumer.kind == ConsumerKind::Consumer).then_some(0)
}

impl Clients<'_> {
    /// Whose membership this connection's requests are judged by: its own session, or the one it
    /// is attached to, as long as that still lives.
    pub(super) fn member_of(&self, origin: &Origin, bound: Bound) -> Result<ClientId, ErrorCode> {
        let Some(attached) = self.attached(origin) else {
            return Ok(bound.client);
        };
        match self.metadata.session(attached.client) {
            Some(parent) if parent.epoch == attached.epoch => Ok(attached.client),
            _ => Err(ErrorCode::StaleClient),
        }
    }

    fn attached(&self, origin: &Origin) -> Option<Bound> {
        self.sessions.get(origin.connection)?.attached
    }

    /// The metadata op that this connection's client has seen.
    pub(super) fn watermark(&self, origin: &Origin) -> Op {
        let session = self.sessions.get(origin.connection);
        session.map_or(Op::ZERO, |session| session.watermark)
    }

    /// PollMessages and PollMessagesOnPrimary.
    pub(super) fn poll(
        &mut self,
        request: &Request,
        bound: Bound,
        primary_only: bool,
    ) -> Result<(), ErrorCode> {
        let origin = request.origin;
        if primary_only && self.attached(&origin).is_none() {
            return Err(ErrorCode::Unauthenticated);
        }
        let member = self.member_of(&origin, bound)?;
        let wanted =
            PollMessages::decode(request.frame.body()).map_err(|_| ErrorCode::InvalidCommand)?;
        let default = default_partition(&wanted.consumer);
        let target = self.resolve(&named(&wanted), bound.user.id, Some(member), default)?;
        // A node that lags may not have heard of the join.
        if target.ownership == Ownership::None
            && !self.has_joined(&named(&wanted), member)
            && self.metadata.commit_min() >= self.watermark(&origin)
        {
            return Err(ErrorCode::ConsumerGroupMemberNotFound);
        }
        self.follow_assignments();
        let cursor = target.cursor();
        let connected = self.sessions.connected(member);
        let has_gained = self.sessions.moves.take_gain(cursor, member, connected);
        if has_gained || target.ownership != Ownership::Full {
            self.succeed(&origin, &PolledMessages::head(PolledMessages::RESYNC, 0, 0));
            return Ok(());
        }
        let strategy = strategy(wanted.strategy);
        let is_paused = strategy == Strategy::Next && self.sessions.moving.contains(&cursor);
        if is_paused || self.sessions.holds.blocks(cursor, member, strategy) {
            let partition = target.group.unpack().map_or(0, |key| key.partition);
            self.succeed(&origin, &PolledMessages::head(partition, 0, 0));
            return Ok(());
        }
        let is_http = origin.protocol == Protocol::Http;
        let can_forward = is_http && self.policy.shares_http_tokens;
        let query = PollQuery {
            key: target.key,
            strategy,
            count: wanted.count,
            auto_commit: wanted.auto_commit,
            // Only the primary can store the offset, and the listener forwards a refused poll.
            primary_only: primary_only || can_forward && wanted.auto_commit,
        };
        let recency = match is_http || query.strategy == Strategy::Next {
            true => Recency::Arrival,
            false => Recency::Start,
        };
        let group = target.group;
        if !query.primary_only && !self.pass_barrier(request, group, recency)? {
            return Ok(());
        }
        match self.terms(&origin, group, origin.context(), OPEN_TICKS) {
            Ok(mut terms) => {
                terms.bytes_max = self.relay_limit(&origin, query.auto_commit);
                let input = |token| Input::Poll {
                    token,
                    group,
                    query,
                };
                let token =
                    self.tell_partition(Wait::Partition(origin, group), group, terms, input);
                let state = self.metadata.state();
                self.sessions
                    .holds
                    .note_poll(token, group, member, &query, state);
            }
            Err(status) => self.refuse_with(&origin, status),
        }
        Ok(())
    }

    /// The most bytes of a poll whose answer may pass through another node's HTTP listener.
    pub(super) fn relay_limit(&self, origin: &Origin, auto_commit: bool) -> Option<usize> {
        let has_peers = self.policy.identity.replica_count() > 1;
        (auto_commit && origin.protocol == Protocol::Http && has_peers).then_some(RELAYED_BYTES_MAX)
    }

    pub(super) fn on_polled(&mut self, origin: &Origin, group: GroupId, answer: PollReply) {
        let (header, position) = (&origin.header, self.position(origin));
        let client = header.client();
        let frame = if answer.status != 0 {
            reply::status(header, client, position, answer.status)
        } else if answer.body_len == 0 {
            let partition = group.unpack().map_or(0, |key| key.partition);
            reply::success(
                header,
                client,
                position,
                &PolledMessages::head(partition, 0, 0),
            )
        } else {
            reply::parts(header, client, position, answer.body, answer.body_len)
        };
        self.reply(origin, frame);
    }

    /// GetPollRouting.
    pub(super) fn route_poll(&mut self, request: Request, bound: Bound) -> Result<(), ErrorCode> {
        match PollMessages::decode(request.frame.body()) {
            Ok(wanted) if wanted.auto_commit => self.route(request, bound),
            _ => Err(ErrorCode::InvalidCommand),
        }
    }

    /// Names the primary of a partition, with the identity that the caller presents there.
    pub(super) fn route(&mut self, request: Request, bound: Bound) -> Result<(), ErrorCode> {
        let (origin, applied) = (request.origin, self.metadata.commit_min());
        if applied < self.watermark(&origin) {
            self.hold(request);
            return Ok(());
        }
        let named = GetConsumerOffset::decode(request.frame.body())
            .map_err(|_| ErrorCode::InvalidCommand)?;
        let default = default_partition(&named.consumer);
        let target = self.resolve(&named, bound.user.id, Some(bound.client), default)?;
        self.follow_assignments();
        let has_work = self.sessions.holds.has_work(target.cursor(), bound.client);
        if target.ownership == Ownership::None && !has_work {
            return Err(ErrorCode::ConsumerGroupPartitionNotOwned);
        }
        let primary = match request.answer {
            Some(Answer::Primary(group, primary)) if group == target.group => primary,
            _ => {
                self.ask_shard(request, Question::Primary(target.group));
                return Ok(());
            }
        };
        let primary = primary.and_then(|primary| self.policy.identity.member(primary));
        let primary = primary.ok_or(ErrorCode::TransientNotAccepted)?;
        let routing = Routing {
            attach: AttachConsumerSession {
                client: bound.client,
                session: bound.epoch,
                metadata_watermark: applied.0,
            },
            node: self.node_record(primary, &origin, NodeRole::Backup),
        };
        self.succeed(&origin, &routing.encode());
        Ok(())
    }

    /// GetPartitionRoute.
    pub(super) fn route_partition(
        &mut self,
        request: Request,
        bound: Bound,
    ) -> Result<(), ErrorCode> {
        let wanted = GetRoute::decode(request.frame.body()).or(Err(ErrorCode::InvalidCommand))?;
        has_topology(self.metadata)?;
        let state = self.metadata.state();
        let (stream, topic) = state.streams().topic(&wanted.stream, &wanted.topic)?;
        let may = |action| state.authorize(bound.user.id, action);
        may(Action::Send(stream.id, topic.id)).or(may(Action::Poll(stream.id, topic.id)))?;
        let group = GroupId::partition(stream.id, topic.id, wanted.partition);
        let found = group.zip(topic.partition(wanted.partition));
        let (group, partition) = found.ok_or(ErrorCode::PartitionNotFound)?;
        let asked = (group, incarnation(partition));
        match request.answer {
            Some(Answer::Route(of, route)) if of == asked => {
                let (view, primary) = route.ok_or(ErrorCode::TransientNotAccepted)?;
                let own = self.policy.identity.replica;
                if primary != own && self.must_read_roster(&request.origin) {
                    return Err(ErrorCode::TopicIdNotFound);
                }
                // The client keeps no route below an op that it has seen, also in another history.
                let seen = request
                    .origin
                    .context()
                    .map_or(0, |context| context.metadata_op);
                let applied = self.metadata.commit_min().0.max(seen);
                let count = topic.partitions.len() as u32;
                let view = self.sessions.route_views.told(view);
                if RouteViews::is_stale(self.metadata.applied_timestamp(), self.wall_micros) {
                    self.work.push_back(Work::RenewTimestamp);
                }
                let route = Route::new(asked.1, applied, view, count, primary.0);
                self.succeed(&request.origin, &route.encode());
            }
            _ => self.ask_shard(request, Question::Route(asked)),
        }
        Ok(())
    }

    /// A client that has outlived a resize would wait for ever for a link to a node that its roster
    /// lacks. Only "not found" makes it read the roster, to see whether this node is the metadata
    /// primary. From any other node it does not believe that answer, and asks on.
    fn must_read_roster(&self, origin: &Origin) -> bool {
        let session = self.sessions.get(origin.connection);
        self.is_restored
            && metadata_leader(self.metadata) != Some(self.policy.identity.replica)
            && session.is_some_and(|session| !session.has_read_roster)
    }

    /// AttachConsumerSession: this connection acts for a session that is bound elsewhere.
    pub(super) fn attach(&mut self, request: Request, bound: Bound) -> Result<(), ErrorCode> {
        let origin = request.origin;
        let wanted = AttachConsumerSession::decode(request.frame.body())
            .map_err(|_| ErrorCode::InvalidCommand)?;
        let (client, epoch) = (wanted.client, wanted.session);
        let seen = self.watermark(&origin).0.max(wanted.metadata_watermark);
        if self.is_behind(origin.connection, seen.max(epoch)) {
            self.hold(request);
            return Ok(());
        }
        let parent = self
            .metadata
            .session(client)
            .filter(|_| !v12::is_key(client));
        if !parent.is_some_and(|parent| parent.epoch == epoch && parent.user_id == bound.user.id) {
            return Err(ErrorCode::StaleClient);
        }
        if let Some(session) = self.sessions.get_mut(origin.connection) {
            session.attached = Some(Bound {
                client,
                epoch,
                ..bound
            });
        }
        self.succeed(&origin, &[]);
        Ok(())
    }
}
