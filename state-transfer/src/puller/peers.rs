//! Chooses the peer that a partition asks next (chapter 04 section 3.8).

use biplane_vsr::ReplicaSet;
use biplane_wire::ReplicaId;

/// Attempts for which a peer that did not answer is passed over.
const SILENT_ATTEMPTS: u8 = 8;

/// Peers that have a link and did not answer lately.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Silent {
    peers: ReplicaSet,
    attempts_left: u8,
}

impl Silent {
    /// An attempt with `peer` ran out of stalls.
    pub(super) fn record(&mut self, peer: ReplicaId) {
        self.peers.insert(peer);
        self.attempts_left = SILENT_ATTEMPTS;
    }

    /// Returns the peers that the next attempt skips, after `answered` has sent a transient
    /// refusal.
    pub(super) fn pass_over(&mut self, answered: ReplicaId) -> ReplicaSet {
        self.peers = match self.attempts_left {
            0 => ReplicaSet::EMPTY,
            _ => self.peers.without(answered),
        };
        self.attempts_left = self.attempts_left.saturating_sub(1);
        self.peers
    }
}

/// The primary of the view, unless it is this replica or just failed; then on along the ring.
///
/// Peers without a link are skipped while another has one. Each would cost all allowed stalls and a
/// pause, during which the reachable peer would stop building its offer.
pub(super) fn next_peer(
    own: ReplicaId,
    replica_count: u8,
    primary: ReplicaId,
    failed: Option<ReplicaId>,
    absent: ReplicaSet,
) -> Option<ReplicaId> {
    let others = ReplicaSet::all(replica_count).without(own);
    let present = others.minus(absent);
    let asks_all = present.is_empty() || biplane_vsr::mutated!(AbsentPeerAsked);
    let peers = if asks_all { others } else { present };
    if peers.contains(primary) && Some(primary) != failed {
        return Some(primary);
    }
    let last = failed.unwrap_or(own);
    let further = peers.iter().find(|peer| *peer > last);
    further.or_else(|| peers.iter().next())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefers_the_primary_and_otherwise_goes_round() {
        let own = ReplicaId(1);
        let next = |count, primary, failed: Option<u8>| {
            let primary = ReplicaId(primary);
            let failed = failed.map(ReplicaId);
            next_peer(own, count, primary, failed, ReplicaSet::EMPTY).map(|peer| peer.0)
        };
        assert_eq!(next(3, 0, None), Some(0));
        assert_eq!(next(3, 0, Some(2)), Some(0));
        assert_eq!(next(3, 0, Some(0)), Some(2));
        assert_eq!(next(3, 1, None), Some(2));
        assert_eq!(next(3, 1, Some(2)), Some(0));
        assert_eq!(next(2, 0, Some(0)), Some(0), "there is nobody else");
        let alone = ReplicaId(0);
        assert_eq!(next_peer(alone, 1, alone, None, ReplicaSet::EMPTY), None);
    }

    #[test]
    fn passes_over_peers_without_a_link_while_another_has_one() {
        let next = |primary, failed: Option<u8>, absent| {
            let primary = ReplicaId(primary);
            let failed = failed.map(ReplicaId);
            next_peer(ReplicaId(1), 3, primary, failed, absent).map(|peer| peer.0)
        };
        let first = ReplicaSet::all(1);
        let all = ReplicaSet::all(3);
        assert_eq!(next(1, Some(2), first), Some(2));
        assert_eq!(next(0, None, first), Some(2));
        assert_eq!(next(0, None, all), Some(0));
        assert_eq!(next(0, Some(0), all), Some(2));
    }
}
