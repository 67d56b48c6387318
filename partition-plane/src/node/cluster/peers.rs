//! What a plane knows about the other nodes: which are connected, and which features they support.
//!
//! Groups consult this to stay compatible with Apache Iggy, and to choose their timers.

use biplane_vsr::{Delays, ReplicaSet};
use biplane_wire::ReplicaId;

/// The public fields have the values that the host last gave, mostly in its
/// [`Conditions`](crate::Conditions).
#[derive(Debug)]
pub(crate) struct Peers {
    /// The peers that begin a state transfer as soon as repair reports that a requested op is no
    /// longer in the log (`RangeEvicted`), and that serve several segments at once.
    pub(crate) quick_to_transfer: ReplicaSet,
    /// The disconnected peers that may have a link to another node. They may still be running, so
    /// an election does not give up on them early.
    pub(crate) linked_elsewhere: ReplicaSet,
    /// The nodes whose reports count as heartbeats of the partitions that they lead, so that their
    /// idle groups need few heartbeats of their own.
    pub(crate) coalescing_heartbeats: ReplicaSet,
    /// The measured delays of the links, which lengthen timers.
    pub(crate) delays: Delays,
    /// The smallest limit on the prepares in flight of a group that any node in the cluster has.
    pub(crate) pipeline_depth_max: u16,
    /// Whether all replicas understand the marker of an offset jump.
    pub(crate) all_support_jumps: bool,
    /// Whether all replicas compare segments by sums of batch checksums, so that none needs a hash
    /// of the files.
    pub(crate) all_support_sums: bool,
    /// Whether all replicas accept any prepare that fits a frame, in their prepare logs and in a
    /// state transfer.
    pub(crate) all_support_large_prepares: bool,
    /// Whether all replicas understand a purge marker that keeps the numbering.
    pub(crate) all_support_kept_numbering: bool,
    /// The peers whose release may keep the log of a converted partition in memory.
    pub(crate) without_conversion: ReplicaSet,
    disconnected: ReplicaSet,
    current_release: ReplicaSet,
    older: ReplicaSet,
}

impl Peers {
    pub(in crate::node) fn new() -> Self {
        Self {
            quick_to_transfer: ReplicaSet::EMPTY,
            linked_elsewhere: ReplicaSet::EMPTY,
            coalescing_heartbeats: ReplicaSet::EMPTY,
            delays: Delays::default(),
            pipeline_depth_max: u16::MAX,
            all_support_jumps: false,
            all_support_sums: false,
            all_support_large_prepares: false,
            all_support_kept_numbering: false,
            without_conversion: ReplicaSet::EMPTY,
            disconnected: ReplicaSet::EMPTY,
            current_release: ReplicaSet::EMPTY,
            older: ReplicaSet::EMPTY,
        }
    }

    /// Returns the largest prepare that every peer logs, and installs in a state transfer.
    /// Apache Iggy has a limit of its own, whatever the limit on frames is.
    pub(crate) fn prepare_bytes_max(&self) -> usize {
        if self.all_support_large_prepares {
            usize::MAX
        } else {
            64 << 20
        }
    }

    /// Returns the peers that are not connected.
    pub(crate) fn disconnected(&self) -> ReplicaSet {
        self.disconnected
    }

    /// Returns the peers that have shown, on their current link, that they run a current release:
    /// one that keeps checkpoints of its partitions.
    pub(crate) fn current_release(&self) -> ReplicaSet {
        self.current_release
    }

    /// Returns the peers that have shown, on their current link, that their release keeps no
    /// checkpoints.
    pub(crate) fn older(&self) -> ReplicaSet {
        self.older
    }

    /// Whether the peer is known to run either Biplane or Apache Iggy.
    pub(crate) fn has_shown_release(&self, peer: ReplicaId) -> bool {
        self.current_release.union(self.older).contains(peer)
    }

    pub(crate) fn mark_current_release(&mut self, peer: ReplicaId) {
        self.current_release.insert(peer);
    }

    pub(crate) fn mark_older(&mut self, peer: ReplicaId) {
        self.older.insert(peer);
    }

    pub(crate) fn on_link_change(&mut self, peer: ReplicaId, is_connected: bool) {
        if is_connected {
            self.disconnected.remove(peer);
        } else {
            self.disconnected.insert(peer);
        }
        // The peer may come back with another release.
        self.current_release.remove(peer);
        self.older.remove(peer);
    }
}
