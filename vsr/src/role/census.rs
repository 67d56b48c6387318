//! The positions that a primary-elect has collected in one view, and which of them should lead.

use biplane_wire::{Op, ReplicaId};

use crate::peer_query::{PeerQuery, Position};
use crate::quorum::ReplicaSet;

/// The query for positions, and the latest answer of each peer.
#[derive(Debug)]
pub(crate) struct Census {
    query: PeerQuery,
    began: u64,
    candidates: Vec<Candidate>,
}

/// A replica as the election sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub(crate) replica: ReplicaId,
    pub(crate) position: Position,
    /// See [`crate::Plane::extent`].
    pub(crate) extent: u64,
    pub(crate) is_member: bool,
    /// It has lost its views too.
    pub(crate) is_marked: bool,
    /// Its answer counts.
    pub(crate) is_in_view: bool,
    /// An older replica that has more than this one. It holds no positions, and elects by votes.
    pub(crate) is_older_and_ahead: bool,
}

impl Census {
    pub(crate) fn new(random: u64, now: u64) -> Self {
        Self {
            query: PeerQuery::for_positions(random),
            began: now,
            candidates: Vec::new(),
        }
    }

    pub(crate) fn query(&self) -> &PeerQuery {
        &self.query
    }

    pub(crate) fn age(&self, now: u64) -> u64 {
        now - self.began
    }

    /// Whether `peer` has given an answer that counts.
    pub(crate) fn has_counted(&self, peer: ReplicaId) -> bool {
        let counts = |it: &Candidate| it.replica == peer && it.is_in_view;
        self.candidates.iter().any(counts)
    }

    /// Only an answer that counts replaces an earlier one.
    pub(crate) fn note(&mut self, candidate: Candidate) {
        let is_outdated = |it: &Candidate| it.replica == candidate.replica;
        if candidate.is_in_view || !self.candidates.iter().any(is_outdated) {
            self.candidates.retain(|it| !is_outdated(it));
            self.candidates.push(candidate);
        }
    }

    /// The peers that would pass their turn to another one, if they heard it.
    pub(crate) fn outranked(&self, quorum: u8) -> ReplicaSet {
        let voters = || self.candidates.iter().filter(|peer| !peer.is_marked);
        let mut outranked = ReplicaSet::EMPTY;
        for peer in voters() {
            let all: Vec<_> = voters().chain([peer]).copied().collect();
            if best(&all, quorum) != peer.replica {
                outranked.insert(peer.replica);
            }
        }
        outranked
    }

    /// All candidates, with `own` last so that it wins a tie.
    pub(crate) fn with(&self, own: Candidate) -> Vec<Candidate> {
        self.candidates.iter().copied().chain([own]).collect()
    }
}

/// The replica that should lead; of equals the last.
pub(crate) fn best(candidates: &[Candidate], quorum: u8) -> ReplicaId {
    let has_position = |it: &&Candidate| it.position.op > Op::ZERO;
    let placed = candidates.iter().filter(has_position);
    let is_settled = placed.clone().filter(|it| it.is_member).count() >= quorum.into();
    let most = placed.clone().map(|it| it.extent).max();
    // State without a position can only be compared by its size.
    let unplaced = candidates.iter().filter(|it| !has_position(it));
    let larger = unplaced.filter(|it| !is_settled && Some(it.extent) > most);
    let winner = (candidates.iter().find(|it| it.is_older_and_ahead))
        .or(larger.max_by_key(|it| it.extent))
        .or(placed.max_by_key(|it| it.position));
    winner.expect("a quorum is not empty").replica
}
