//! The record of `biplane freeze`, which makes a cluster refuse its applications' requests. The
//! operator can then copy its data with every write that a client got a success reply for (a
//! *confirmed* write), and start a successor cluster from that copy. Each node stores the record,
//! as JSON with a checksum, and sends it in its node reports.
//!
//! ```text
//!   Open ─ command ─► Closing ─► Sealed ─► Complete ─ command ─► Thawing ─► Open
//! ```
//!
//! Records are totally ordered and the greater one wins, so they need no replicated log. They are
//! not part of the metadata, so a cluster that is restored from such a copy is not frozen.

use biplane_journal::{DiskPath, DiskView};
use biplane_wire::View;
use serde::{Deserialize, Serialize};

use super::checked_json;

const FILE: &str = "roster.freeze";
/// The reason that HTTP gives for a refused request. The `biplane` commands recognise a freeze by
/// it.
pub const REFUSAL: &str = "An operator has frozen the cluster; retry";
/// The id of every freeze that stands in for a damaged file. Any other id names one freeze.
pub const UNREADABLE_ID: &str = "0000000000000000";

/// The phases of a freeze, in the order in which they follow each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Phase {
    /// Nodes refuse applications, and answer what they have admitted.
    Closing,
    /// Nodes confirm no more writes, and send no acknowledgement to a peer that still might confirm
    /// one.
    Sealed,
    /// A majority is sealed, and has committed and synced the same ops.
    Complete,
    /// The operator has undone the freeze. Nodes serve again once a majority has stored this phase.
    Thawing,
    #[default]
    Open,
}

/// The state of the last freeze. Records compare by their fields in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct FreezeRecord {
    /// The metadata view of the primary that accepted the last operator command. A command
    /// therefore compares greater than (*outranks*) those that earlier primaries accepted but had
    /// no time to announce to their peers.
    view: u32,
    /// Counts the operator commands.
    serial: u64,
    pub(super) phase: Phase,
    /// When the last freeze was requested, in microseconds since the Unix epoch. This is also its
    /// id.
    pub(super) since: u64,
}

impl FreezeRecord {
    /// Stands in for a damaged file. The record of any operator command outranks it.
    const UNREADABLE: Self = Self {
        view: 0,
        serial: 1,
        phase: Phase::Closing,
        since: 0,
    };

    pub(super) fn path() -> DiskPath {
        DiskPath::new(FILE).expect("letters and a dot")
    }

    /// Reads the record. Returns `None` if the file is damaged.
    pub(super) fn read(disk: &dyn DiskView) -> Option<Self> {
        match disk.len(&Self::path()) {
            Ok(None) => Some(Self::default()),
            _ => checked_json::read(disk, &Self::path()),
        }
    }

    /// Treats a damaged record as frozen. A successor cluster may be serving by now, so damage must
    /// not undo a freeze.
    pub(super) fn or_frozen(stored: Option<Self>) -> Self {
        stored.unwrap_or(Self::UNREADABLE)
    }

    pub(super) fn is_frozen(self) -> bool {
        self.phase < Phase::Thawing
    }

    /// Whether a node with this record confirms no write.
    pub(super) fn is_sealed(self) -> bool {
        !matches!(self.phase, Phase::Closing | Phase::Open)
    }

    pub(super) fn id(self) -> Option<String> {
        (self.is_frozen() || self.since > 0).then(|| format!("{:016x}", self.since))
    }

    /// Returns the record after the operator has requested a freeze from the primary of `view`.
    pub(super) fn freeze(self, view: View, now_micros: u64) -> Self {
        if self.is_frozen() {
            self.repeat(view)
        } else {
            Self {
                since: now_micros.max(self.since + 1),
                ..self.next_command(view, Phase::Closing)
            }
        }
    }

    /// Returns the record after the operator has undone the freeze.
    pub(super) fn thaw(self, view: View) -> Self {
        if self.is_frozen() {
            self.next_command(view, Phase::Thawing)
        } else {
            self.repeat(view)
        }
    }

    /// Repeats the last command in a later view, so that it outranks an unannounced opposite one.
    fn repeat(self, view: View) -> Self {
        if view.0 > self.view {
            self.next_command(view, self.phase)
        } else {
            self
        }
    }

    fn next_command(self, view: View, phase: Phase) -> Self {
        Self {
            view: self.view.max(view.0),
            serial: self.serial.saturating_add(1),
            phase,
            since: self.since,
        }
    }

    /// Merges the record of a peer.
    pub(super) fn merge(self, other: Self) -> Self {
        let merged = self.max(other);
        // This node has undone the freeze, while a later primary that missed the undo has repeated
        // it. Applications may have been served in between, so the freeze gets a new id and must
        // complete again.
        let is_revived = !self.is_frozen() && merged.is_frozen() && merged.since == self.since;
        if is_revived && self != Self::default() {
            Self {
                since: merged.since + 1,
                ..merged.next_command(View(0), merged.phase.min(Phase::Sealed))
            }
        } else {
            merged
        }
    }
}

/// The state of a freeze, as `biplane status` and `biplane freeze` receive it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreezeReport {
    pub state: FreezeState,
    /// The id of the last freeze, even if it has been undone.
    pub(crate) id: Option<String>,
    /// When the last freeze was requested, in microseconds since the Unix epoch.
    pub since: u64,
    /// What keeps the last operator command from being carried out.
    pub waits_for: Option<String>,
}

/// A `Phase` as operators see it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FreezeState {
    #[default]
    Open,
    Freezing,
    Frozen,
    Thawing,
}

impl From<Phase> for FreezeState {
    fn from(phase: Phase) -> Self {
        match phase {
            Phase::Closing | Phase::Sealed => Self::Freezing,
            Phase::Complete => Self::Frozen,
            Phase::Thawing => Self::Thawing,
            Phase::Open => Self::Open,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complete() -> FreezeRecord {
        FreezeRecord {
            phase: Phase::Complete,
            ..FreezeRecord::default().freeze(View(1), 500)
        }
    }

    #[test]
    fn a_repetition_keeps_the_id_and_a_freeze_after_an_undo_has_another() {
        let frozen = complete();
        assert_eq!(frozen.freeze(View(1), 900), frozen);
        assert_eq!(frozen.freeze(View(2), 900).id(), frozen.id());
        let again = frozen.thaw(View(1)).freeze(View(1), 100);
        assert!(again > frozen && again.id() != frozen.id());
    }

    #[test]
    fn a_command_outranks_one_that_an_earlier_primary_never_announced() {
        let unannounced = FreezeRecord::default().freeze(View(1), 500);
        let undone = FreezeRecord::default().thaw(View(2));
        assert_eq!(unannounced.merge(undone), undone);
        assert_eq!(undone.merge(unannounced), undone);

        let unannounced = complete().thaw(View(1));
        let repeated = complete().freeze(View(2), 900);
        assert_eq!(repeated.merge(unannounced), repeated);
        let revived = unannounced.merge(repeated);
        assert!(revived.is_frozen() && revived.is_sealed());
        assert!(revived > repeated && revived.id() != repeated.id());
    }

    #[test]
    fn a_damaged_file_freezes_until_a_peer_knows_better() {
        let damaged = FreezeRecord::or_frozen(None);
        assert!(damaged.is_frozen());
        assert_eq!(FreezeRecord::default().merge(damaged), damaged);
        for known in [complete(), complete().thaw(View(1))] {
            assert_eq!(damaged.merge(known), known);
        }
    }
}
