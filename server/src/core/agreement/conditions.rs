//! What the partition planes are told of the agreement with each tick.

use biplane_metadata_plane::MetadataPlane;
use biplane_partition_plane::{Conditions, Coordination, DiskPace};
use biplane_vsr::{ReplicaSet, mutated};

use super::Agreement;
use super::features::{Feature, Features};
use super::peers::{Peer, Peers, Support};

/// The pipeline of a peer that has not reported its own: the default of older servers.
const UNREPORTED_DEPTH: u16 = 32;

impl Agreement {
    /// Without the delays of the links and the room on the disk.
    pub(in crate::core) fn conditions(
        &mut self,
        own_micros: u64,
        disk_pace: DiskPace,
        metadata: &MetadataPlane,
    ) -> Conditions {
        let coordination = Coordination::ByHost {
            clock: self.clock.majority(),
            disk_pace,
            is_cut_off: metadata.is_cut_off(),
            linked_elsewhere: linked_elsewhere(&self.peers, self.admitted),
            next_round: metadata.next_round(),
            confirmed_round: metadata.confirmed_round(),
        };
        let mut conditions = Conditions::new(own_micros, coordination);
        let is_eager =
            |peer: &Peer| Features::of_peer(peer, Feature::EagerTransfers) != Support::Lacking;
        conditions.features.eager_peers = Some(self.peers.those(is_eager));
        conditions.features.retention_markers = self.has(Feature::RetentionMarkers);
        conditions.features.fingerprints = self.has(Feature::Fingerprints);
        conditions.features.segment_sums = self.has(Feature::SegmentSums);
        conditions.features.jumps = self.condition.logs_jumps;
        conditions.pipeline_depth = match self.has(Feature::DeepPipelines) {
            true => self.peers.least_pipeline_depth(),
            false => self.peers.least_pipeline_depth().min(UNREPORTED_DEPTH),
        };
        conditions.past_revision = metadata.past_revision();
        conditions.is_closed = self.freezing.admission().is_closed();
        conditions.lead = Some(self.lead);
        self.reliance.tell(&mut conditions);
        conditions
    }
}

/// The peers without a link to this node that may have one to another node.
fn linked_elsewhere(peers: &Peers, admitted: ReplicaSet) -> ReplicaSet {
    let is_reached = |target: &Peer| {
        let mut witnesses = peers.iter().filter(|peer| admitted.contains(peer.id));
        witnesses.any(|witness| witness.may_reach(target.id))
    };
    peers.those(|peer| {
        !admitted.contains(peer.id) && is_reached(peer) && !mutated!(UnlinkedIsAbsent)
    })
}
