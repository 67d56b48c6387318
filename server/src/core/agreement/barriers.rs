//! Which partitions both ends of each link know, so that no frame reaches another incarnation.
//!
//! A *barrier* is a metadata `StateChunk` without a body, with the nonce [`MARK`] and a revision of
//! the topology in `offset`. It travels in the queue of the partitions, and says that no later
//! frame is of a partition that was deleted by that revision. It overtakes the backlog of the link,
//! so what waits there of such partitions is withdrawn first.

use std::collections::{BTreeMap, BTreeSet};

use biplane_metadata_plane::state::topology::TopologyChange;
use biplane_vsr::{Config, ReplicaSet, mutated};
use biplane_wire::{Command, GroupId, Message, ReplicaFrame, ReplicaId, StateChunkHeader};

use super::features::{Feature, Features};
use super::peers::{Peers, Support};
use crate::core::Output;
use crate::core::network::Ended;
use crate::core::shard::Input;

const MARK: u128 = u64::from_be_bytes(*b"biplane#") as u128;

/// The barriers of one link.
#[derive(Debug, Default)]
struct Link {
    sent: u64,
    received: u64,
    /// The tick at which the own one is repeated: a full queue may have dropped it.
    due: u64,
}

#[derive(Debug, Default)]
pub(super) struct Barriers {
    /// All shards have closed what was deleted by this revision.
    own: u64,
    /// What was deleted since.
    ended: Option<Ended>,
    links: BTreeMap<ReplicaId, Link>,
    /// What the shards were told of each peer; `None` if it has no barriers.
    told: BTreeMap<ReplicaId, Option<u64>>,
}

impl Barriers {
    pub(super) fn note_topology(&mut self, change: &TopologyChange) {
        match change {
            TopologyChange::Replaced => self.ended = Some(Ended::Any),
            TopologyChange::PartitionDeleted { group, .. } => {
                if let Ended::Groups(groups) =
                    self.ended.get_or_insert(Ended::Groups(BTreeSet::new()))
                {
                    groups.insert(*group);
                }
            }
            _ => {}
        }
    }

    /// The shards have all changes up to this revision; whether it is new.
    pub(super) fn set_own(&mut self, revision: u64, out: &mut Vec<Output>) -> bool {
        out.extend(self.ended.take().map(Output::Withdraw));
        std::mem::replace(&mut self.own, revision) != revision
    }

    /// A link began or ended.
    pub(super) fn on_link(&mut self, peer: ReplicaId) {
        self.links.remove(&peer);
    }

    /// Whether the frame is a barrier.
    pub(super) fn hear(&mut self, from: ReplicaId, frame: &ReplicaFrame) -> bool {
        match frame {
            ReplicaFrame::StateChunk(chunk) if chunk.header().nonce() == MARK => {
                let link = self.links.entry(from).or_default();
                // The peer may have forgotten ours with a link that it noticed later.
                if link.received == 0 {
                    link.due = 0;
                }
                link.received = link.received.max(chunk.header().offset());
                true
            }
            _ => false,
        }
    }

    /// Sends the barriers that are due, and returns what the shards have to learn. No partition is
    /// shared with the `shunned` peers.
    pub(super) fn advance(
        &mut self,
        (peers, shunned): (&Peers, ReplicaSet),
        config: &Config,
        now: u64,
        out: &mut Vec<Output>,
    ) -> Vec<Input> {
        let mut changes = Vec::new();
        for peer in peers.iter() {
            let link = self.links.entry(peer.id).or_default();
            let support = match link.received {
                _ if mutated!(IncarnationByView) => Support::Lacking,
                0 => Features::of_peer(peer, Feature::Barriers),
                _ => Support::Present,
            };
            let is_shunned = shunned.contains(peer.id) && peer.is_linked();
            if support == Support::Present
                && !is_shunned
                && self.own > 0
                && (link.sent < self.own || link.due <= now)
            {
                link.sent = self.own;
                link.due = now + config.timers.beat();
                out.push(Output::SendPartition(peer.id, frame(self.own, config)));
            }
            let shared = match is_shunned {
                true => Some(0),
                false => (support != Support::Lacking).then_some(link.sent.min(link.received)),
            };
            if self.told.insert(peer.id, shared) != Some(shared) {
                changes.push(Input::SharedRevision(peer.id, shared));
            }
        }
        changes
    }
}

fn frame(revision: u64, config: &Config) -> Message {
    let mut header = StateChunkHeader::new(Command::StateChunk);
    header.frame.set_cluster(config.cluster);
    header.frame.set_replica(config.replica);
    header.set_group(GroupId::METADATA);
    header.set_nonce(MARK);
    header.set_offset(revision);
    Message::sealed(header, &[])
}
