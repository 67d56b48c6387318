//! The evidence by which data without an id may join a history that has one.

use biplane_partition_plane::{History, Kinship};

use crate::core::agreement::peers::{Peer, Peers, Relation};
use crate::core::agreement::report::Report;
use crate::core::cluster_identity::ClusterIdentity;
use crate::core::level::{Level, Record};

/// Builds of a lower level keep neither an origin nor an identity.
pub(super) const HISTORY_LEVEL: Level = Level(2);

/// What a node knows of its data's past.
#[derive(Clone, Copy)]
pub(super) struct Claim {
    pub(super) history: History,
    identity: Option<ClusterIdentity>,
    /// Its identity is only a proposal, or it has yet to hear of one.
    pub(super) accepts_any_id: bool,
    /// A build below [`HISTORY_LEVEL`] has taken part, whose folders can prove nothing.
    has_had_older: bool,
    level: Level,
}

impl Claim {
    pub(super) fn new(history: History, record: &Record) -> Self {
        Self {
            history,
            identity: record.identity,
            accepts_any_id: record.is_complete()
                && (record.is_founding || record.identity.is_none()),
            has_had_older: !record.is_complete(),
            level: record.level,
        }
    }

    /// `None` for a build below [`HISTORY_LEVEL`].
    pub(super) fn of_report(report: &Report) -> Option<Self> {
        Some(Self::new(report.history(), report.levels.as_ref()?))
    }

    /// Whether two nodes with data may work together. Both come to the same answer.
    pub(super) fn is_compatible(self, other: Self) -> bool {
        match self.history.compare(other.history) {
            Kinship::Unknown => self.accepts(other) && other.accepts(self),
            kinship => kinship == Kinship::Same,
        }
    }

    fn accepts(self, other: Self) -> bool {
        let proposed = History::with_id(other.identity.map(ClusterIdentity::number));
        let own = History::with_id(self.identity.map(ClusterIdentity::number));
        match (self.history.id, other.history.id) {
            _ if self.has_had_older || other.accepts_any_id => true,
            (Some(_), _) => self.history.compare(proposed) == Kinship::Same,
            (None, Some(_)) => true,
            // 0.3.0 reports even a confirmed id as a mere identity, and would pass it on.
            (None, None) => self.accepts_any_id || own.compare(proposed) != Kinship::Other,
        }
    }

    /// Whether a build below [`HISTORY_LEVEL`] can have data of this history.
    pub(super) fn accepts_older(self) -> bool {
        self.history.id.is_none() || self.has_had_older || self.level < HISTORY_LEVEL
    }

    pub(super) fn supersedes(self, other: Self) -> bool {
        self.history.id.is_some() && other.history.id.is_none()
            || self.history.compare(other.history) == Kinship::Other
    }
}

/// How many peers have data that does not fit the sender of `report`.
pub(super) fn incompatible_peers(report: &Report, peers: &Peers) -> u8 {
    let is_compatible =
        |claim: Claim, peer: &Peer| match peer.any_report().and_then(Claim::of_report) {
            Some(theirs) => claim.is_compatible(theirs),
            None => claim.accepts_older(),
        };
    let claim = Claim::of_report(report);
    let opposes =
        |peer: &Peer| peer.has_data() && claim.is_some_and(|claim| !is_compatible(claim, peer));
    peers.matching(opposes).len()
}

/// Whether a peer shows that an older build has founded this node's cluster.
pub(super) fn is_established(peer: &Peer, is_node_empty: bool) -> bool {
    let report = peer.any_report();
    let record = report.and_then(|report| report.levels.as_ref());
    peer.relation() == Relation::Same
        && peer.has_data()
        && report.and_then(Report::confirmed).is_none()
        && record.map_or(is_node_empty, |record| !record.is_founding)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_without_an_id_joins_a_new_cluster_only_on_evidence() {
        let with_identity = |number, is_founding| {
            let mut record = Record::of_new_folder(3);
            record.identity = Some(ClusterIdentity::prevailing(number, None));
            record.is_founding = is_founding;
            record
        };
        let history = History::with_id(Some(7));
        let founded = Claim::new(history, &with_identity(7, false));
        let upgraded = Claim::new(history, &Record::of_older_build(true));
        for (record, joins) in [
            (with_identity(7, false), true),
            (with_identity(8, true), true),
            (with_identity(8, false), false),
            (Record::of_older_build(true), false),
        ] {
            let data = Claim::new(History::default(), &record);
            assert_eq!(
                [founded.is_compatible(data), data.is_compatible(founded)],
                [joins; 2]
            );
            assert!(upgraded.is_compatible(data));
        }
    }

    #[test]
    fn two_identities_without_an_id_merge_only_at_a_first_boot() {
        let of = |number, is_founding| {
            let mut record = Record::of_new_folder(3);
            record.identity = Some(ClusterIdentity::prevailing(number, None));
            record.is_founding = is_founding;
            Claim::new(History::default(), &record)
        };
        let own = of(7, false);
        let unknown = Claim::new(History::default(), &Record::of_older_build(true));
        for (other, is_compatible) in [
            (own, true),
            (of(8, true), true),
            (unknown, true),
            (of(8, false), false),
        ] {
            assert_eq!(
                [own.is_compatible(other), other.is_compatible(own)],
                [is_compatible; 2]
            );
        }
    }
}
