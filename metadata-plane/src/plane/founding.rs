//! The first primary's part in a first boot.
//!
//! An empty node that finds a log at a peer must assume that it has lost its own. So the first
//! primary logs nothing until enough nodes are members to elect its successor. Older builds did,
//! and a cluster that they left without such a quorum is resumed with that log.

use biplane_vsr::{Membership, Quorums, Replica, ReplicaSet, Standing};
use biplane_wire::{Op, ReplicaId, View};

use super::contact::Contact;

/// In the note of an answer to a query: see [`Replica::awaits_founder`].
const AWAITS_FOUNDER: u64 = 1 << 63;

/// The nodes that are known to have joined.
#[derive(Debug, Default)]
pub(super) struct Founding {
    members: ReplicaSet,
}

impl Founding {
    /// For a cluster whose nodes are members from their start.
    pub(super) fn complete(replica_count: u8) -> Self {
        Self {
            members: ReplicaSet::all(replica_count),
        }
    }

    pub(super) fn hear(&mut self, peer: ReplicaId, standing: &Standing) {
        if standing.membership == Membership::Member {
            self.members.insert(peer);
        }
    }

    /// Whether a primary may add to its log. A later view has had its quorum of members.
    pub(super) fn allows_ops(&self, replica: &Replica) -> bool {
        replica.op_head() > Op::ZERO
            || replica.view() > View(0)
            || can_elect(self.members.len(), replica)
    }
}

fn can_elect(peers: u8, replica: &Replica) -> bool {
    peers + 1 >= Quorums::new(replica.config().replica_count).view_change
}

/// What this replica adds to the note of its answers.
pub(super) fn note_of(replica: &Replica) -> u64 {
    AWAITS_FOUNDER * u64::from(replica.awaits_founder())
}

/// The highest view of the peers, if all their answers show an interrupted first boot.
pub(super) fn interrupted_in(contact: &Contact, replica: &Replica) -> Option<View> {
    let mut waiting = 0;
    let mut members = 0;
    for (_, peer) in contact.standings() {
        if peer.is_normal || peer.commit_max > Op::ZERO {
            return None;
        }
        members += u8::from(peer.membership == Membership::Member);
        waiting += u8::from(peer.extent? & AWAITS_FOUNDER != 0);
    }
    let is_complete = members + waiting + 1 == replica.config().replica_count;
    let highest = contact.standings().map(|(_, peer)| peer.view).max();
    highest.filter(|_| is_complete && !can_elect(members, replica))
}
