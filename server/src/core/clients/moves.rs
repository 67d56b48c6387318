//! The past of each 0.11 member of a consumer group: which partitions it has gained and lost, and
//! how it has read them. Metadata has only the present assignment, so the node compares it with the
//! one that it saw last.

use std::collections::{BTreeMap, BTreeSet};

use biplane_metadata_plane::state::{GroupAddress, MetadataState};
use biplane_partition_plane::ConsumerKey;
use biplane_wire::{ClientId, v12};

use super::delivery::{Batch, Delivery};
use crate::core::invariants::{Leftover, first_left};
use crate::core::shard::Cursor;

/// One membership.
#[derive(Default)]
struct Share {
    /// The creation time of the topic, and the generation of the group.
    version: (u64, u64),
    pollable: BTreeSet<u32>,
    /// The tick at which the member lost each of these partitions.
    lost: BTreeMap<u32, u64>,
    /// The member has a partition of which this node has not told it.
    has_gained: bool,
    /// The member has asked this node for its partitions.
    has_synced: bool,
    /// By partition.
    deliveries: BTreeMap<u32, Delivery>,
    polling: Polling,
}

/// How a member has polled at this node, in all partitions of its group.
#[derive(Clone, Copy, Default)]
pub(super) struct Polling {
    pub(super) count: u64,
    /// It has asked for the same messages twice by `next`, so it may never store its last ones.
    pub(super) rereads: bool,
}

/// Where a member has the connection on which it joined.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Connected {
    Here,
    Elsewhere,
}

#[derive(Default)]
pub(super) struct Moves(BTreeMap<(ClientId, GroupAddress), Share>);

/// The consumer group and the number of the partition.
fn locate(cursor: Cursor) -> Option<(GroupAddress, u32)> {
    let (group, ConsumerKey::Group(id)) = cursor else {
        return None;
    };
    let key = group.unpack()?;
    Some(((key.stream, key.topic, id.into()), key.partition))
}

impl Moves {
    pub(super) fn follow(&mut self, state: &MetadataState, now: u64) {
        let mut before = std::mem::take(&mut self.0);
        let mut update = |client, address: GroupAddress| {
            let topic = state.streams().topic_by_id(address.0, address.1)?;
            let group = topic.groups().get(&address.2)?;
            let (_, member) = group.member_of(client)?;
            let version = (topic.created_at, group.generation);
            let known = before.remove(&(client, address));
            let Some(mut share) = known.filter(|share| share.version.0 == version.0) else {
                let pollable = member.pollable().collect();
                return Some(Share {
                    version,
                    pollable,
                    ..Share::default()
                });
            };
            if std::mem::replace(&mut share.version, version) != version {
                let earlier = std::mem::replace(&mut share.pollable, member.pollable().collect());
                share.has_gained |= !share.pollable.is_subset(&earlier);
                for &partition in earlier.difference(&share.pollable) {
                    share.lost.insert(partition, now);
                    share.deliveries.entry(partition).or_default().note_loss();
                }
            }
            Some(share)
        };
        for client in state.members().filter(|client| !v12::is_key(*client)) {
            for address in state.memberships_of(client) {
                if let Some(share) = update(client, address) {
                    self.0.insert((client, address), share);
                }
            }
        }
    }

    /// The membership, and the number of the partition.
    fn share_mut(&mut self, cursor: Cursor, member: ClientId) -> Option<(&mut Share, u32)> {
        let (address, partition) = locate(cursor)?;
        Some((self.0.get_mut(&(member, address))?, partition))
    }

    /// `None` unless the client is a 0.11 member. The partition must exist.
    pub(super) fn delivery(&mut self, cursor: Cursor, member: ClientId) -> Option<&mut Delivery> {
        let (share, partition) = self.share_mut(cursor, member)?;
        Some(share.deliveries.entry(partition).or_default())
    }

    pub(super) fn polling(&self, cursor: Cursor, member: ClientId) -> Polling {
        let share = locate(cursor).and_then(|(address, _)| self.0.get(&(member, address)));
        share.map(|share| share.polling).unwrap_or_default()
    }

    /// A poll arrives, whether or not it will be served.
    pub(super) fn note_poll(&mut self, cursor: Cursor, member: ClientId) {
        if let Some((share, _)) = self.share_mut(cursor, member) {
            share.polling.count += 1;
        }
    }

    /// Only a pause keeps a poll from bringing the member its work again.
    pub(super) fn note_reread(&mut self, cursor: Cursor, member: ClientId) {
        if let Some((share, _)) = self.share_mut(cursor, member) {
            share.polling.rereads = true;
        }
    }

    pub(super) fn note_batch(&mut self, cursor: Cursor, member: ClientId, batch: Batch, now: u64) {
        if let Some((share, partition)) = self.share_mut(cursor, member) {
            let delivery = share.deliveries.entry(partition).or_default();
            delivery.follow(batch.incarnation, now);
            share.polling.rereads |= delivery.is_repeated_by(batch);
            delivery.note_batch(batch, share.pollable.contains(&partition));
        }
    }

    /// A member is told its partitions.
    pub(super) fn note_sync(&mut self, member: ClientId, address: GroupAddress) {
        if let Some(share) = self.0.get_mut(&(member, address)) {
            share.has_synced = true;
            share.has_gained = false;
        }
    }

    /// Whether a poll must send its member to learn of a new partition. True once, because each
    /// resync restarts the client's round robin. A member that never syncs picks its partitions
    /// itself, and would only lose a poll.
    pub(super) fn take_gain(&mut self, cursor: Cursor, member: ClientId, at: Connected) -> bool {
        self.share_mut(cursor, member).is_some_and(|(share, _)| {
            std::mem::take(&mut share.has_gained)
                && (share.has_synced || at == Connected::Elsewhere)
        })
    }

    /// The tick at which a member last lost this partition.
    pub(super) fn lost_at(&self, cursor: Cursor, member: ClientId) -> Option<u64> {
        let (address, partition) = locate(cursor)?;
        self.0
            .get(&(member, address))?
            .lost
            .get(&partition)
            .copied()
    }

    pub(super) fn check_invariants(&self) {
        for share in self.0.values() {
            for (partition, delivery) in &share.deliveries {
                delivery.check_invariants(share.lost.contains_key(partition));
            }
        }
    }

    /// `state` is the one that was followed last.
    pub(super) fn check_members(&self, state: &MetadataState) {
        for (client, address) in self.0.keys() {
            assert!(
                state.memberships_of(*client).any(|group| group == *address),
                "a share ends with its membership"
            );
        }
    }

    pub(super) fn leftover(&self) -> Leftover {
        first_left([("the share of a member", self.0.len())])
    }
}
