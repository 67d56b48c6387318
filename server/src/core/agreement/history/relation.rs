//! Decides how a peer's data relates to this node's. The decision changes no state.

use biplane_wire::ReplicaId;

use super::claim::{Claim, FIRST_LEVEL};
use crate::core::agreement::peers::{Peer, Relation};
use crate::core::level::{Level, Record};

/// What this node's data folder holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Folder {
    /// Data with which the node has worked in its cluster.
    Used,
    /// Data with which it has yet to work, as after a restore.
    Unused,
    /// No data, but the id or the origin of a history.
    Following,
    /// Neither data nor a history.
    Open,
    /// Like `Open`, beside peers whose histories differ from each other.
    Torn,
}

/// What the decision knows of this node.
pub(super) struct Standpoint<'a> {
    pub(super) folder: Folder,
    pub(super) claim: Claim,
    pub(super) record: &'a Record,
    /// The setting `node.feature_level_max`.
    pub(super) level_max: Option<Level>,
}

/// What the decision knows of a peer.
#[derive(Clone, Copy)]
pub(super) enum Other {
    /// It shows neither data nor a claim: an empty older build, or a peer that was never heard.
    Blank,
    Empty(Claim),
    Data(Claim),
    /// It has data, and runs a build below [`FIRST_LEVEL`].
    OlderData(ReplicaId),
}

impl Other {
    pub(super) fn of(peer: &Peer) -> Self {
        match peer.any_report().and_then(Claim::of_report) {
            Some(claim) if peer.has_data() => Self::Data(claim),
            Some(claim) => Self::Empty(claim),
            None if peer.has_data() => Self::OlderData(peer.id),
            None => Self::Blank,
        }
    }
}

impl Standpoint<'_> {
    pub(super) fn relation(&self, other: Other) -> Relation {
        use Folder::{Following, Open, Torn, Unused, Used};
        let own = self.claim;
        match (other, self.folder) {
            (Other::Blank, _) => Relation::Kin,
            (Other::Empty(theirs), _) if theirs.history.id == own.history.id => Relation::Kin,
            (Other::Empty(_), _) => Relation::Newcomer,
            (_, Torn) => Relation::Stranger,
            (Other::OlderData(peer), _) if own.admits_older() && self.may_share_origin(peer) => {
                Relation::Kin
            }
            (Other::OlderData(_), _) => Relation::Stranger,
            (Other::Data(theirs), Used | Unused | Following) if !own.fits(theirs) => {
                Relation::Stranger
            }
            (Other::Data(theirs), Following | Open) if theirs.says_more_than(own) => {
                Relation::Offering
            }
            (Other::Data(_), _) => Relation::Kin,
        }
    }

    /// An older build names no origin. It may have joined since a restore: on an empty folder, or
    /// below level 2.
    fn may_share_origin(&self, peer: ReplicaId) -> bool {
        let record = self.record;
        let is_held = self.level_max.is_some_and(|level| level < FIRST_LEVEL);
        let is_mixed = self.folder != Folder::Unused
            && record.level < FIRST_LEVEL
            && (is_held || !record.is_complete());
        let was_seen = |(node, build)| node == peer && build < FIRST_LEVEL;
        self.claim.history.origin.is_none() || is_mixed || record.builds().any(was_seen)
    }
}

#[cfg(test)]
mod tests {
    use biplane_partition_plane::History;

    use super::Folder::{Following, Open, Torn, Unused, Used};
    use super::Relation::{Kin, Newcomer, Offering, Stranger};
    use super::*;

    const PEER: ReplicaId = ReplicaId(1);

    fn claim(id: Option<u64>, origin: Option<u64>, record: &Record) -> Claim {
        let mut history = History::with_id(id);
        history.origin = origin;
        Claim::new(history, record)
    }

    /// Of a cluster in which no older build has taken part.
    fn modern(level: Level) -> Record {
        let mut record = Record::of_new_folder(3);
        record.level = level;
        record
    }

