//! Consumer groups: partitions change hands once their owner has stored what it was served
//! (chapter 05 section 6.3), uneven shares are evened out, and members whose client is gone are
//! logged out.

use biplane_metadata_plane::io::Input;
use biplane_metadata_plane::revocation::RevocationKey;
use biplane_metadata_plane::state::GroupAddress;
use biplane_partition_plane::ConsumerKey;
use biplane_vsr::mutated;
use biplane_wire::request::ConsumerGroupRequest;
use biplane_wire::{GroupId, v12};

use super::context::{Clients, Work};
use super::members::node_of;
use super::session::Wait;
use super::unplaced::Unplaced;
use crate::core::shard::{self, Claim, Question};

/// Ticks between two checks of pending revocations, and of members.
const REVOCATION_TICKS: u64 = 10;
const MEMBER_TICKS: u64 = 20;
const TICK_MICROS: u64 = 10_000;
/// The longest revocation of a 0.12 member. Its reader learns of it within a second, stores its
/// position, and drops what it has read ahead, so it may never store all that it was served.
const READER_REVOCATION_MICROS: u64 = 3_000_000;

fn claim(key: &RevocationKey) -> Option<Claim> {
    claim_on((key.stream, key.topic, key.group), key.partition)
}

fn claim_on((stream, topic, group): GroupAddress, partition: u32) -> Option<Claim> {
    Some(Claim {
        group: GroupId::partition(stream, topic, partition)?,
        consumer_group: u32::try_from(group).ok()?,
        is_owned: true,
    })
}

impl Clients<'_> {
    /// Every partition of the consumer group's topic; none when the group does not exist.
    pub(super) fn claims_of(&self, target: &ConsumerGroupRequest<'_>) -> Vec<Claim> {
        let streams = self.metadata.state().streams();
        let Ok((stream, topic)) = streams.topic(&target.stream, &target.topic) else {
            return Vec::new();
        };
        let group = topic.group(&target.group);
        let claim = |partition| {
            Some(Claim {
                group: GroupId::partition(stream.id, topic.id, partition)?,
                consumer_group: u32::try_from(group?.id).ok()?,
                is_owned: group?.is_owned(partition),
            })
        };
        topic
            .partition_ids()
            .into_iter()
            .filter_map(claim)
            .collect()
    }

    pub(super) fn tend_consumer_groups(&mut self) {
        if !self.metadata.replica().is_primary() {
            self.sessions.uneven.clear();
            self.sessions.moving.clear();
        } else if self.tick.is_multiple_of(REVOCATION_TICKS) && !self.metadata.is_evening_out() {
            self.check_revocations();
            self.check_shares();
        }
        if self.tick.is_multiple_of(MEMBER_TICKS) && !self.metadata.is_recovering() {
            self.end_lost_members();
        }
    }

    /// A revocation completes when the rebalance takes too long, or when the old owner has stored
    /// what it was served (chapter 06 section 11.5).
    fn check_revocations(&mut self) {
        let (mut keys, known) = (Vec::new(), std::mem::take(&mut self.sessions.revoking));
        for pending in self.metadata.state().pending_revocations() {
            let name = (pending.key, pending.created_at);
            let since = known.get(&name).copied().unwrap_or(self.tick);
            self.sessions.revoking.insert(name, since);
            // The timestamp may lie in the future.
            let watched = (self.tick - since) * TICK_MICROS;
            let age = self
                .wall_micros
                .saturating_sub(pending.created_at)
                .max(watched);
            let is_dropped = v12::is_key(pending.key.client) && age >= READER_REVOCATION_MICROS;
            match is_dropped || age >= self.policy.rebalance_micros {
                true => self.tell_metadata(Input::CompleteRevocation(pending.key)),
                false => keys.push(pending.key),
            }
        }
        if !keys.is_empty() {
            let question = Question::InFlight(keys.iter().filter_map(claim).collect());
            let token = self.sessions.wait(Wait::Revocations(keys));
            self.work
                .push_back(Work::Shard(shard::Input::Ask(token, question)));
        }
    }

    /// Partitions of an uneven group move on the same terms as revoked ones, but all at once.
    fn check_shares(&mut self) {
        let known = std::mem::take(&mut self.sessions.uneven);
        self.sessions.moving.clear();
        for (address, partitions) in self.metadata.uneven_groups() {
            let since = known.get(&address).copied().unwrap_or(self.tick);
            self.sessions.uneven.insert(address, since);
            if (self.tick - since) * TICK_MICROS >= self.policy.rebalance_micros {
                self.even_out(address, &[]);
                continue;
            }
            let claims: Vec<Claim> = partitions
                .iter()
                .filter_map(|it| claim_on(address, *it))
                .collect();
            let moving = claims
                .iter()
                .map(|it| (it.group, ConsumerKey::Group(it.consumer_group)));
            self.sessions.moving.extend(moving);
            // Not at the first check, when earlier polls may still be under way.
            if since < self.tick {
                let token = self.sessions.wait(Wait::EvenOut(address));
                let ask = shard::Input::Ask(token, Question::InFlight(claims));
                self.work.push_back(Work::Shard(ask));
            }
        }
    }

    pub(super) fn even_out(&mut self, group: GroupAddress, busy: &[(GroupId, u32)]) {
        if busy.is_empty() {
            self.work.push_back(Work::EvenOut(group));
        }
    }

    pub(super) fn complete_revocations(
        &mut self,
        keys: Vec<RevocationKey>,
        busy: &[(GroupId, u32)],
    ) {
        for key in keys {
            if claim(&key).is_some_and(|it| !busy.contains(&(it.group, it.consumer_group))) {
                self.tell_metadata(Input::CompleteRevocation(key));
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
            let absent_since = match node_of(metadata, client) {
                Some(node) if node == self.policy.identity.replica => {
                    self.end_session(client, epoch);
                    continue;
                }
                Some(node) => self.sessions.heard.get(&node).copied().unwrap_or(0),
                None => unplaced.add_elsewhere(epoch, &self.sessions.unplaced, now),
            };
            if is_primary && now - absent_since > timeout.max(peer_timeout) {
                self.end_session(client, epoch);
            }
        }
        self.sessions.unplaced = unplaced;
    }
}
