//! Records what a node knows about each peer: the barriers on their link, the peer's clock, and the
//! nodes that the peer cannot reach.
//!
//! These facts apply to the whole node, so they exist once, however many planes the node runs.

use biplane_vsr::ReplicaSet;
use biplane_vsr::constants::TICK_MICROS;

/// What a node knows about one peer.
///
/// A plane that is alone on its node keeps these records itself. A host that runs several planes,
/// and so [exchanges these facts](crate::Coordination::ByHost) with the peers for them, keeps one
/// set for all of them. In all methods, `now` is a tick.
///
/// A partition exchanges frames with a peer only once the barriers show that both nodes have
/// reached the topology revision that created it.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct PeerRecord {
    /// The topology revisions of the last barriers that were sent and received on the current link.
    sent: u64,
    received: u64,
    /// The tick at which this node repeats its barrier, because a full send queue may have dropped
    /// it.
    due: u64,
    /// The tick of the peer's last *status*: the message, such as a node report, that has its wall
    /// clock and the nodes to which it has no link.
    heard_at: u64,
    clock: Option<u64>,
    unlinked: ReplicaSet,
}

impl PeerRecord {
    /// Forgets the barriers, because a link to the peer began or ended. The peer's last status is
    /// kept.
    pub fn reset_link(&mut self) {
        self.sent = 0;
        self.received = 0;
        self.due = 0;
    }

    /// Records that the peer has sent a barrier with this topology revision.
    pub fn hear_barrier(&mut self, revision: u64) {
        // Answer at once: a peer that noticed the new link late has forgotten this node's barrier.
        if self.received == 0 && revision > 0 {
            self.due = 0;
        }
        self.received = self.received.max(revision);
    }

    /// Returns whether this node must send a barrier now, and if so records it as sent. One is due
    /// for each new revision, and every `interval` ticks.
    pub fn take_due_barrier(&mut self, revision: u64, interval: u64, now: u64) -> bool {
        let is_due = self.sent < revision || self.due <= now;
        if is_due {
            self.sent = revision;
            self.due = now + interval;
        }
        is_due
    }

    /// Returns the revision that both ends of the link have reached, or `None` until the peer has
    /// sent a barrier.
    pub fn shared_revision(&self) -> Option<u64> {
        (self.received > 0).then_some(self.sent.min(self.received))
    }

    /// Records the peer's wall clock, and the nodes to which it has no link.
    pub fn hear_status(&mut self, wall_micros: u64, unlinked: ReplicaSet, now: u64) {
        self.clock = Some(wall_micros);
        self.unlinked = unlinked;
        self.heard_at = now;
    }

    /// Returns the tick of the peer's last status, or 0 before the first.
    pub fn heard_at(&self) -> u64 {
        self.heard_at
    }

    /// Returns the wall clock of the peer's last status, advanced by this node's ticks since then.
    pub fn clock(&self, now: u64) -> Option<u64> {
        let passed = (now - self.heard_at) * TICK_MICROS;
        self.clock.map(|clock| clock.saturating_add(passed))
    }

    /// Returns those of `nodes` to which at least one of the `peers` may have a link.
    pub fn reached(nodes: ReplicaSet, peers: impl IntoIterator<Item = Self>) -> ReplicaSet {
        let add = |reached: ReplicaSet, peer: Self| reached.union(nodes.minus(peer.unlinked));
        peers.into_iter().fold(ReplicaSet::EMPTY, add)
    }
}
