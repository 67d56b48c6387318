//! Keeps the history of each 0.11 consumer group member: which partitions it has gained and lost,
//! and how it has polled them. The node needs this to tell a member about new partitions, and to
//! recognise a stale request to store an offset. The metadata has only the current assignment, so
//! the node compares each assignment with the one before.
//!
//! A member *syncs* by asking for its assignment with `SyncConsumerGroup`. A poll with strategy
//! `Next` starts after the group's stored offset.
//!
//! The assertions call a member's history its *share*.

use std::collections::{BTreeMap, BTreeSet};

use biplane_metadata_plane::state::{GroupAddress, MetadataState};
use biplane_partition_plane::ConsumerKey;
use biplane_wire::{ClientId, v12};

use super::delivery::{Delivery, ServedRange};
use crate::invariants::{Leak, first_leak};
use crate::shard::Cursor;

/// The history of one client in one consumer group.
#[derive(Default)]
struct MemberHistory {
    /// The creation time of the topic, and the group's generation, which rises with every change of
    /// its assignment.
    version: (u64, u64),
    /// The partitions that the member may poll: those that it owns, except any under revocation.
    pollable: BTreeSet<u32>,
    /// The tick at which the member lost each of these partitions.
    lost: BTreeMap<u32, u64>,
    /// The member has gained a partition that this node has not told it about.
    has_gained: bool,
    /// The member has asked this node for its partitions.
    has_synced: bool,
    /// What the member was served, by partition.
    deliveries: BTreeMap<u32, Delivery>,
    polling: PollHistory,
}

/// How a member has polled at this node, in all partitions of its group.
#[derive(Clone, Copy, Default)]
pub(super) struct PollHistory {
    pub(super) count: u64,
    /// The member has polled the same messages twice with strategy `Next`, so it may never store
    /// the offset of its last ones.
    pub(super) rereads_messages: bool,
}

/// Whether the connection on which a member joined is at this node or at another one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Connected {
    Here,
    Elsewhere,
}

#[derive(Default)]
pub(super) struct AssignmentHistory(BTreeMap<(ClientId, GroupAddress), MemberHistory>);

/// Returns the consumer group and the partition id of a cursor.
fn locate(cursor: Cursor) -> Option<(GroupAddress, u32)> {
    let (group, ConsumerKey::Group(id)) = cursor else {
        return None;
    };
    let key = group.unpack()?;
    Some(((key.stream, key.topic, id.into()), key.partition))
}

impl AssignmentHistory {
    /// Compares the assignments in `state` with the previous ones, and records gains and losses.
    pub(super) fn refresh(&mut self, state: &MetadataState, now: u64) {
        let mut before = std::mem::take(&mut self.0);
        let mut update = |client, address: GroupAddress| {
            let topic = state.streams().topic_by_id(address.0, address.1)?;
            let group = topic.groups().get(&address.2)?;
            let (_, member) = group.member_of(client)?;
            let version = (topic.created_at, group.generation);
            let known = before.remove(&(client, address));
            // A topic that was created again under the same id starts without a history.
            let Some(mut membership) = known.filter(|membership| membership.version.0 == version.0)
            else {
                let pollable = member.pollable().collect();
                return Some(MemberHistory {
                    version,
                    pollable,
                    ..MemberHistory::default()
                });
            };
            if std::mem::replace(&mut membership.version, version) != version {
                let earlier =
                    std::mem::replace(&mut membership.pollable, member.pollable().collect());
                membership.has_gained |= !membership.pollable.is_subset(&earlier);
                for &partition in earlier.difference(&membership.pollable) {
                    membership.lost.insert(partition, now);
                    membership
                        .deliveries
                        .entry(partition)
                        .or_default()
                        .on_partition_lost();
                }
            }
            Some(membership)
        };
        for client in state.members().filter(|client| !v12::is_key(*client)) {
            for address in state.memberships_of(client) {
                if let Some(membership) = update(client, address) {
                    self.0.insert((client, address), membership);
                }
            }
        }
    }

