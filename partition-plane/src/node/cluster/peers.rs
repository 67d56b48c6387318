//! What a plane knows about the other nodes: which are connected, and which features they support.
//!
//! Groups consult this to stay compatible with older releases, and to choose their timers.

use biplane_vsr::{Delays, ReplicaSet};
use biplane_wire::ReplicaId;

/// The public fields have the values that the host last gave, mostly in its
/// [`Conditions`](crate::Conditions).
#[derive(Debug)]
pub(crate) struct Peers {
    /// The peers that begin a state transfer as soon as repair reports an evicted op
    /// (`RangeEvicted`), and serve several segments at once.
    pub(crate) eager: ReplicaSet,
    /// The disconnected peers that may have a link to another node.
    pub(crate) linked_elsewhere: ReplicaSet,
    /// The nodes whose primaries are known to be alive, so that their idle groups need few
    /// heartbeats.
    pub(crate) coalescing_heartbeats: ReplicaSet,
    /// The measured delays of the links, which lengthen timers.
    pub(crate) delays: Delays,
    /// The smallest pipeline depth of any node in the cluster.
    pub(crate) depth_max: u16,
    /// Whether all replicas understand the marker of an offset jump.
    pub(crate) know_jumps: bool,
    /// Whether all replicas compare segments by sums of batch checksums, so that none needs a hash
    /// of the files.
    pub(crate) know_sums: bool,
    absent: ReplicaSet,
    current: ReplicaSet,
    older: ReplicaSet,
}

impl Peers {
    pub(in crate::node) fn new() -> Self {
        Self {
            eager: ReplicaSet::EMPTY,
            linked_elsewhere: ReplicaSet::EMPTY,
            coalescing_heartbeats: ReplicaSet::EMPTY,
            delays: Delays::default(),
            depth_max: u16::MAX,
            know_jumps: false,
            know_sums: false,
            absent: ReplicaSet::EMPTY,
            current: ReplicaSet::EMPTY,
            older: ReplicaSet::EMPTY,
        }
    }

    /// Returns the peers that are not connected.
    pub(crate) fn absent(&self) -> ReplicaSet {
        self.absent
    }

    /// Returns the peers that have shown, on their current link, that they run a current release:
    /// one that keeps checkpoints of its partitions.
    pub(crate) fn current(&self) -> ReplicaSet {
        self.current
    }

    /// Returns the peers that have shown, on their current link, that their release keeps no
    /// checkpoints.
    pub(crate) fn older(&self) -> ReplicaSet {
        self.older
    }

    pub(crate) fn has_shown_release(&self, peer: ReplicaId) -> bool {
        self.current.union(self.older).contains(peer)
    }

    pub(crate) fn mark_current(&mut self, peer: ReplicaId) {
        self.current.insert(peer);
    }

    pub(crate) fn mark_older(&mut self, peer: ReplicaId) {
        self.older.insert(peer);
    }

    pub(crate) fn on_link_change(&mut self, peer: ReplicaId, is_connected: bool) {
        if is_connected {
            self.absent.remove(peer);
        } else {
            self.absent.insert(peer);
        }
        // The peer may come back with another release.
        self.current.remove(peer);
        self.older.remove(peer);
    }
}
