//! Consumer groups: partitions change hands once their owner has stored what it was served
//! (chapter 05 section 6.3), uneven shares are evened out, and members whose client is gone are
//! logged out.

use std::collections::{BTreeMap, BTreeSet};

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::io::Input;
use biplane_metadata_plane::state::GroupAddress;
use biplane_metadata_plane::state::groups::Group;
use biplane_partition_plane::{
    ConsumerKey, Input as PartitionInput, Output as PartitionOutput, PollQuery, StoreMode,
    Strategy, Terms,
};
use biplane_vsr::constants::TICK_MICROS;
use biplane_vsr::mutated;
use biplane_wire::request::ConsumerGroupRequest;
use biplane_wire::response::{PolledMessages, SyncReply};
use biplane_wire::{ClientId, Codec as _, GroupId, Op, ReplicaId, v12};

use super::holds::{Holds, standing};
use super::members::{self, node_of};
use super::moves::{Connected, Moves};
use super::pending::{Pending, Wait};
use super::resolve::{Ownership, Target};
use super::step::{Step, Work};
use super::unplaced::Unplaced;
use crate::core::invariants::{Leftover, first_left};
use crate::core::setup::Policy;
use crate::core::shard::{self, Cursor, Question};

/// Ticks between two checks of holds and pending revocations, and of members.
const REVOCATION_TICKS: u64 = 10;
const MEMBER_TICKS: u64 = 20;

fn cursor_of((stream, topic, group): GroupAddress, partition: u32) -> Option<Cursor> {
    let key = ConsumerKey::Group(u32::try_from(group).ok()?);
    Some((GroupId::partition(stream, topic, partition)?, key))
}

/// What this node knows of consumer groups beyond the committed metadata.
#[derive(Default)]
pub(in crate::core) struct Groups {
    holds: Holds,
    moves: Moves,
    /// The metadata op that `holds` and `moves` have followed.
    followed: Op,
    /// The partitions that an uneven group will move. 0.11 polls by `next` find nothing there.
    moving: BTreeSet<Cursor>,
    unplaced: Unplaced,
    /// The tick of each peer's last metadata frame. A link can outlive its peer.
    heard: BTreeMap<ReplicaId, u64>,
}

impl Groups {
    pub(in crate::core) fn note_heard(&mut self, peer: ReplicaId, tick: u64) {
        self.heard.insert(peer, tick);
    }

    pub(in crate::core) fn unplaced(&mut self) -> &mut Unplaced {
        &mut self.unplaced
    }

    pub(super) fn holds(&self) -> &Holds {
        &self.holds
    }

    pub(super) fn note_store(&mut self, token: u64, cursor: Cursor, offset: u64) {
        self.holds.note_store(token, cursor, offset);
    }

    pub(super) fn note_reply(&mut self, token: u64, reply: Option<&PartitionOutput>, now: u64) {
        if let Some((cursor, member, batch)) = self.holds.note_reply(token, reply) {
            self.moves.note_batch(cursor, member, batch, now);
        }
    }

    pub(super) fn note_stored(&mut self, cursor: Cursor, stored: Option<u64>) {
        self.holds.note_stored(cursor, stored);
    }

    /// Brings holds and moves up to the committed metadata, before a request is judged by them.
    pub(super) fn follow_assignments(&mut self, step: &Step<'_>) {
        let applied = step.metadata.commit_min();
        if std::mem::replace(&mut self.followed, applied) != applied {
            self.holds
                .follow(step.metadata.state(), &self.moves, step.tick);
            self.moves.follow(step.metadata.state(), step.tick);
        }
    }

    /// The partitions that a join leaves with their owners for now, ascending.
    pub(super) fn partitions_in_work(
        &mut self,
        step: &Step<'_>,
        target: &ConsumerGroupRequest<'_>,
    ) -> Vec<u32> {
        self.follow_assignments(step);
        let Some((address, group)) = find_group(step.metadata, target) else {
            return Vec::new();
        };
        let mut in_work = Vec::new();
        for member in group.members().values() {
            let has_work = |cursor| self.holds.has_work(cursor, member.client);
            let owned = member.partitions.iter().copied();
            in_work.extend(owned.filter(|id| cursor_of(address, *id).is_some_and(has_work)));
        }
        in_work.sort_unstable();
        in_work
    }

    /// The body of the reply to SyncConsumerGroup; empty for a client that is no member.
    pub(super) fn sync_group(
        &mut self,
        step: &Step<'_>,
        client: ClientId,
        target: &ConsumerGroupRequest<'_>,
    ) -> Vec<u8> {
        self.follow_assignments(step);
        let body = step.metadata.state().sync_group(client, target);
        let (Some((address, group)), Ok(mut reply)) =
            (find_group(step.metadata, target), SyncReply::decode(&body))
        else {
            return body;
        };
        if !v12::is_key(client) {
            self.moves.note_sync(client, address);
            return body;
        }
        let is_kept = |cursor| self.holds.delays_notice(cursor, client, step.tick);
        for &partition in group.members().values().flat_map(|owner| &owner.partitions) {
            if cursor_of(address, partition).is_some_and(is_kept)
                && !reply.partitions.contains(&partition)
            {
                reply.partitions.push(partition);
            }
        }
        reply.encode()
    }

