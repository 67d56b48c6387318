//! What a plane knows of the other nodes and of the links to them.

use biplane_vsr::{Delays, ReplicaSet};
use biplane_wire::ReplicaId;

/// The open fields are as the host last said them, most in its [`Conditions`](crate::Conditions).
#[derive(Debug)]
pub(crate) struct Peers {
    /// They take the state at the first `RangeEvicted`, and serve several segments at once.
    pub(crate) eager: ReplicaSet,
    /// They are disconnected, and may have a link to another node.
    pub(crate) linked_elsewhere: ReplicaSet,
    /// The nodes whose primaries are known to work.
    pub(crate) vouching: ReplicaSet,
    pub(crate) delays: Delays,
    /// The least depth of a pipeline in the roster.
    pub(crate) depth_max: u16,
    /// Every replica of the roster understands a jump marker.
    pub(crate) know_jumps: bool,
    /// None of them needs digests.
    pub(crate) know_sums: bool,
    absent: ReplicaSet,
    current: ReplicaSet,
    older: ReplicaSet,
}

impl Peers {
    pub(super) fn new() -> Self {
        Self {
            eager: ReplicaSet::EMPTY,
            linked_elsewhere: ReplicaSet::EMPTY,
            vouching: ReplicaSet::EMPTY,
            delays: Delays::default(),
            depth_max: u16::MAX,
            know_jumps: false,
            know_sums: false,
            absent: ReplicaSet::EMPTY,
            current: ReplicaSet::EMPTY,
            older: ReplicaSet::EMPTY,
        }
    }

    /// Those that are not connected.
    pub(crate) fn absent(&self) -> ReplicaSet {
        self.absent
    }

    /// Those that have shown on their present link that they keep checkpoints.
    pub(crate) fn current(&self) -> ReplicaSet {
        self.current
    }

    /// Those that have shown there that they do not.
    pub(crate) fn older(&self) -> ReplicaSet {
        self.older
    }

    pub(crate) fn has_shown_release(&self, peer: ReplicaId) -> bool {
        self.current.union(self.older).contains(peer)
    }

    pub(crate) fn note_current(&mut self, peer: ReplicaId) {
        self.current.insert(peer);
    }

    pub(crate) fn note_older(&mut self, peer: ReplicaId) {
        self.older.insert(peer);
    }

    pub(crate) fn note_link(&mut self, peer: ReplicaId, is_connected: bool) {
        if is_connected {
            self.absent.remove(peer);
        } else {
            self.absent.insert(peer);
        }
        // It may come back as another release.
        self.current.remove(peer);
        self.older.remove(peer);
    }
}
