//! Rebalances consumer groups cooperatively, so that two members do not process the same messages.
//!
//! A partition moves to its new owner once the old owner has stored the offset of what it was
//! served (spec chapter 05 section 6.3). Until then the metadata has a *pending revocation* for it.
//! The metadata primary also rebalances groups with uneven assignments, and the nodes log out
//! members whose client is gone.
//!
//! In this file a `Group` is a consumer group, while a `GroupId` still names a partition. A *store*
//! is a request to store the group's offset.

use std::collections::{BTreeMap, BTreeSet};

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::io::Input;
use biplane_metadata_plane::state::GroupAddress;
use biplane_metadata_plane::state::groups::Group;
use biplane_partition_plane::{
    ConsumerKey, Input as PartitionInput, Output as PartitionOutput, PollQuery, StoreMode,
    Strategy, Terms,
};
use biplane_vsr::constants::{TICK_MICROS, ticks_from_millis};
use biplane_vsr::mutated;
use biplane_wire::request::ConsumerGroupRequest;
use biplane_wire::response::{PolledMessages, SyncReply};
use biplane_wire::{ClientId, Codec as _, GroupId, Op, ReplicaId, v12};

use super::assignment_history::{AssignmentHistory, Connected};
use super::in_flight::{InFlightMessages, membership_status};
use super::leases::Leases;
use super::members::{self, node_of};
use super::pending::{Pending, Wait};
use super::resolve::{Ownership, Target};
use super::step::{Step, Work};
use super::unlocated_members::UnlocatedMembers;
use crate::invariants::{Leak, first_leak};
use crate::setup::Policy;
use crate::shard::{self, Cursor, Question};

/// The intervals at which the node checks in-flight messages and pending revocations, and whether
/// members are alive.
const REVOCATION_TICKS: u64 = ticks_from_millis(100);
const MEMBER_TICKS: u64 = ticks_from_millis(200);

fn cursor_of((stream, topic, group): GroupAddress, partition: u32) -> Option<Cursor> {
    let key = ConsumerKey::Group(u32::try_from(group).ok()?);
    Some((GroupId::partition(stream, topic, partition)?, key))
}

/// What this node knows about consumer groups beyond the committed metadata.
#[derive(Default)]
pub(crate) struct ConsumerGroups {
    in_flight: InFlightMessages,
    assignments: AssignmentHistory,
    /// The metadata op up to which `in_flight` and `assignments` have been updated.
    refreshed_at: Op,
    /// The partitions that the rebalance of an uneven group will move. They are paused: 0.11 polls
    /// with strategy `Next` find nothing there.
    moving: BTreeSet<Cursor>,
    /// The members whose node the metadata log does not show, and what is known of where they are.
    unlocated: UnlocatedMembers,
    /// The tick of each peer's last metadata frame. An open link alone does not prove that the peer
    /// is alive.
    last_heard: BTreeMap<ReplicaId, u64>,
    /// The batches that HTTP workers have, in the partitions that this node leads.
    pub(super) leases: Leases,
}

impl ConsumerGroups {
    pub(crate) fn on_peer_frame(&mut self, peer: ReplicaId, tick: u64) {
        self.last_heard.insert(peer, tick);
    }

    pub(crate) fn unlocated(&mut self) -> &mut UnlocatedMembers {
        &mut self.unlocated
    }

    pub(super) fn in_flight(&self) -> &InFlightMessages {
        &self.in_flight
    }

    pub(super) fn record_store(&mut self, token: u64, cursor: Cursor, offset: u64) {
        self.in_flight.record_store(token, cursor, offset);
    }

    pub(super) fn record_reply(&mut self, token: u64, reply: Option<&PartitionOutput>, now: u64) {
        if let Some((cursor, member, batch)) = self.in_flight.record_reply(token, reply) {
            self.assignments.record_batch(cursor, member, batch, now);
        }
    }

    pub(super) fn record_stored_offset(&mut self, cursor: Cursor, stored: Option<u64>) {
        self.in_flight.record_stored_offset(cursor, stored);
    }

    /// Updates the in-flight messages and the assignment history to the committed metadata. Call it
    /// before deciding a request by them.
    pub(super) fn refresh_assignments(&mut self, step: &Step<'_>) {
        let applied = step.metadata.commit_min();
        if std::mem::replace(&mut self.refreshed_at, applied) != applied {
            self.in_flight
                .refresh(step.metadata.state(), &self.assignments, step.tick);
            self.assignments.refresh(step.metadata.state(), step.tick);
        }
    }

