//! The census of an election by position: the positions that a replica has collected from its peers
//! in one view, and the ranking that chooses the next primary from them. A group whose logs are
//! only in memory elects this way when too few members are left for an ordinary view change.
//!
//! A replica whose position is at op 0 counts as having no position.

use biplane_wire::{Op, ReplicaId};

use crate::peer_query::{PeerQuery, Position};
use crate::quorum::ReplicaSet;

/// The query for positions, and the latest answer of each peer.
#[derive(Debug)]
pub(crate) struct Census {
    query: PeerQuery,
    /// The tick at which the census began.
    began: u64,
    candidates: Vec<Candidate>,
}

/// One replica's answer in the census.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub(crate) replica: ReplicaId,
    pub(crate) position: Position,
    /// How far the replica's state reaches, or 0 if it has none.
    pub(crate) extent: u64,
    pub(crate) is_member: bool,
    /// Whether the replica is amnesic: it may have lost its recorded view as well as its log.
    pub(crate) is_amnesic: bool,
    /// Whether the replica has durably recorded the current view, and is not amnesic. Only then
    /// does its answer count.
    pub(crate) is_in_view: bool,
    /// Whether the replica is an Apache Iggy peer with more data than this one. Such a peer has no
    /// position, and can be elected only by `DoViewChange` messages.
    pub(crate) is_older_and_ahead: bool,
}

impl Census {
    /// Starts a census at tick `now`. `random` goes into the query's nonce, which the answers must
    /// repeat.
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

    /// Returns the ticks since the census began.
    pub(crate) fn age(&self, now: u64) -> u64 {
        now - self.began
    }

    /// Whether `peer` has given an answer that counts.
    pub(crate) fn has_counted(&self, peer: ReplicaId) -> bool {
        let counts = |it: &Candidate| it.replica == peer && it.is_in_view;
        self.candidates.iter().any(counts)
    }

    /// Records a peer's answer. Only an answer that counts replaces an earlier one.
    pub(crate) fn record(&mut self, candidate: Candidate) {
        let is_outdated = |it: &Candidate| it.replica == candidate.replica;
        if candidate.is_in_view || !self.candidates.iter().any(is_outdated) {
            self.candidates.retain(|it| !is_outdated(it));
            self.candidates.push(candidate);
        }
    }

    /// Returns the peers that rank below another peer. As primary-elect they would let that peer
    /// lead, if they could reach it.
    pub(crate) fn outranked(&self, quorum: u8) -> ReplicaSet {
        let voters = || self.candidates.iter().filter(|peer| !peer.is_amnesic);
        let mut outranked = ReplicaSet::EMPTY;
        for peer in voters() {
            // The peer is added again at the end, so that it wins a tie.
            let all: Vec<_> = voters().chain([peer]).copied().collect();
            if best_candidate(&all, quorum) != peer.replica {
                outranked.insert(peer.replica);
            }
        }
        outranked
    }

    /// Returns all candidates, with `own` last so that it wins a tie.
    pub(crate) fn with(&self, own: Candidate) -> Vec<Candidate> {
        self.candidates.iter().copied().chain([own]).collect()
    }
}

/// Returns the replica that should lead. In order of precedence, that is an Apache Iggy peer that
/// is ahead, a replica without a position that has more data than all with one, or the highest
/// position. The last candidate wins a tie.
pub(crate) fn best_candidate(candidates: &[Candidate], quorum: u8) -> ReplicaId {
    let has_position = |it: &&Candidate| it.position.op > Op::ZERO;
    let with_position = candidates.iter().filter(has_position);
    let has_member_quorum =
        with_position.clone().filter(|it| it.is_member).count() >= quorum.into();
    let most = with_position.clone().map(|it| it.extent).max();
    // State without a position can be compared only by its extent. It never wins against a quorum
    // of members with positions, which has every committed op.
    let without_position = candidates.iter().filter(|it| !has_position(it));
    let larger = without_position.filter(|it| !has_member_quorum && Some(it.extent) > most);
    let winner = candidates
        .iter()
        .find(|it| it.is_older_and_ahead)
        .or(larger.max_by_key(|it| it.extent))
        .or(with_position.max_by_key(|it| it.position));
    winner.expect("a quorum is not empty").replica
}
