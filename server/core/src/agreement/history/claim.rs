//! Decides whether the data of two nodes belongs to one history, also where an id is missing.
//!
//! Two confirmed ids are simply compared. But a folder has none during a first boot, after an
//! upgrade from an older release, or after damage. The decision then rests on weaker evidence: the
//! origin, the identity in the level record, and which builds have taken part.

use biplane_partition_plane::{History, Kinship};

use crate::agreement::peers::{Peer, Peers, Relation};
use crate::agreement::report::Report;
use crate::cluster_identity::ClusterIdentity;
use crate::level::{Level, LevelRecord};

/// The first feature level whose builds store an origin and an identity.
pub(super) const HISTORY_LEVEL: Level = Level(2);

/// What a node knows about the history of its data.
#[derive(Clone, Copy)]
pub(super) struct HistoryClaim {
    pub(super) history: History,
    /// The cluster identity in its level record, which is a proposed or a confirmed history id.
    identity: Option<ClusterIdentity>,
    /// Whether the node may still adopt any id, because its identity is only a proposal or unknown.
    pub(super) accepts_any_id: bool,
    /// Whether a build below [`HISTORY_LEVEL`] has taken part, whose folders name no history.
    has_had_older: bool,
    level: Level,
}

impl HistoryClaim {
    pub(super) fn new(history: History, record: &LevelRecord) -> Self {
        Self {
            history,
            identity: record.identity,
            accepts_any_id: record.is_complete()
                && (record.is_founding || record.identity.is_none()),
            has_had_older: !record.is_complete(),
            level: record.level,
        }
    }

    /// Returns the claim of a report's sender, or `None` if it reports no level record.
    pub(super) fn of_report(report: &Report) -> Option<Self> {
        Some(Self::new(report.history(), report.levels.as_ref()?))
    }

    /// Whether two nodes with data may work together. The test is symmetric, so both decide alike.
    pub(super) fn is_compatible(self, other: Self) -> bool {
        match self.history.compare(other.history) {
            Kinship::Unknown => self.accepts(other) && other.accepts(self),
            comparison => comparison == Kinship::Same,
        }
    }

    /// Whether this node has no evidence against `other`, given that the ids do not decide.
    fn accepts(self, other: Self) -> bool {
        let proposed = History::with_id(other.identity.map(ClusterIdentity::number));
        let own = History::with_id(self.identity.map(ClusterIdentity::number));
        match (self.history.id, other.history.id) {
            _ if self.has_had_older || other.accepts_any_id => true,
            (Some(_), _) => self.history.compare(proposed) == Kinship::Same,
            (None, Some(_)) => true,
            // A folder of release 0.3.0 has no history id, only the identity in its level record,
            // which linked nodes merge. So two different identities count as two histories.
            (None, None) => self.accepts_any_id || own.compare(proposed) != Kinship::Other,
        }
    }

    /// Whether a build below [`HISTORY_LEVEL`] can have data of this history.
    pub(super) fn accepts_older(self) -> bool {
        self.history.id.is_none() || self.has_had_older || self.level < HISTORY_LEVEL
    }

    /// Whether an empty node with the claim `other` would have to adopt this history first.
    pub(super) fn supersedes(self, other: Self) -> bool {
        self.history.id.is_some() && other.history.id.is_none()
            || self.history.compare(other.history) == Kinship::Other
    }
}

/// Returns the number of peers whose data is incompatible with that of the sender of `report`.
pub(super) fn incompatible_peers(report: &Report, peers: &Peers) -> u8 {
    let is_compatible = |claim: HistoryClaim, peer: &Peer| match peer
        .any_report()
        .and_then(HistoryClaim::of_report)
    {
        Some(theirs) => claim.is_compatible(theirs),
        None => claim.accepts_older(),
    };
    let claim = HistoryClaim::of_report(report);
    let opposes =
        |peer: &Peer| peer.has_data() && claim.is_some_and(|claim| !is_compatible(claim, peer));
    peers.matching(opposes).len()
}

/// Whether `peer` shows that this node's cluster began under an older build, so that this is no
/// first boot.
pub(super) fn shows_cluster_of_older_build(peer: &Peer, is_node_empty: bool) -> bool {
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
            let mut record = LevelRecord::of_new_folder(3);
            record.identity = Some(ClusterIdentity::of_confirmed(number, None));
            record.is_founding = is_founding;
            record
        };
        let history = History::with_id(Some(7));
        let started_new = HistoryClaim::new(history, &with_identity(7, false));
        let upgraded = HistoryClaim::new(history, &LevelRecord::of_older_build(Level::FIRST));
        for (record, joins) in [
            (with_identity(7, false), true),
            (with_identity(8, true), true),
            (with_identity(8, false), false),
            (LevelRecord::of_older_build(Level::FIRST), false),
        ] {
            let data = HistoryClaim::new(History::default(), &record);
            assert_eq!(
                [
                    started_new.is_compatible(data),
                    data.is_compatible(started_new)
                ],
                [joins; 2]
            );
            assert!(upgraded.is_compatible(data));
        }
    }

    #[test]
    fn two_identities_without_an_id_merge_only_at_a_first_boot() {
        let of = |number, is_founding| {
            let mut record = LevelRecord::of_new_folder(3);
            record.identity = Some(ClusterIdentity::of_confirmed(number, None));
            record.is_founding = is_founding;
            HistoryClaim::new(History::default(), &record)
        };
        let own = of(7, false);
        let unknown = HistoryClaim::new(
            History::default(),
            &LevelRecord::of_older_build(Level::FIRST),
        );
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