    /// Returns, in ascending order, the partitions whose owners have messages in flight. When a
    /// member joins, these partitions do not move at once.
    pub(super) fn partitions_in_flight(
        &mut self,
        step: &Step<'_>,
        target: &ConsumerGroupRequest<'_>,
    ) -> Vec<u32> {
        self.refresh_assignments(step);
        let Some((address, group)) = find_group(step.metadata, target) else {
            return Vec::new();
        };
        let mut busy = Vec::new();
        for member in group.members().values() {
            let has_in_flight = |cursor| self.in_flight.has_in_flight(cursor, member.client);
            let owned = member.partitions.iter().copied();
            busy.extend(owned.filter(|id| cursor_of(address, *id).is_some_and(has_in_flight)));
        }
        busy.sort_unstable();
        busy
    }

    /// Returns the body of the reply to `SyncConsumerGroup`, which is empty for a non-member.
    pub(super) fn sync_group(
        &mut self,
        step: &Step<'_>,
        client: ClientId,
        target: &ConsumerGroupRequest<'_>,
    ) -> Vec<u8> {
        self.refresh_assignments(step);
        let body = step.metadata.state().sync_group(client, target);
        let (Some((address, group)), Ok(mut reply)) =
            (find_group(step.metadata, target), SyncReply::decode(&body))
        else {
            return body;
        };
        if !v12::is_key(client) {
            self.assignments.record_assignment_sent(client, address);
            return body;
        }
        // A 0.12 member keeps seeing a partition that it has just lost, so that it can still store
        // its offset there.
        let is_kept = |cursor| self.in_flight.hides_reassignment(cursor, client, step.tick);
        for &partition in group.members().values().flat_map(|owner| &owner.partitions) {
            if cursor_of(address, partition).is_some_and(is_kept)
                && !reply.partitions.contains(&partition)
            {
                reply.partitions.push(partition);
            }
        }
        reply.encode()
    }

    /// Returns the partition id for an empty reply if a 0.11 poll must get no messages. The special
    /// id `RESYNC` makes the member ask for its assignment again.
    pub(super) fn empty_poll_reply(
        &mut self,
        step: &Step<'_>,
        target: Target,
        member: ClientId,
        strategy: Strategy,
    ) -> Option<u32> {
        self.refresh_assignments(step);
        let cursor = target.cursor();
        let connected = step.sessions.connected(member);
        self.assignments.record_poll(cursor, member);
        if self.assignments.take_must_resync(cursor, member, connected)
            || target.ownership != Ownership::Full
        {
            return Some(PolledMessages::RESYNC);
        }
        let is_paused = strategy == Strategy::Next && self.moving.contains(&cursor);
        // Without the pause, this poll would have returned the messages in flight again, which
        // counts as a reread.
        if is_paused && self.in_flight.has_in_flight(cursor, member) {
            self.assignments.record_reread(cursor, member);
        }
        (is_paused || self.is_served_to_another(cursor, member, strategy))
            .then(|| target.group.unpack().map_or(0, |key| key.partition))
    }

    /// Whether a read must find nothing, because another member or a worker has the next messages.
    pub(super) fn is_served_to_another(
        &self,
        cursor: Cursor,
        reader: ClientId,
        strategy: Strategy,
    ) -> bool {
        self.in_flight
            .is_in_flight_elsewhere(cursor, reader, strategy)
            || strategy == Strategy::Next && self.leases.is_taken(cursor)
    }

    /// Forwards a poll to its partition. The messages that it finds are in flight for `member`.
    pub(super) fn forward_poll(
        &mut self,
        step: &mut Step<'_>,
        wait: Wait,
        group: GroupId,
        preconditions: Terms,
        member: ClientId,
        query: PollQuery,
    ) {
        let token =
            step.send_to_partition(wait, group, preconditions, |token| PartitionInput::Poll {
                token,
                group,
                query,
            });
        let state = step.metadata.state();
        self.in_flight
            .record_poll(token, group, member, &query, state);
    }

