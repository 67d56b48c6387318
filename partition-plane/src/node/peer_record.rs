//! The bookkeeping that spans a node: barriers, the peers' clocks, and which peers reach which.

use biplane_vsr::ReplicaSet;
use biplane_vsr::constants::TICK_MICROS;

/// What a node knows of one peer. A lone plane keeps these records itself. A host that
/// [coordinates](crate::Coordination::ByHost) keeps one set for all its planes. `now` is a tick.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct PeerRecord {
    /// The topology revisions of the last barriers on the present link.
    sent: u64,
    received: u64,
    /// The tick at which this node repeats its barrier, which a full queue may have dropped.
    due: u64,
    /// The tick at which the peer told its wall clock, and the nodes to which it has no link.
    heard_at: u64,
    clock: Option<u64>,
    unlinked: ReplicaSet,
}

impl PeerRecord {
    /// A link to the peer began or ended. Its barriers end with it; the peer's status stays known.
    pub fn reset_link(&mut self) {
        (self.sent, self.received, self.due) = (0, 0, 0);
    }

    /// The peer has sent a barrier with this topology revision.
    pub fn hear_barrier(&mut self, revision: u64) {
        // A peer that noticed the new link late has forgotten this node's barrier.
        if self.received == 0 && revision > 0 {
            self.due = 0;
        }
        self.received = self.received.max(revision);
    }

    /// Whether the caller must send a barrier now: for a new revision, and every `beat` ticks.
    pub fn take_due_barrier(&mut self, revision: u64, beat: u64, now: u64) -> bool {
        let is_due = self.sent < revision || self.due <= now;
        if is_due {
            (self.sent, self.due) = (revision, now + beat);
        }
        is_due
    }

    /// The revision that both ends of the link have reached; `None` until the peer has named one.
    pub fn shared_revision(&self) -> Option<u64> {
        (self.received > 0).then_some(self.sent.min(self.received))
    }

    /// The peer has told its wall clock, and the nodes to which it has no link.
    pub fn hear_status(&mut self, wall_micros: u64, unlinked: ReplicaSet, now: u64) {
        (self.clock, self.unlinked, self.heard_at) = (Some(wall_micros), unlinked, now);
    }

    /// The tick of the peer's last status; 0 before the first.
    pub fn heard_at(&self) -> u64 {
        self.heard_at
    }

    /// The wall clock in the peer's last status, advanced by this node's ticks.
    pub fn clock(&self, now: u64) -> Option<u64> {
        let passed = (now - self.heard_at) * TICK_MICROS;
        self.clock.map(|clock| clock.saturating_add(passed))
    }

    /// The members of `nodes` to which any of the `witnesses` may have a link.
    pub fn reached(nodes: ReplicaSet, witnesses: impl IntoIterator<Item = Self>) -> ReplicaSet {
        let add = |reached: ReplicaSet, witness: Self| reached.union(nodes.minus(witness.unlinked));
        witnesses.into_iter().fold(ReplicaSet::EMPTY, add)
    }
}
