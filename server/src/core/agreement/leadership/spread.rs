//! The warning about topics that do not go with `cluster.front`.

use std::collections::BTreeMap;

use biplane_metadata_plane::MetadataPlane;
use biplane_partition_plane::PeerRecord;
use biplane_vsr::ReplicaSet;
use biplane_wire::ReplicaId;

use crate::config::Front;
use crate::core::agreement::peers::{Peer, Peers};
use crate::core::monitor::Notice;

/// In beats: how long a peer must have been fit before spread partitions move to it.
const FIT_INTERVALS: u64 = 30;

#[derive(Debug, Default)]
pub(super) struct SpreadHosts {
    unfit_at: BTreeMap<ReplicaId, u64>,
    hosts: ReplicaSet,
}

impl SpreadHosts {
    pub(super) fn hosts(&self) -> ReplicaSet {
        self.hosts
    }

    /// Finds the peers that take spread partitions.
    pub(super) fn update(&mut self, peers: &Peers, interval: u64, now: u64) {
        // A node that a running peer cannot hear would lose its partitions again and again.
        let running = peers.with_condition(|_| true);
        let is_heard = |peer: &Peer| PeerRecord::reached(running, [peer.status()]) == running;
        let is_fit = |peer: &Peer| peer.condition().is_some_and(|condition| condition.is_fit);
        let unfit = peers.matching(|peer| !is_fit(peer) || !is_heard(peer));
        self.unfit_at.extend(unfit.iter().map(|peer| (peer, now)));
        let since = |peer| self.unfit_at.get(&peer).copied().unwrap_or(0);
        self.hosts = peers.matching(|peer| now >= since(peer.id) + FIT_INTERVALS * interval);
    }
}

/// Behind the front address clients reach only the leader, so spread topics gather there.
pub(in crate::core::agreement) fn front_warning(
    metadata: &MetadataPlane,
    front: Option<&Front>,
) -> Option<Notice> {
    front?;
    let streams = metadata.state().streams().by_id().values();
    let mut topics =
        streams.flat_map(|stream| stream.topics().values().map(move |topic| (stream, topic)));
    let (stream, topic) = topics.find(|(_, topic)| topic.options.spreads_primaries())?;
    Some(Notice::new(
        "spread_behind_front",
        format!(
            "topic {:?} of stream {:?} has primaries=spread, which has no effect",
            topic.name, stream.name
        ),
        "remove cluster.front, or create the topic without that option",
    ))
}