    #[test]
    fn every_folder_meets_every_peer_that_makes_a_claim() {
        let record = &modern(FIRST_LEVEL);
        let nameless = claim(None, None, record);
        let seven = claim(Some(7), None, record);
        let eight = claim(Some(8), None, record);
        let restored = claim(None, Some(1), record);
        let named = claim(Some(9), Some(1), record);
        let peers = [nameless, seven, eight, restored, named];
        let rows = [
            (
                &[Used, Unused][..],
                nameless,
                [Kin, Kin, Kin, Stranger, Stranger],
            ),
            (
                &[Used, Unused, Following],
                seven,
                [Kin, Kin, Stranger, Stranger, Stranger],
            ),
            (
                &[Used, Unused],
                restored,
                [Stranger, Stranger, Stranger, Kin, Kin],
            ),
            (
                &[Following],
                restored,
                [Stranger, Stranger, Stranger, Kin, Offering],
            ),
            (
                &[Used, Unused, Following],
                named,
                [Stranger, Stranger, Stranger, Kin, Kin],
            ),
            (
                &[Open],
                nameless,
                [Kin, Offering, Offering, Offering, Offering],
            ),
            (&[Torn], nameless, [Stranger; 5]),
        ];
        for (row, (folders, claim, expected)) in rows.into_iter().enumerate() {
            for &folder in folders {
                let own = Standpoint {
                    folder,
                    claim,
                    record,
                    level_max: None,
                };
                let found = peers.map(|theirs| own.relation(Other::Data(theirs)));
                assert_eq!(found, expected, "row {row}, {folder:?}");
                let empty = [Other::Blank, Other::Empty(claim), Other::Empty(eight)];
                let found = empty.map(|other| own.relation(other));
                assert_eq!(found, [Kin, Kin, Newcomer], "row {row}, {folder:?}");
            }
        }
    }

    #[test]
    fn without_a_restore_older_data_fits_until_an_id_and_the_level_exclude_it() {
        let mut upgraded = Record::of_older_build(true);
        upgraded.level = FIRST_LEVEL;
        let records = [upgraded, modern(Level::FIRST), modern(FIRST_LEVEL)];
        for (folders, id, expected) in [
            (&[Used, Unused, Open][..], None, [Kin; 3]),
            (&[Used, Unused, Following], Some(7), [Kin, Kin, Stranger]),
            (&[Torn], None, [Stranger; 3]),
        ] {
            for &folder in folders {
                let found = records.each_ref().map(|record| {
                    let own = Standpoint {
                        folder,
                        claim: claim(id, None, record),
                        record,
                        level_max: None,
                    };
                    own.relation(Other::OlderData(PEER))
                });
                assert_eq!(found, expected, "{folder:?}, {id:?}");
            }
        }
    }

    #[test]
    fn after_a_restore_older_data_fits_only_if_it_may_have_joined_since() {
        let held = Some(Level::FIRST);
        let seen = |node, build| {
            let mut record = modern(FIRST_LEVEL);
            record.note_build(node, build);
            record
        };
        let rows = [
            (modern(Level::FIRST), None, None, [Stranger; 3]),
            (modern(Level::FIRST), Some(FIRST_LEVEL), None, [Stranger; 3]),
            (modern(Level::FIRST), held, None, [Kin, Stranger, Kin]),
            (modern(Level::FIRST), held, Some(7), [Kin, Stranger, Kin]),
            (modern(FIRST_LEVEL), held, None, [Stranger; 3]),
            (
                Record::of_older_build(true),
                None,
                None,
                [Kin, Stranger, Kin],
            ),
            (seen(PEER, Level::FIRST), None, None, [Kin; 3]),
            (seen(PEER, Level::FIRST), None, Some(7), [Stranger; 3]),
            (seen(PEER, FIRST_LEVEL), None, None, [Stranger; 3]),
            (seen(ReplicaId(2), Level::FIRST), None, None, [Stranger; 3]),
        ];
        for (row, (record, level_max, id, expected)) in rows.into_iter().enumerate() {
            let found = [Used, Unused, Following].map(|folder| {
                let own = Standpoint {
                    folder,
                    claim: claim(id, Some(1), &record),
                    record: &record,
                    level_max,
                };
                own.relation(Other::OlderData(PEER))
            });
            assert_eq!(found, expected, "row {row}");
        }
    }
}
