//! Finds the peers that may lead partitions of spread topics.
//!
//! A topic with `primaries=spread` gives each partition a preferred node, to share the load. A
//! partition moves there only once that node has been healthy for a while, so that an unstable node
//! causes no repeated elections.

use std::collections::BTreeMap;

use biplane_metadata_plane::MetadataPlane;
use biplane_partition_plane::PeerRecord;
use biplane_vsr::ReplicaSet;
use biplane_wire::ReplicaId;

use crate::agreement::peers::{Peer, Peers};
use crate::config::Front;
use crate::monitor::OperatorWarning;

/// The report intervals for which a peer must have been fit before spread partitions move to it.
const FIT_INTERVALS: u64 = 30;

#[derive(Debug, Default)]
pub(super) struct SpreadCandidates {
    /// The last tick at which each peer was unfit, or lacked a link to a running node.
    unfit_at: BTreeMap<ReplicaId, u64>,
    /// The peers that may be given their spread partitions.
    candidates: ReplicaSet,
}

impl SpreadCandidates {
    pub(super) fn candidates(&self) -> ReplicaSet {
        self.candidates
    }

    /// Finds the peers that have been fit, and linked to all running nodes, for long enough.
    pub(super) fn update(&mut self, peers: &Peers, interval: u64, now: u64) {
        // A node that some running peer cannot reach would lose its partitions again and again.
        let running = peers.with_condition(|_| true);
        let is_heard =
            |peer: &Peer| PeerRecord::reached(running, [peer.known_clock_and_links()]) == running;
        let is_fit = |peer: &Peer| peer.condition().is_some_and(|condition| condition.is_fit);
        let unfit = peers.matching(|peer| !is_fit(peer) || !is_heard(peer));
        self.unfit_at.extend(unfit.iter().map(|peer| (peer, now)));
        let since = |peer| self.unfit_at.get(&peer).copied().unwrap_or(0);
        self.candidates = peers.matching(|peer| now >= since(peer.id) + FIT_INTERVALS * interval);
    }
}

/// Returns a warning if a spread topic exists although `cluster.front` is set. The *front* is a
/// single address for the whole cluster, such as that of a load balancer. Clients that use it reach
/// only the metadata primary, so no partition is spread.
pub(in crate::agreement) fn front_warning(
    metadata: &MetadataPlane,
    front: Option<&Front>,
) -> Option<OperatorWarning> {
    front?;
    let streams = metadata.state().streams().by_id().values();
    let mut topics =
        streams.flat_map(|stream| stream.topics().values().map(move |topic| (stream, topic)));
    let (stream, topic) = topics.find(|(_, topic)| topic.options.spreads_primaries())?;
    Some(OperatorWarning::new(
        "spread_behind_front",
        format!(
            "topic {:?} of stream {:?} has primaries=spread, which has no effect",
            topic.name, stream.name
        ),
        "remove cluster.front, or create the topic without that option",
    ))
}
