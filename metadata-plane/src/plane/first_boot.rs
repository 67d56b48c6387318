//! Keeps a first boot from stalling: decides when the primary of view 0 may append its first op,
//! and detects a first boot that was interrupted.
//!
//! An empty node that finds a log at a peer must assume that it has lost its own, and then cannot
//! vote. So the first primary appends nothing until enough nodes are members to elect its
//! successor. Apache Iggy does not wait, and so can leave a cluster with too few members for an
//! election. That is an *interrupted* first boot, which the first primary resumes with its log.

use biplane_vsr::{Membership, Quorums, Replica, ReplicaSet, Standing};
use biplane_wire::{Op, ReplicaId, View};

use super::peer_liveness::PeerLiveness;

/// The flag by which the answer to a peer query reports that its sender is empty, has never run,
/// and waits for replica 0, the first primary (the "founder" in `awaits_founder`). It travels in
/// the top bit of the answer's `extent` field.
const AWAITS_FIRST_PRIMARY: u64 = 1 << 63;

/// The peers that are known to have become members.
#[derive(Debug, Default)]
pub(super) struct FirstBootMembers {
    members: ReplicaSet,
}

impl FirstBootMembers {
    /// Returns the state for a cluster whose nodes are all members from their start.
    pub(super) fn complete(replica_count: u8) -> Self {
        Self {
            members: ReplicaSet::all(replica_count),
        }
    }

    /// Records a peer's answer to a query.
    pub(super) fn on_answer(&mut self, peer: ReplicaId, answer: &Standing) {
        if answer.membership == Membership::Member {
            self.members.insert(peer);
        }
    }

    /// Whether a primary may append to its log. A view above 0 proves that a quorum of members has
    /// existed.
    pub(super) fn has_enough_members_to_append(&self, replica: &Replica) -> bool {
        replica.op_head() > Op::ZERO
            || replica.view() > View(0)
            || can_elect(self.members.len(), replica)
    }
}

/// Whether this replica and that many peers form a view change quorum.
fn can_elect(peers: u8, replica: &Replica) -> bool {
    peers + 1 >= Quorums::new(replica.config().replica_count).view_change
}

/// Returns the flag that this replica adds to its answers to peer queries.
pub(super) fn answer_flags(replica: &Replica) -> u64 {
    AWAITS_FIRST_PRIMARY * u64::from(replica.awaits_founder())
}

/// Returns the highest view of the peers, if their answers show an interrupted first boot: all have
/// answered, none is in status Normal or knows of a commit, and the members are too few to elect a
/// primary.
pub(super) fn interrupted_view(liveness: &PeerLiveness, replica: &Replica) -> Option<View> {
    let mut waiting = 0;
    let mut members = 0;
    for (_, peer) in liveness.answers() {
        if peer.is_normal || peer.commit_max > Op::ZERO {
            return None;
        }
        members += u8::from(peer.membership == Membership::Member);
        waiting += u8::from(peer.extent? & AWAITS_FIRST_PRIMARY != 0);
    }
    let is_complete = members + waiting + 1 == replica.config().replica_count;
    let highest = liveness.answers().map(|(_, peer)| peer.view).max();
    highest.filter(|_| is_complete && !can_elect(members, replica))
}
