//! Consumer groups: partitions change hands once their owner has stored what it was served
//! (chapter 05 section 6.3), uneven shares are evened out, and members whose client is gone are
//! logged out.

use biplane_metadata_plane::io::Input;
use biplane_metadata_plane::state::GroupAddress;
use biplane_metadata_plane::state::groups::Group;
use biplane_partition_plane::ConsumerKey;
use biplane_vsr::constants::TICK_MICROS;
use biplane_vsr::mutated;
use biplane_wire::request::ConsumerGroupRequest;
use biplane_wire::response::SyncReply;
use biplane_wire::{ClientId, Codec as _, GroupId, v12};

use super::context::{Clients, Work};
use super::members::node_of;
use super::moves::Connected;
use super::session::Wait;
use super::unplaced::Unplaced;
use crate::core::shard::{self, Cursor, Question};

/// Ticks between two checks of holds and pending revocations, and of members.
const REVOCATION_TICKS: u64 = 10;
const MEMBER_TICKS: u64 = 20;

fn cursor_of((stream, topic, group): GroupAddress, partition: u32) -> Option<Cursor> {
    let key = ConsumerKey::Group(u32::try_from(group).ok()?);
    Some((GroupId::partition(stream, topic, partition)?, key))
}

impl<'a> Clients<'a> {
    fn find_group(&self, target: &ConsumerGroupRequest<'_>) -> Option<(GroupAddress, &'a Group)> {
        let streams = self.metadata.state().streams();
        let (stream, topic) = streams.topic(&target.stream, &target.topic).ok()?;
        let group = topic.group(&target.group)?;
        Some(((stream.id, topic.id, group.id), group))
    }

    fn rebalance_ticks(&self) -> u64 {
        self.policy.rebalance_micros.div_ceil(TICK_MICROS)
    }

    /// Brings holds and moves up to the committed metadata, before a request is judged by them.
    pub(super) fn follow_assignments(&mut self) {
        let applied = self.metadata.commit_min();
        if std::mem::replace(&mut self.sessions.followed, applied) != applied {
            self.sessions.holds.follow(self.metadata.state(), self.tick);
            self.sessions.moves.follow(self.metadata.state(), self.tick);
        }
    }

    /// The partitions that a join leaves with their owners for now, ascending.
    pub(super) fn partitions_in_work(&mut self, target: &ConsumerGroupRequest<'_>) -> Vec<u32> {
        self.follow_assignments();
        let Some((address, group)) = self.find_group(target) else {
            return Vec::new();
        };
        let mut in_work = Vec::new();
        for member in group.members().values() {
            let has_work = |cursor| self.sessions.holds.has_work(cursor, member.client);
            let owned = member.partitions.iter().copied();
            in_work.extend(owned.filter(|id| cursor_of(address, *id).is_some_and(has_work)));
        }
        in_work.sort_unstable();
        in_work
    }

    /// The body of the reply to SyncConsumerGroup; empty for a client that is no member.
    pub(super) fn sync_group(
        &mut self,
        client: ClientId,
        target: &ConsumerGroupRequest<'_>,
    ) -> Vec<u8> {
        self.follow_assignments();
        let body = self.metadata.state().sync_group(client, target);
        let (Some((address, group)), Ok(mut reply)) =
            (self.find_group(target), SyncReply::decode(&body))
        else {
            return body;
        };
        if !v12::is_key(client) {
            self.sessions.moves.note_sync(client, address);
            return body;
        }
        let is_kept = |cursor| self.sessions.holds.delays_notice(cursor, client, self.tick);
        for &partition in group.members().values().flat_map(|owner| &owner.partitions) {
            if cursor_of(address, partition).is_some_and(is_kept)
                && !reply.partitions.contains(&partition)
            {
                reply.partitions.push(partition);
            }
        }
        reply.encode()
    }

    /// Whether a member that has lost a partition may still store `offset` there.
    pub(super) fn may_finish(&self, cursor: Cursor, member: ClientId, offset: u64) -> bool {
        // A 0.11 client polls at its own node, which knows the work and holds the partition.
        let was_served_elsewhere = self.sessions.connected(member) == Connected::Elsewhere;
        let lost_at = self.sessions.moves.lost_at(cursor, member);
        let is_recent = lost_at.is_some_and(|tick| self.tick - tick < self.rebalance_ticks());
        self.sessions.holds.covers(cursor, member, offset) || was_served_elsewhere && is_recent
    }