    /// If a 0.11 poll must get no messages, the partition id of its empty reply. `RESYNC` has the
    /// member ask for its partitions.
    pub(super) fn withholds(
        &mut self,
        step: &Step<'_>,
        target: Target,
        member: ClientId,
        strategy: Strategy,
    ) -> Option<u32> {
        self.follow_assignments(step);
        let cursor = target.cursor();
        let connected = step.sessions.connected(member);
        self.moves.note_poll(cursor, member);
        if self.moves.take_gain(cursor, member, connected) || target.ownership != Ownership::Full {
            return Some(PolledMessages::RESYNC);
        }
        let is_paused = strategy == Strategy::Next && self.moving.contains(&cursor);
        if is_paused && self.holds.has_work(cursor, member) {
            self.moves.note_reread(cursor, member);
        }
        (is_paused || self.holds.blocks(cursor, member, strategy))
            .then(|| target.group.unpack().map_or(0, |key| key.partition))
    }

    /// Passes a poll to its partition. The messages that it finds count as the work of `member`.
    pub(super) fn forward_poll(
        &mut self,
        step: &mut Step<'_>,
        wait: Wait,
        group: GroupId,
        terms: Terms,
        member: ClientId,
        query: PollQuery,
    ) {
        let token = step.tell_partition(wait, group, terms, |token| PartitionInput::Poll {
            token,
            group,
            query,
        });
        let state = step.metadata.state();
        self.holds.note_poll(token, group, member, &query, state);
    }

    /// What a caller's store of `offset` may change; `None` if it is refused here. A former owner
    /// must not undo the progress of another member, and a client repeats a refused store for ever.
    pub(super) fn judge_store(
        &mut self,
        step: &Step<'_>,
        target: Target,
        member: ClientId,
        offset: u64,
    ) -> Option<StoreMode> {
        let cursor = target.cursor();
        let is_owner = target.ownership != Ownership::None;
        // A 0.11 client polls at its own node, which knows the work and holds the partition.
        let may_poll_elsewhere = step.sessions.connected(member) == Connected::Elsewhere;
        let may_finish = self.holds.covers(cursor, member, offset)
            || may_poll_elsewhere && self.has_just_lost(step, cursor, member);
        let found = standing(step.metadata.state(), cursor, member);
        let delivery = found.and_then(|_| self.moves.delivery(cursor, member));
        let (Some((incarnation, _)), Some(delivery)) = (found, delivery) else {
            return (is_owner || may_finish).then_some(StoreMode::Overwrite);
        };
        delivery.follow(incarnation, step.tick);
        // Without an end, a member that has gone on to poll at its own node could never store.
        let still_counts = |tick| !may_poll_elsewhere || is_recent(step, tick);
        if delivery
            .purged_at(offset, may_poll_elsewhere)
            .is_some_and(still_counts)
        {
            return Some(StoreMode::Discard);
        }
        if target.ownership == Ownership::Full {
            delivery.note_store(offset, may_poll_elsewhere);
        }
        Some(match is_owner {
            true if delivery.ends_at(offset) => StoreMode::Raise,
            true => StoreMode::Overwrite,
            false if may_finish => StoreMode::Raise,
            false => StoreMode::Confirm,
        })
    }

    fn has_just_lost(&self, step: &Step<'_>, cursor: Cursor, member: ClientId) -> bool {
        let lost_at = self.moves.lost_at(cursor, member);
        lost_at.is_some_and(|tick| is_recent(step, tick))
    }

    /// A member learns where to poll with auto-commit.
    pub(super) fn note_poll_route(&mut self, cursor: Cursor, member: ClientId) {
        if let Some(delivery) = self.moves.delivery(cursor, member) {
            delivery.note_poll_route();
        }
    }

    /// Whether another node would take a former owner's store for finished work, although the
    /// member has read nothing of the partition.
    pub(super) fn has_just_lost_unread(
        &mut self,
        step: &Step<'_>,
        cursor: Cursor,
        member: ClientId,
    ) -> bool {
        let delivery = self.moves.delivery(cursor, member);
        let may_have_read = delivery.is_some_and(|delivery| delivery.may_have_read());
        !may_have_read && self.has_just_lost(step, cursor, member)
    }

    pub(super) fn on_tick(&mut self, step: &mut Step<'_>) {
        self.follow_assignments(step);
        let is_due = step.tick.is_multiple_of(REVOCATION_TICKS);
        if is_due {
            self.check_holds(step);
        }
        if !step.metadata.replica().is_primary() {
            self.moving.clear();
        } else if is_due && !step.metadata.is_evening_out() {
            self.check_revocations(step);
            self.check_shares(step);
        }
        if step.tick.is_multiple_of(MEMBER_TICKS) && !step.metadata.is_recovering() {
            self.end_lost_members(step);
        }
    }