    /// Decides what a store of `offset` may change, or returns `None` to refuse it here. A former
    /// owner must not undo another member's progress. But a client retries a refused store for
    /// ever, so a stale store is accepted without effect where possible.
    pub(super) fn store_mode(
        &mut self,
        step: &Step<'_>,
        target: Target,
        member: ClientId,
        offset: u64,
    ) -> Option<StoreMode> {
        let cursor = target.cursor();
        let is_owner = target.ownership != Ownership::None;
        // A 0.11 client polls at its own node, so only that node knows its in-flight messages.
        let may_poll_elsewhere = step.sessions.connected(member) == Connected::Elsewhere;
        let may_finish = self.in_flight.reaches_offset(cursor, member, offset)
            || may_poll_elsewhere && self.has_just_lost(step, cursor, member);
        let found = membership_status(step.metadata.state(), cursor, member);
        let delivery = found.and_then(|_| self.assignments.delivery(cursor, member));
        let (Some((incarnation, _)), Some(delivery)) = (found, delivery) else {
            return (is_owner || may_finish).then_some(StoreMode::Overwrite);
        };
        delivery.update_incarnation(incarnation, step.tick);
        // The store of an offset from before a purge is discarded. That must expire for a member of
        // another node: it may have read new messages there, and could otherwise never store their
        // offsets.
        let still_counts = |tick| !may_poll_elsewhere || is_recent(step, tick);
        if delivery
            .purged_at(offset, may_poll_elsewhere)
            .is_some_and(still_counts)
        {
            return Some(StoreMode::Discard);
        }
        if target.ownership == Ownership::Full {
            delivery.record_store(offset, may_poll_elsewhere);
        }
        Some(if is_owner {
            // A store that only reports how far the member has read must not rewind the group.
            if delivery.is_end_of_read(offset) {
                StoreMode::Raise
            } else {
                StoreMode::Overwrite
            }
        } else if may_finish {
            StoreMode::Raise
        } else {
            StoreMode::Confirm
        })
    }

    fn has_just_lost(&self, step: &Step<'_>, cursor: Cursor, member: ClientId) -> bool {
        let lost_at = self.assignments.lost_at(cursor, member);
        lost_at.is_some_and(|tick| is_recent(step, tick))
    }

    /// Records that a member was told which node to poll with auto-commit.
    pub(super) fn on_poll_routed(&mut self, cursor: Cursor, member: ClientId) {
        if let Some(delivery) = self.assignments.delivery(cursor, member) {
            delivery.on_poll_routed();
        }
    }

    /// Whether the member has just lost a partition from which it has read nothing. Another node
    /// would mistake its store for the completion of in-flight messages.
    pub(super) fn has_just_lost_unread(
        &mut self,
        step: &Step<'_>,
        cursor: Cursor,
        member: ClientId,
    ) -> bool {
        let delivery = self.assignments.delivery(cursor, member);
        let may_have_read = delivery.is_some_and(|delivery| delivery.may_have_read());
        !may_have_read && self.has_just_lost(step, cursor, member)
    }

    pub(super) fn on_tick(&mut self, step: &mut Step<'_>) {
        self.refresh_assignments(step);
        let is_due = step.tick.is_multiple_of(REVOCATION_TICKS);
        if is_due {
            self.check_in_flight(step);
            for (client, epoch) in members::members_to_log_out(step) {
                step.end_session(client, epoch);
            }
        }
        if !step.metadata.replica().is_primary() {
            self.moving.clear();
        } else if is_due && !step.metadata.is_evening_out() {
            // Neither check runs while a rebalance is being committed (`is_evening_out`).
            self.check_revocations(step);
            self.check_balance(step);
        }
        if step.tick.is_multiple_of(MEMBER_TICKS) && !step.metadata.is_recovering() {
            self.end_lost_members(step);
        }
    }

    /// Stops waiting for in-flight messages that have delayed a move for too long. For the other
    /// moves it asks the shard for the stored offsets, since a member may have stored through
    /// another node.
    fn check_in_flight(&mut self, step: &mut Step<'_>) {
        let timeout = rebalance_ticks(step.policy);
        self.in_flight.expire(timeout, &self.assignments, step.tick);
        let moved = self.in_flight.moved();
        if !moved.is_empty() {
            let token = step.pending.add(Wait::StoredOffsets);
            let ask = shard::Input::Ask(token, Question::StoredOffsets(moved));
            step.send_to_shard(ask);
        }
    }

