//! What the partition planes are told of the agreement with each tick.

use biplane_metadata_plane::MetadataPlane;
use biplane_partition_plane::{Conditions, Coordination, DiskPace, PeerRecord};
use biplane_vsr::mutated;

use super::Agreement;
use super::features::{Feature, Features};
use super::peers::{Peer, Support};

/// The pipeline of a peer that has not reported its own: the default of older servers.
const UNREPORTED_DEPTH: u16 = 32;

impl Agreement {
    /// The conditions of a tick. The caller adds the delays of the links and the free disk space.
    pub(in crate::core) fn conditions(
        &mut self,
        own_micros: u64,
        disk_pace: DiskPace,
        metadata: &MetadataPlane,
    ) -> Conditions {
        let is_admitted = |peer: &Peer| self.admitted.contains(peer.id);
        let is_absent = |peer: &Peer| !is_admitted(peer) && !mutated!(UnlinkedIsAbsent);
        let absent = self.peers.matching(is_absent);
        let connected = self.peers.iter().filter(|peer| is_admitted(peer));
        let coordination = Coordination::ByHost {
            clock: self.clock.majority(),
            disk_pace,
            is_cut_off: metadata.is_cut_off(),
            linked_elsewhere: PeerRecord::reached(absent, connected.map(Peer::status)),
            next_round: metadata.next_round(),
            confirmed_round: metadata.confirmed_round(),
        };
        let mut conditions = Conditions::new(own_micros, coordination);
        let is_eager =
            |peer: &Peer| Features::of_peer(peer, Feature::EagerTransfers) != Support::Lacking;
        conditions.features.eager_peers = Some(self.peers.matching(is_eager));
        conditions.features.retention_markers = self.has(Feature::RetentionMarkers);
        conditions.features.fingerprints = self.has(Feature::Fingerprints);
        conditions.features.segment_sums = self.has(Feature::SegmentSums);
        conditions.features.tail_log = self.has(Feature::TailLog);
        conditions.features.file_records = self.has(Feature::FileRecords);
        conditions.features.jumps = self.condition.logs_jumps;
        conditions.pipeline_depth = match self.has(Feature::DeepPipelines) {
            true => self.peers.least_pipeline_depth(),
            false => self.peers.least_pipeline_depth().min(UNREPORTED_DEPTH),
        };
        conditions.past_revision = metadata.past_revision();
        conditions.is_closed = self.freezing.admission().is_closed();
        conditions.lead = Some(self.lead);
        self.heartbeats.fill_conditions(&mut conditions);
        conditions
    }
}
