//! Which partitions each 0.11 member of a consumer group has lately gained and lost. Metadata has
//! only the present assignment, so the node compares it with the one that it saw last.

use std::collections::{BTreeMap, BTreeSet};

use biplane_metadata_plane::state::{GroupAddress, MetadataState};
use biplane_partition_plane::ConsumerKey;
use biplane_wire::{ClientId, v12};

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
                let lost = earlier.difference(&share.pollable);
                share.lost.extend(lost.map(|partition| (*partition, now)));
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
        let share = locate(cursor).and_then(|(address, _)| self.0.get_mut(&(member, address)));
        share.is_some_and(|share| {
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
