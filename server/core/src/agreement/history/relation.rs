//! Classifies a peer by how its data relates to this node's history.
//!
//! The resulting [`Relation`] decides whether the two nodes may replicate with each other. The
//! decision is a pure function, so that the tests below can list its cases.
//!
//! An *older build* here is one below `HISTORY_LEVEL`, such as Apache Iggy.

use biplane_wire::ReplicaId;

use super::claim::{HISTORY_LEVEL, HistoryClaim};
use crate::agreement::peers::{Peer, Relation};
use crate::level::LevelRecord;

/// What this node's data folder contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FolderState {
    /// Data with which the node has worked in its cluster.
    Used,
    /// Data with which the node has not worked yet, as after a restore.
    Unused,
    /// No data, but the id or the origin of a history that the node has adopted.
    EmptyWithHistory,
    /// Neither data nor a history.
    EmptyWithoutHistory,
    /// Neither data nor a history, and the peers' histories differ from each other.
    EmptyAmidConflict,
}

/// The facts about this node that the decision uses.
pub(super) struct LocalContext<'a> {
    pub(super) folder: FolderState,
    pub(super) claim: HistoryClaim,
    /// This node's level record.
    pub(super) record: &'a LevelRecord,
}

/// The facts about a peer that the decision uses.
#[derive(Clone, Copy)]
pub(super) enum PeerData {
    /// The peer shows neither data nor a claim: it runs an older build and is empty, or it was
    /// never heard.
    Blank,
    /// The peer has no data.
    Empty(HistoryClaim),
    /// The peer has data, and names its history.
    Data(HistoryClaim),
    /// The peer has data, but runs a build below [`HISTORY_LEVEL`], which names no history.
    OlderData(ReplicaId),
}

impl PeerData {
    /// Classifies a peer's data by its last report, however old that is.
    pub(super) fn of(peer: &Peer) -> Self {
        match peer.any_report().and_then(HistoryClaim::of_report) {
            Some(claim) if peer.has_data() => Self::Data(claim),
            Some(claim) => Self::Empty(claim),
            None if peer.has_data() => Self::OlderData(peer.id),
            None => Self::Blank,
        }
    }
}

impl LocalContext<'_> {
    /// Classifies one peer. A peer without data is never foreign.
    pub(super) fn relation(&self, other: PeerData) -> Relation {
        use FolderState::{EmptyAmidConflict, EmptyWithHistory, EmptyWithoutHistory, Unused, Used};
        let own = self.claim;
        match (other, self.folder) {
            (PeerData::Blank, _) => Relation::Same,
            (PeerData::Empty(theirs), _) if theirs.history.id == own.history.id => Relation::Same,
            (PeerData::Empty(_), _) => Relation::Empty,
            (_, EmptyAmidConflict) => Relation::Foreign,
            (PeerData::OlderData(peer), _)
                if own.accepts_older() && self.may_share_origin(peer) =>
            {
                Relation::Same
            }
            (PeerData::OlderData(_), _) => Relation::Foreign,
            (PeerData::Data(theirs), Used | Unused | EmptyWithHistory)
                if !own.is_compatible(theirs) =>
            {
                Relation::Foreign
            }
            (PeerData::Data(theirs), EmptyWithHistory | EmptyWithoutHistory)
                if theirs.supersedes(own) =>
            {
                Relation::Joinable
            }
            (PeerData::Data(_), _) => Relation::Same,
        }
    }

    /// Whether the data of an older build, which names no origin, may have the same one as this
    /// node. After a restore, the peer must have joined since: on an empty folder, or while the
    /// cluster was below level 2.
    fn may_share_origin(&self, peer: ReplicaId) -> bool {
        let record = self.record;
        // A *mixed* cluster may still have nodes on older builds.
        let is_mixed = self.folder != FolderState::Unused
            && record.level < HISTORY_LEVEL
            && !record.is_complete();
        let was_seen = |(node, build)| node == peer && build < HISTORY_LEVEL;
        self.claim.history.origin.is_none() || is_mixed || record.builds().any(was_seen)
    }
}

#[cfg(test)]
mod tests {
    use biplane_partition_plane::History;

    use super::FolderState::{
        EmptyAmidConflict, EmptyWithHistory, EmptyWithoutHistory, Unused, Used,
    };
    use super::Relation::{Empty, Foreign, Joinable, Same};
    use super::*;
    use crate::level::Level;

    const PEER: ReplicaId = ReplicaId(1);

    fn claim(id: Option<u64>, origin: Option<u64>, record: &LevelRecord) -> HistoryClaim {
        let mut history = History::with_id(id);
        history.origin = origin;
        HistoryClaim::new(history, record)
    }