    /// Ends the holds at their limit, and looks for stores that went through another node.
    fn check_holds(&mut self, step: &mut Step<'_>) {
        let timeout = rebalance_ticks(step.policy);
        self.holds.expire(timeout, &self.moves, step.tick);
        let moved = self.holds.moved();
        if !moved.is_empty() {
            let token = step.pending.add(Wait::StoredOffsets);
            let ask = shard::Input::Ask(token, Question::Stored(moved));
            step.tell_shard(ask);
        }
    }

    /// A revocation completes when its owner's hold has ended.
    fn check_revocations(&mut self, step: &mut Step<'_>) {
        for pending in step.metadata.state().pending_revocations() {
            let key = pending.key;
            let cursor = cursor_of((key.stream, key.topic, key.group), key.partition);
            if !cursor.is_some_and(|cursor| self.holds.has_work(cursor, key.client)) {
                step.tell_metadata(Input::CompleteRevocation(key));
            }
        }
    }

    /// Partitions of an uneven group move all at once. 0.11 members finish their work first,
    /// because they may store at a node of an older release, which refuses a former owner.
    fn check_shares(&mut self, step: &mut Step<'_>) {
        self.moving.clear();
        for (address, partitions) in step.metadata.uneven_groups() {
            let mut has_work = false;
            for cursor in partitions.iter().filter_map(|id| cursor_of(address, *id)) {
                self.moving.insert(cursor);
                has_work |= self.holds.pause(cursor, &self.moves, step.tick);
            }
            if !has_work {
                step.work.push_back(Work::EvenOut(address));
            }
        }
    }

    /// Logs out the 0.11 members that are silent here (chapter 07 section 10.1), or not connected.
    ///
    /// A mistaken logout costs a rebalance; the epoch protects a later login.
    fn end_lost_members(&mut self, step: &mut Step<'_>) {
        let (metadata, now) = (step.metadata, step.tick);
        let heartbeat = step.policy.heartbeat_ticks;
        // The next check would come too late for 1.2 heartbeat intervals.
        let timeout = (heartbeat + heartbeat / 5)
            .saturating_sub(MEMBER_TICKS)
            .max(heartbeat);
        let is_primary = metadata.replica().is_primary();
        // Idle peers are heard only a few times within the heartbeat timeout.
        let peer_timeout = u64::from(metadata.replica().config().timers.heartbeat);
        let gone = metadata.gone_peers();
        let mut unplaced = Unplaced::default();
        for client in metadata.state().members() {
            let Some(epoch) = metadata.session(client).map(|session| session.epoch) else {
                // An older primary has evicted the session. Any epoch ends its memberships.
                if is_primary {
                    step.end_session(client, 1);
                }
                continue;
            };
            if v12::is_key(client) {
                continue;
            }
            if let Some(id) = step.sessions.bound_on(client) {
                let bound = step.sessions.bound(id);
                if bound.is_some_and(|bound| bound.epoch == epoch)
                    && node_of(metadata, client).is_none()
                {
                    unplaced.add_here(epoch);
                }
                let last_active = step.sessions.get(id).map_or(now, |it| it.last_active);
                if step.policy.evicts_silent_members
                    && now - last_active > timeout
                    && let Some(epoch) = members::tell_evicted(step, client)
                {
                    step.end_session(client, epoch);
                }
                continue;
            }
            if mutated!(LostMembersStay) {
                continue;
            }
            let (node, absent_since) = match node_of(metadata, client) {
                Some(node) if node == step.policy.identity.replica => {
                    step.end_session(client, epoch);
                    continue;
                }
                Some(node) => (Some(node), self.heard.get(&node).copied().unwrap_or(0)),
                None => unplaced.add_elsewhere(epoch, &self.unplaced, now),
            };
            // A node whose links have closed has lost its clients too; a silent one may have them.
            let is_gone = node.is_some_and(|node| gone.contains(node));
            if is_primary && (is_gone || now - absent_since > timeout.max(peer_timeout)) {
                step.end_session(client, epoch);
            }
        }
        self.unplaced = unplaced;
    }

    pub(super) fn check_invariants(&self, pending: &Pending, metadata: &MetadataPlane) {
        self.holds.check_invariants(|token| pending.contains(token));
        self.moves.check_invariants();
        if self.followed == metadata.commit_min() {
            self.holds.check_members(metadata.state());
            self.moves.check_members(metadata.state());
        }
    }

    pub(super) fn leftover(&self) -> Leftover {
        let moving = first_left([("a paused partition", self.moving.len())]);
        self.holds.leftover().or(self.moves.leftover()).or(moving)
    }
}

fn find_group<'a>(
    metadata: &'a MetadataPlane,
    target: &ConsumerGroupRequest<'_>,
) -> Option<(GroupAddress, &'a Group)> {
    let streams = metadata.state().streams();
    let (stream, topic) = streams.topic(&target.stream, &target.topic).ok()?;
    let group = topic.group(&target.group)?;
    Some(((stream.id, topic.id, group.id), group))
}

/// Whether less than the rebalancing timeout has passed since `tick`.
fn is_recent(step: &Step<'_>, tick: u64) -> bool {
    step.tick - tick < rebalance_ticks(step.policy)
}

fn rebalance_ticks(policy: &Policy) -> u64 {
    policy.rebalance_micros.div_ceil(TICK_MICROS)
}