    /// Returns the membership and the partition id.
    fn membership_mut(
        &mut self,
        cursor: Cursor,
        member: ClientId,
    ) -> Option<(&mut MemberHistory, u32)> {
        let (address, partition) = locate(cursor)?;
        Some((self.0.get_mut(&(member, address))?, partition))
    }

    /// Returns what a 0.11 member was served, or `None` for any other client. The partition must
    /// exist.
    pub(super) fn delivery(&mut self, cursor: Cursor, member: ClientId) -> Option<&mut Delivery> {
        let (membership, partition) = self.membership_mut(cursor, member)?;
        Some(membership.deliveries.entry(partition).or_default())
    }

    pub(super) fn polling(&self, cursor: Cursor, member: ClientId) -> PollHistory {
        let membership = locate(cursor).and_then(|(address, _)| self.0.get(&(member, address)));
        membership
            .map(|membership| membership.polling)
            .unwrap_or_default()
    }

    /// Counts a poll, whether or not it will be served.
    pub(super) fn record_poll(&mut self, cursor: Cursor, member: ClientId) {
        if let Some((membership, _)) = self.membership_mut(cursor, member) {
            membership.polling.count += 1;
        }
    }

    /// Records a poll that would have returned the member's in-flight messages again, had the
    /// partition not been paused. A partition that a rebalance is about to move is paused: polls
    /// with strategy `Next` find no messages there.
    pub(super) fn record_reread(&mut self, cursor: Cursor, member: ClientId) {
        if let Some((membership, _)) = self.membership_mut(cursor, member) {
            membership.polling.rereads_messages = true;
        }
    }

    pub(super) fn record_batch(
        &mut self,
        cursor: Cursor,
        member: ClientId,
        batch: ServedRange,
        now: u64,
    ) {
        if let Some((membership, partition)) = self.membership_mut(cursor, member) {
            let delivery = membership.deliveries.entry(partition).or_default();
            delivery.update_incarnation(batch.incarnation, now);
            membership.polling.rereads_messages |= delivery.is_repeated_by(batch);
            delivery.record_batch(batch, membership.pollable.contains(&partition));
        }
    }

    /// Records that a member was told its partitions.
    pub(super) fn record_assignment_sent(&mut self, member: ClientId, address: GroupAddress) {
        if let Some(membership) = self.0.get_mut(&(member, address)) {
            membership.has_synced = true;
            membership.has_gained = false;
        }
    }

    /// Whether the reply to a poll must tell its member to sync again, to learn of a new partition.
    /// It is true only once, because each sync restarts the client's round robin over its
    /// partitions. A member that never syncs picks its partitions itself, and would only lose a
    /// poll. A member that is connected elsewhere may have synced there, so it is always told.
    pub(super) fn take_must_resync(
        &mut self,
        cursor: Cursor,
        member: ClientId,
        at: Connected,
    ) -> bool {
        self.membership_mut(cursor, member)
            .is_some_and(|(membership, _)| {
                std::mem::take(&mut membership.has_gained)
                    && (membership.has_synced || at == Connected::Elsewhere)
            })
    }

    /// Returns the tick at which a member last lost this partition.
    pub(super) fn lost_at(&self, cursor: Cursor, member: ClientId) -> Option<u64> {
        let (address, partition) = locate(cursor)?;
        self.0
            .get(&(member, address))?
            .lost
            .get(&partition)
            .copied()
    }

    pub(super) fn check_invariants(&self) {
        for membership in self.0.values() {
            for (partition, delivery) in &membership.deliveries {
                delivery.check_invariants(membership.lost.contains_key(partition));
            }
        }
    }

    /// `state` must be the state of the last `refresh`.
    pub(super) fn check_members(&self, state: &MetadataState) {
        for (client, address) in self.0.keys() {
            assert!(
                state.memberships_of(*client).any(|group| group == *address),
                "a share ends with its membership"
            );
        }
    }

    /// Names what is still kept for clients, which is a leak once all of them are gone.
    pub(super) fn find_leak(&self) -> Leak {
        first_leak([("the share of a member", self.0.len())])
    }
}
