//! The decision table for a partition whose folder has been read at its opening.
//!
//! The first row that matches applies. An empty cell matches anything.
//!
//! | Node | Registry | Folder | Also | Decision |
//! |---|---|---|---|---|
//! | in a cluster | member | missing | no operator's command | `WaitForFolder` |
//! | in a cluster | member | missing | | `ReplaceFolder` |
//! | in a cluster | member | | a replaced folder has reappeared | `ReplaceFolder` |
//! | in a cluster | member | segments only | | `BecomeAmnesic` |
//! | in a cluster | member or unlisted | | its log was discarded | `BecomeAmnesic` |
//! | in a cluster | unlisted | | it may have run here before a loss | `BecomeAmnesic` |
//! | in a cluster | amnesic | | that mark is not durable yet | `BecomeAmnesic` |
//! | in a cluster | | | | `Open` |
//! | single | member or amnesic | missing | no operator's command | `WaitForFolder` |
//! | single | member or amnesic | missing | | `AcceptLostFolder` |
//! | single | | | its files are usable | `SkipLostOffsets` |
//! | single | | | | `Open` |

use biplane_vsr::mutated;

/// What the registry says about the partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Registration {
    Unlisted,
    /// It has run here, and remembers all that it acknowledged.
    Member,
    Amnesic,
}

/// What is left of the partition's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Folder {
    /// There are no views and no segments.
    Missing,
    /// There are segments, but neither a superblock nor a row of dormant views.
    SegmentsOnly,
    WithViews,
}

/// The inputs of the table.
#[derive(Debug, Clone, Copy)]
pub(super) struct Facts {
    pub(super) has_peers: bool,
    pub(super) registration: Registration,
    pub(super) folder: Folder,
    /// Whether an operator has accepted the loss of this partition's folder.
    pub(super) is_loss_accepted: bool,
    /// Whether this folder is not the one that last replaced a lost folder of the partition.
    pub(super) is_earlier_folder: bool,
    /// Whether recovery has discarded the superblock or the prepare log.
    pub(super) has_lost_log: bool,
    /// Whether the partition may have run here although the registry does not list it.
    pub(super) may_have_run: bool,
    /// Whether the registry's marks of amnesia are still only in memory.
    pub(super) has_unsynced_amnesia: bool,
    pub(super) is_usable: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    Open,
    /// Stay closed, because the folder may be on a disk that is not mounted.
    WaitForFolder,
    /// Become amnesic, and count the replacement, so that the old folder is recognised if it
    /// returns.
    ReplaceFolder,
    BecomeAmnesic,
    /// Open empty above the reserved offsets, and report the loss.
    AcceptLostFolder,
    /// Open above any offsets that were assigned and may be lost.
    SkipLostOffsets,
}

pub(super) fn decide(facts: &Facts) -> Decision {
    if facts.has_peers {
        decide_in_cluster(facts)
    } else {
        decide_on_single_node(facts)
    }
}

fn decide_in_cluster(facts: &Facts) -> Decision {
    use Registration::{Amnesic, Member, Unlisted};
    match (facts.registration, facts.folder) {
        // The mutation lets a partition whose folder is missing start empty.
        (Member, Folder::Missing) if !facts.is_loss_accepted && !mutated!(MissingStartsEmpty) => {
            Decision::WaitForFolder
        }
        (Member, Folder::Missing) => Decision::ReplaceFolder,
        (Member, _) if facts.is_earlier_folder => Decision::ReplaceFolder,
        (Member, Folder::SegmentsOnly) => Decision::BecomeAmnesic,
        (Member | Unlisted, _) if facts.has_lost_log => Decision::BecomeAmnesic,
        (Unlisted, _) if facts.may_have_run => Decision::BecomeAmnesic,
        (Amnesic, _) if facts.has_unsynced_amnesia => Decision::BecomeAmnesic,
        _ => Decision::Open,
    }
}

fn decide_on_single_node(facts: &Facts) -> Decision {
    use Registration::{Amnesic, Member};
    match (facts.registration, facts.folder) {
        (Member | Amnesic, Folder::Missing) if !facts.is_loss_accepted => Decision::WaitForFolder,
        (Member | Amnesic, Folder::Missing) => Decision::AcceptLostFolder,
        _ if facts.is_usable => Decision::SkipLostOffsets,
        _ => Decision::Open,
    }
}
