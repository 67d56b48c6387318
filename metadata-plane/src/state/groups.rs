//! The state of a consumer group: its members, the partitions that each owns, and those that it
//! must give up. This state is replicated, so that all nodes agree on which client may poll which
//! partition.
//!
//! A group belongs to a topic, which never reuses a group id. A member is a client session, and its
//! key is the lowest number that was free in the group when it joined (protocol specification,
//! chapter 05, sections 6.1 to 6.3).

use std::collections::BTreeMap;

use biplane_wire::ClientId;

use super::ids::lowest_free;

/// A pending revocation: a partition that a member still owns, but must give up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revocation {
    /// The id of the partition that moves.
    pub partition: u32,
    /// Key of the member that gets it.
    pub target: u32,
    /// When the member joined whose arrival caused the move, in microseconds since the Unix epoch.
    pub created_at: u64,
}

/// One member of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The client id of the session that joined.
    pub client: ClientId,
    /// The ids of the owned partitions. Their order is the same on all replicas.
    pub partitions: Vec<u32>,
    /// The owned partitions that will move to another member.
    pub pending: Vec<Revocation>,
}

impl Member {
    /// A member that owns nothing.
    fn new(client: ClientId) -> Self {
        Self {
            client,
            partitions: Vec::new(),
            pending: Vec::new(),
        }
    }

    /// Whether the member owns `partition`, even with a pending revocation. It may then store
    /// consumer offsets.
    pub fn owns(&self, partition: u32) -> bool {
        self.partitions.contains(&partition)
    }

    /// Whether the member owns `partition` and need not give it up. It may then poll.
    pub fn may_poll(&self, partition: u32) -> bool {
        self.owns(partition) && !self.is_pending(partition)
    }

    /// The partitions that the member may poll, in the order of `partitions`.
    pub fn pollable(&self) -> impl Iterator<Item = u32> + '_ {
        self.partitions
            .iter()
            .copied()
            .filter(|partition| !self.is_pending(*partition))
    }

    pub(super) fn is_pending(&self, partition: u32) -> bool {
        self.pending
            .iter()
            .any(|entry| entry.partition == partition)
    }
}

/// One consumer group of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Id within the topic.
    pub id: u64,
    /// Name, unique within the topic.
    pub name: String,
    /// A counter that rises whenever partitions are assigned to members anew, as in Kafka.
    pub generation: u64,
    /// Members by key.
    pub(crate) members: BTreeMap<u32, Member>,
    /// Key of each client that is a member.
    keys: BTreeMap<ClientId, u32>,
}

impl Group {
    /// A group without members.
    pub(crate) fn new(id: u64, name: String) -> Self {
        Self {
            id,
            name,
            generation: 0,
            members: BTreeMap::new(),
            keys: BTreeMap::new(),
        }
    }

    /// Rebuilds a group from a snapshot. Returns `None` if two members have the same client id.
    pub(crate) fn restore(
        id: u64,
        name: String,
        generation: u64,
        members: BTreeMap<u32, Member>,
    ) -> Option<Self> {
        let keys: BTreeMap<ClientId, u32> = members
            .iter()
            .map(|(key, member)| (member.client, *key))
            .collect();
        let distinct = keys.len() == members.len();
        distinct.then_some(Self {
            id,
            name,
            generation,
            members,
            keys,
        })
    }

    /// Members by key, ascending.
    pub fn members(&self) -> &BTreeMap<u32, Member> {
        &self.members
    }

    /// Key and member of a client.
    pub fn member_of(&self, client: ClientId) -> Option<(u32, &Member)> {
        let key = *self.keys.get(&client)?;
        self.members.get(&key).map(|member| (key, member))
    }

    /// Adds a member that owns nothing yet. Returns false if the client is already a member.
    pub(crate) fn add_member(&mut self, client: ClientId) -> bool {
        if self.keys.contains_key(&client) {
            return false;
        }
        let key = lowest_free(&self.members);
        self.members.insert(key, Member::new(client));
        self.keys.insert(client, key);
        true
    }

    /// Removes a member, which leaves its partitions unowned. Returns false if the client is not a
    /// member.
    pub(crate) fn remove_member(&mut self, client: ClientId) -> bool {
        let Some(key) = self.keys.remove(&client) else {
            return false;
        };
        self.members.remove(&key);
        true
    }
}