    pub(super) fn tend_consumer_groups(&mut self) {
        self.follow_assignments();
        let is_due = self.tick.is_multiple_of(REVOCATION_TICKS);
        if is_due {
            self.check_holds();
        }
        if !self.metadata.replica().is_primary() {
            self.sessions.moving.clear();
        } else if is_due && !self.metadata.is_evening_out() {
            self.check_revocations();
            self.check_shares();
        }
        if self.tick.is_multiple_of(MEMBER_TICKS) && !self.metadata.is_recovering() {
            self.end_lost_members();
        }
    }

    /// Ends the holds at their limit, and looks for stores that went through another node.
    fn check_holds(&mut self) {
        let timeout = self.rebalance_ticks();
        self.sessions.holds.expire(timeout, self.tick);
        let moved = self.sessions.holds.moved();
        if !moved.is_empty() {
            let token = self.sessions.wait(Wait::StoredOffsets);
            let ask = shard::Input::Ask(token, Question::Stored(moved));
            self.work.push_back(Work::Shard(ask));
        }
    }

    /// A revocation completes when its owner's hold has ended.
    fn check_revocations(&mut self) {
        for pending in self.metadata.state().pending_revocations() {
            let key = pending.key;
            let cursor = cursor_of((key.stream, key.topic, key.group), key.partition);
            if !cursor.is_some_and(|cursor| self.sessions.holds.has_work(cursor, key.client)) {
                self.tell_metadata(Input::CompleteRevocation(key));
            }
        }
    }

    /// Partitions of an uneven group move all at once. 0.11 members finish their work first,
    /// because they may store at a node of an older release, which refuses a former owner.
    fn check_shares(&mut self) {
        self.sessions.moving.clear();
        for (address, partitions) in self.metadata.uneven_groups() {
            let mut has_work = false;
            for cursor in partitions.iter().filter_map(|id| cursor_of(address, *id)) {
                self.sessions.moving.insert(cursor);
                has_work |= self.sessions.holds.pause(cursor, self.tick);
            }
            if !has_work {
                self.work.push_back(Work::EvenOut(address));
            }
        }
    }

    /// Logs out the 0.11 members that are silent here (chapter 07 section 10.1), or not connected.
    ///
    /// A mistaken logout costs a rebalance; the epoch protects a later login.
    fn end_lost_members(&mut self) {
        let (metadata, now) = (self.metadata, self.tick);
        let heartbeat = self.policy.heartbeat_ticks;
        // The next check would come too late for 1.2 heartbeat intervals.
        let timeout = (heartbeat + heartbeat / 5)
            .saturating_sub(MEMBER_TICKS)
            .max(heartbeat);
        let is_primary = metadata.replica().is_primary();
        // Idle peers are heard only a few times within this.
        let peer_timeout = u64::from(metadata.replica().config().timers.heartbeat);
        let gone = metadata.gone_peers();
        let mut unplaced = Unplaced::default();
        for client in metadata.state().members() {
            let Some(epoch) = metadata.session(client).map(|session| session.epoch) else {
                // The table has evicted it under an older primary. Any epoch ends its memberships.
                if is_primary {
                    self.end_session(client, 1);
                }
                continue;
            };
            if v12::is_key(client) {
                continue;
            }
            if let Some(id) = self.sessions.bound_on(client) {
                let bound = self.sessions.get(id).and_then(|session| session.bound);
                if bound.is_some_and(|bound| bound.epoch == epoch)
                    && node_of(metadata, client).is_none()
                {
                    unplaced.add_here(epoch);
                }
                let last_active = self.sessions.get(id).map_or(now, |it| it.last_active);
                if self.policy.evicts_silent_members
                    && now - last_active > timeout
                    && let Some(epoch) = self.tell_evicted(client)
                {
                    self.end_session(client, epoch);
                }
                continue;
            }
            if mutated!(LostMembersStay) {
                continue;
            }
            let (node, absent_since) = match node_of(metadata, client) {
                Some(node) if node == self.policy.identity.replica => {
                    self.end_session(client, epoch);
                    continue;
                }
                Some(node) => (
                    Some(node),
                    self.sessions.heard.get(&node).copied().unwrap_or(0),
                ),
                None => unplaced.add_elsewhere(epoch, &self.sessions.unplaced, now),
            };
            // A node whose links have closed has lost its clients too; a silent one may have them.
            let is_gone = node.is_some_and(|node| gone.contains(node));
            if is_primary && (is_gone || now - absent_since > timeout.max(peer_timeout)) {
                self.end_session(client, epoch);
            }
        }
        self.sessions.unplaced = unplaced;
    }
}