    /// Returns the level record of a cluster in which no older build has taken part.
    fn record_without_older_builds(level: Level) -> LevelRecord {
        let mut record = LevelRecord::of_new_folder(3);
        record.level = level;
        record
    }

    #[test]
    fn every_folder_meets_every_peer_that_makes_a_claim() {
        let record = &record_without_older_builds(HISTORY_LEVEL);
        let without_id = claim(None, None, record);
        let seven = claim(Some(7), None, record);
        let eight = claim(Some(8), None, record);
        let restored = claim(None, Some(1), record);
        let named = claim(Some(9), Some(1), record);
        let peers = [without_id, seven, eight, restored, named];
        let rows = [
            (
                &[Used, Unused][..],
                without_id,
                [Same, Same, Same, Foreign, Foreign],
            ),
            (
                &[Used, Unused, EmptyWithHistory],
                seven,
                [Same, Same, Foreign, Foreign, Foreign],
            ),
            (
                &[Used, Unused],
                restored,
                [Foreign, Foreign, Foreign, Same, Same],
            ),
            (
                &[EmptyWithHistory],
                restored,
                [Foreign, Foreign, Foreign, Same, Joinable],
            ),
            (
                &[Used, Unused, EmptyWithHistory],
                named,
                [Foreign, Foreign, Foreign, Same, Same],
            ),
            (
                &[EmptyWithoutHistory],
                without_id,
                [Same, Joinable, Joinable, Joinable, Joinable],
            ),
            (&[EmptyAmidConflict], without_id, [Foreign; 5]),
        ];
        for (row, (folders, claim, expected)) in rows.into_iter().enumerate() {
            for &folder in folders {
                let own = LocalContext {
                    folder,
                    claim,
                    record,
                };
                let found = peers.map(|theirs| own.relation(PeerData::Data(theirs)));
                assert_eq!(found, expected, "row {row}, {folder:?}");
                let empty = [
                    PeerData::Blank,
                    PeerData::Empty(claim),
                    PeerData::Empty(eight),
                ];
                let found = empty.map(|other| own.relation(other));
                assert_eq!(found, [Same, Same, Empty], "row {row}, {folder:?}");
            }
        }
    }

    #[test]
    fn without_a_restore_older_data_fits_until_an_id_and_the_level_exclude_it() {
        let mut upgraded = LevelRecord::of_older_build(Level::FIRST);
        upgraded.level = HISTORY_LEVEL;
        let records = [
            upgraded,
            record_without_older_builds(Level::FIRST),
            record_without_older_builds(HISTORY_LEVEL),
        ];
        for (folders, id, expected) in [
            (&[Used, Unused, EmptyWithoutHistory][..], None, [Same; 3]),
            (
                &[Used, Unused, EmptyWithHistory],
                Some(7),
                [Same, Same, Foreign],
            ),
            (&[EmptyAmidConflict], None, [Foreign; 3]),
        ] {
            for &folder in folders {
                let found = records.each_ref().map(|record| {
                    let own = LocalContext {
                        folder,
                        claim: claim(id, None, record),
                        record,
                    };
                    own.relation(PeerData::OlderData(PEER))
                });
                assert_eq!(found, expected, "{folder:?}, {id:?}");
            }
        }
    }

    #[test]
    fn after_a_restore_older_data_fits_only_if_it_may_have_joined_since() {
        let seen = |node, build| {
            let mut record = record_without_older_builds(HISTORY_LEVEL);
            record.record_build(node, build);
            record
        };
        let rows = [
            (
                record_without_older_builds(Level::FIRST),
                None,
                [Foreign; 3],
            ),
            (
                record_without_older_builds(HISTORY_LEVEL),
                None,
                [Foreign; 3],
            ),
            (
                LevelRecord::of_older_build(Level::FIRST),
                None,
                [Same, Foreign, Same],
            ),
            (
                LevelRecord::of_older_build(Level::FIRST),
                Some(7),
                [Same, Foreign, Same],
            ),
            (seen(PEER, Level::FIRST), None, [Same; 3]),
            (seen(PEER, Level::FIRST), Some(7), [Foreign; 3]),
            (seen(PEER, HISTORY_LEVEL), None, [Foreign; 3]),
            (seen(ReplicaId(2), Level::FIRST), None, [Foreign; 3]),
        ];
        for (row, (record, id, expected)) in rows.into_iter().enumerate() {
            let found = [Used, Unused, EmptyWithHistory].map(|folder| {
                let own = LocalContext {
                    folder,
                    claim: claim(id, Some(1), &record),
                    record: &record,
                };
                own.relation(PeerData::OlderData(PEER))
            });
            assert_eq!(found, expected, "row {row}");
        }
    }
}
