//! Exchanges barriers, so that no frame on a link reaches another incarnation of its partition.
//!
//! A barrier names a topology revision, and promises that no frame of a partition deleted by that
//! revision follows. A partition uses a link only once both ends have reached the revision that
//! created it.
//!
//! A barrier is a header with the nonce mark [`Mark::Barrier`] and no body, and is sent like a
//! frame of a partition. It overtakes the frames that wait for the link, so those of deleted
//! partitions are dropped first.

use std::collections::{BTreeMap, BTreeSet};

use biplane_metadata_plane::state::topology::TopologyChange;
use biplane_vsr::{Config, mutated};
use biplane_wire::marks::Mark;
use biplane_wire::{Message, ReplicaId};

use crate::Output;
use crate::agreement::features::{Feature, Features};
use crate::agreement::peers::{Peers, Support};
use crate::network::Ended;
use crate::shard::Input;

#[derive(Debug, Default)]
pub(super) struct Barriers {
    /// The revision for this node's barriers. All shards have closed the partitions deleted up to
    /// it.
    own: u64,
    /// The partitions that were deleted after the revision `own`.
    deleted: Option<Ended>,
    /// The *shared revision* of each peer, the one that both ends of its link have reached, as the
    /// shards last got it. `None` if the peer sends no barriers.
    announced: BTreeMap<ReplicaId, Option<u64>>,
}

impl Barriers {
    /// Records a deleted partition. If the whole topology was replaced, any partition may be gone.
    pub(super) fn on_topology_change(&mut self, change: &TopologyChange) {
        match change {
            TopologyChange::Replaced => self.deleted = Some(Ended::Any),
            TopologyChange::PartitionDeleted { group, .. } => {
                if let Ended::Groups(groups) =
                    self.deleted.get_or_insert(Ended::Groups(BTreeSet::new()))
                {
                    groups.insert(*group);
                }
            }
            _ => {}
        }
    }

    /// Records that the shards have all changes up to this revision, and has the driver drop the
    /// queued frames of deleted partitions (`Output::Withdraw`). Returns whether the revision is
    /// new.
    pub(super) fn set_own(&mut self, revision: u64, out: &mut Vec<Output>) -> bool {
        out.extend(self.deleted.take().map(Output::Withdraw));
        std::mem::replace(&mut self.own, revision) != revision
    }

    /// Sends the barriers that are due, and returns the messages that tell the shards of changed
    /// shared revisions.
    pub(super) fn advance(
        &mut self,
        peers: &mut Peers,
        config: &Config,
        now: u64,
        out: &mut Vec<Output>,
    ) -> Vec<Input> {
        let mut changes = Vec::new();
        let interval = config.timers.beat();
        for peer in peers.iter_mut() {
            // Without barriers, only views tell the incarnations apart.
            let support = match peer.clock_and_links.shared_revision() {
                _ if mutated!(IncarnationByView) => Support::Lacking,
                None => Features::of_peer(peer, Feature::Barriers),
                Some(_) => Support::Present,
            };
            let is_blocked = peer.may_have_other_history() && peer.is_linked();
            if support == Support::Present
                && !is_blocked
                && self.own > 0
                && peer
                    .clock_and_links
                    .take_due_barrier(self.own, interval, now)
            {
                let header = Mark::Barrier.header(config.cluster, config.replica, self.own);
                out.push(Output::SendPartition(peer.id, Message::sealed(header, &[])));
            }
            let revision = peer.clock_and_links.shared_revision().unwrap_or(0);
            // Revision 0 precedes every partition, so none uses the link to a blocked peer.
            let shared = if is_blocked {
                Some(0)
            } else {
                (support != Support::Lacking).then_some(revision)
            };
            if self.announced.insert(peer.id, shared) != Some(shared) {
                changes.push(Input::SharedRevision(peer.id, shared));
            }
        }
        changes
    }
}