    /// Completes each pending revocation whose owner has no messages in flight.
    fn check_revocations(&mut self, step: &mut Step<'_>) {
        for pending in step.metadata.state().pending_revocations() {
            let key = pending.key;
            let cursor = cursor_of((key.stream, key.topic, key.group), key.partition);
            if !cursor.is_some_and(|cursor| self.in_flight.has_in_flight(cursor, key.client)) {
                step.send_to_metadata(Input::CompleteRevocation(key));
            }
        }
    }

    /// Rebalances uneven groups, moving all of a group's partitions at once. It first waits for the
    /// in-flight messages of 0.11 members, because they may store at an Apache Iggy node, which
    /// refuses a former owner.
    fn check_balance(&mut self, step: &mut Step<'_>) {
        self.moving.clear();
        for (address, partitions) in step.metadata.uneven_groups() {
            let mut has_in_flight = false;
            for cursor in partitions.iter().filter_map(|id| cursor_of(address, *id)) {
                self.moving.insert(cursor);
                has_in_flight |= self.in_flight.pause(cursor, &self.assignments, step.tick);
            }
            if !has_in_flight {
                step.work.push_back(Work::Rebalance(address));
            }
        }
    }

    /// Logs out 0.11 members that have sent nothing (are "silent") for 1.2 client heartbeat
    /// intervals (spec chapter 07 section 10.1), or that are no longer connected.
    ///
    /// A mistaken logout only costs a rebalance. It names the epoch, so it cannot end a later
    /// login.
    fn end_lost_members(&mut self, step: &mut Step<'_>) {
        let metadata = step.metadata;
        let now = step.tick;
        let heartbeat = step.policy.heartbeat_ticks;
        // The check interval is subtracted, or the logout could come later than 1.2 intervals.
        let timeout = (heartbeat + heartbeat / 5)
            .saturating_sub(MEMBER_TICKS)
            .max(heartbeat);
        let is_primary = metadata.replica().is_primary();
        // Idle peers send only a few frames within the replica heartbeat timeout, so a shorter
        // timeout would take them for dead.
        let peer_timeout = u64::from(metadata.replica().config().timers.heartbeat);
        let gone = metadata.gone_peers();
        let mut unlocated = UnlocatedMembers::default();
        for client in metadata.state().members() {
            let Some(epoch) = metadata.session(client).map(|session| session.epoch) else {
                // An Apache Iggy primary has evicted the session but left its memberships. A logout
                // with any epoch ends them.
                if is_primary {
                    step.end_session(client, 1);
                }
                continue;
            };
            // Sessions of protocol 0.12 expire elsewhere, once their client shows no sign of life.
            if v12::is_key(client) {
                continue;
            }
            if let Some(id) = step.sessions.v11_connection_of(client) {
                let bound = step.sessions.bound(id);
                if bound.is_some_and(|bound| bound.epoch == epoch)
                    && node_of(metadata, client).is_none()
                {
                    unlocated.add_here(epoch);
                }
                let last_active = step.sessions.get(id).map_or(now, |it| it.last_active);
                if step.policy.evicts_silent_members
                    && now - last_active > timeout
                    && let Some(epoch) = members::notify_evicted_client(step, client)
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
                Some(node) => (Some(node), self.last_heard.get(&node).copied().unwrap_or(0)),
                None => unlocated.add_elsewhere(epoch, &self.unlocated, now),
            };
            // If a node's links have closed, it has lost its clients too. A node that merely sends
            // nothing may still have them, so the primary waits for the timeout.
            let is_gone = node.is_some_and(|node| gone.contains(node));
            if is_primary && (is_gone || now - absent_since > timeout.max(peer_timeout)) {
                step.end_session(client, epoch);
            }
        }
        self.unlocated = unlocated;
    }

    pub(super) fn check_invariants(&self, pending: &Pending, metadata: &MetadataPlane) {
        self.in_flight
            .check_invariants(|token| pending.contains(token));
        self.assignments.check_invariants();
        if self.refreshed_at == metadata.commit_min() {
            self.in_flight.check_members(metadata.state());
            self.assignments.check_members(metadata.state());
        }
    }

    /// Names something that is still kept for clients, which is a leak once all are gone.
    pub(super) fn find_leak(&self) -> Leak {
        let moving = first_leak([("a paused partition", self.moving.len())]);
        self.in_flight
            .find_leak()
            .or(self.assignments.find_leak())
            .or(moving)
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

pub(super) fn rebalance_ticks(policy: &Policy) -> u64 {
    policy.rebalance_micros.div_ceil(TICK_MICROS)
}
