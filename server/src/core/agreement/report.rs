//! The node report: what a node tells its peers of its settings, condition and clock.
//!
//! It is the JSON body of a [`Mark::Report`]. A field that is missing means no, so a report leaves
//! out what is rarely true: every link carries a report for each beat.

mod freeze_status;
mod history_status;
mod origin;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Not;

use biplane_partition_plane::History;
use biplane_wire::marks::Mark;
use biplane_wire::{Message, StateChunkHeader, Typed, xxh3};
use serde::{Deserialize, Serialize};

pub(super) use self::freeze_status::{FreezeProgress, FreezeStatus};
pub(super) use self::history_status::{Ballot, ConfirmedId, HistoryStatus};
pub(crate) use self::origin::Origin;
use crate::core::counters::Counters;
use crate::core::level::{Level, Record};
use crate::core::network::{Echo, Outlets, Waits};
use crate::core::used_keys::UsedKeys;

/// Bytes of a body that is read.
const BODY_MAX: usize = 16 << 10;

/// The version of a report. Both versions have the same body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Version {
    Plain = 1,
    /// Builds that know no histories drop it. A plain report of another history would make them
    /// take their folder for an old copy.
    Guarded = 2,
}

/// What a node was started with. All but `level_max` should be equal on all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::core) struct Settings {
    pub(in crate::core) nodes: u8,
    /// The fingerprint of the key for encryption at rest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::core) key: Option<String>,
    /// Those of the keys that only decrypt.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(in crate::core) previous_keys: BTreeSet<String>,
    /// The root user that the node begins its state with.
    pub(in crate::core) root_name: String,
    pub(in crate::core) root_hash: String,
    /// By key of the configuration.
    pub(in crate::core) limits: BTreeMap<String, u64>,
    /// `node.feature_level_max`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::core) level_max: Option<Level>,
}

impl Settings {
    /// The key among the `limits` that bounds the prepares of a partition in flight.
    pub(in crate::core) const PIPELINE_DEPTH: &str = "partition.prepare_queue_depth";

    /// Whether the node can decrypt with the key of this fingerprint.
    pub(super) fn has_key(&self, key: &str) -> bool {
        self.key.as_deref() == Some(key) || self.previous_keys.contains(key)
    }
}

/// What is known of the folder that a node has started from: see [`super::stale_folder`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum FolderAge {
    /// No verdict has come, and the node has not worked yet.
    Unjudged,
    /// It is an old copy, and the node takes no part.
    Old,
    /// It is an old copy that the quorum needs.
    Excused,
    /// The node has worked with a majority, so no later verdict counts.
    #[default]
    Cleared,
}

/// How a node is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Condition {
    /// It votes in the metadata group.
    pub(super) is_member: bool,
    /// It is a member, or has a log.
    pub(super) has_data: bool,
    /// Root's password is still the one of [`Settings`].
    pub(super) has_first_root: bool,
    pub(super) age: FolderAge,
    /// It should lead nothing.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) is_leaving: bool,
    /// It has an order that only the metadata primary can carry out.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) wants_lead: bool,
    /// It can take over any group.
    pub(super) is_fit: bool,
    /// The report counts as a heartbeat of every partition that it leads.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) vouches: bool,
    /// The metadata view in which it has worked for a while.
    pub(super) settled_view: Option<u32>,
    /// Its disk hangs or fails.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) is_stalled: bool,
    /// Its disk has completed a sync since a peer stalled.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) has_synced: bool,
    /// It takes no part until its disk is back.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) is_silent: bool,
    /// A view that some partition has reached, perhaps one that is deleted.
    pub(super) view_floor: u32,
    /// The peers to which it has no link, a bit for each.
    pub(super) unlinked: u32,
    /// It uses retention's markers. That is how 0.2.0 learns of level 1.
    pub(super) logs_retention: bool,
    /// It logs jumps of offsets.
    pub(super) logs_jumps: bool,
    pub(super) waits: Waits,
    /// A peer answers at once when this rises.
    pub(super) round: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Report {
    /// Names the process; with `serial` it orders reports.
    pub(super) boot: u64,
    pub(super) serial: u64,
    /// The last round of the receiver that the sender has seen.
    pub(super) echo: u64,
    /// For the round trip of the link.
    pub(super) heard: Option<Echo>,
    /// The queue of each link. A node that reports them also answers padding.
    pub(super) outlets: Option<Outlets>,
    /// The sender's own wall clock, in microseconds since the epoch.
    pub(super) clock: u64,
    /// It serves client protocol 0.12.
    pub(super) serves_v12: bool,
    /// It exchanges [barriers](super::barriers).
    pub(super) has_barriers: bool,
    /// It applies retention's markers.
    pub(super) knows_retention_markers: bool,
    /// It applies jumps of offsets, and takes segments with gaps between them.
    pub(super) knows_jumps: bool,
    /// See [`Report::build_level`].
    pub(super) knows_level: Level,
    pub(super) levels: Option<Record>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) origin: Option<Origin>,
    /// `None` from a build that knows no histories.
    pub(super) lineage: Option<HistoryStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) freeze: Option<FreezeStatus>,
    /// `None` if the key of its settings is the only one that it has used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) used_keys: Option<UsedKeys>,
    pub(super) counters: Counters,
    pub(super) settings: Settings,
    pub(super) condition: Condition,
    /// Epochs of members of consumer groups that are connected to it, where the log does not tell.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) members: Vec<u64>,
}

impl Report {
    /// The highest level that the sender's build knows. 0.2.0 names its features instead.
    pub(super) fn build_level(&self) -> Level {
        if self.knows_retention_markers && self.knows_jumps {
            self.knows_level.max(Level::FIRST)
        } else {
            self.knows_level
        }
    }

    pub(super) fn confirmed(&self) -> Option<ConfirmedId> {
        self.lineage?.confirmed
    }

    pub(super) fn history(&self) -> History {
        let mut history = History::with_id(self.confirmed().map(|confirmed| confirmed.id));
        history.origin = self.origin.as_ref().map(|origin| origin.digest);
        history
    }

    pub(super) fn to_frame(&self, version: Version, config: &biplane_vsr::Config) -> Message {
        let body = serde_json::to_vec(self).expect("a report has no map with other keys than text");
        let mut header = Mark::Report.header(config.cluster, config.replica, xxh3(&body));
        header.set_artifact(version as u32);
        Message::sealed(header, &body)
    }

    /// `None` for a report that is damaged, or of a version that this release cannot read.
    pub(super) fn of_frame(frame: &Typed<StateChunkHeader>) -> Option<Self> {
        let (header, body) = (frame.header(), frame.body());
        let is_known =
            [Version::Plain as u32, Version::Guarded as u32].contains(&header.artifact());
        let is_intact = is_known && body.len() <= BODY_MAX && header.offset() == xxh3(body);
        is_intact.then(|| serde_json::from_slice(body).ok())?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(body: &str, checksum: u64) -> Typed<StateChunkHeader> {
        let mut header = StateChunkHeader::new(biplane_wire::Command::StateChunk);
        header.set_artifact(Version::Plain as u32);
        header.set_offset(checksum);
        Typed::decode(Message::sealed(header, body.as_bytes())).unwrap()
    }

    #[test]
    fn unknown_fields_are_skipped_missing_ones_mean_no_and_damage_is_dropped() {
        let read = |body: &str| Report::of_frame(&frame(body, xxh3(body.as_bytes())));
        let later = r#"{"serial":7,"condition":{"is_fit":true,"flies":true}}"#;
        let report = read(later).unwrap();
        assert_eq!(report.serial, 7);
        assert!(report.condition.is_fit && !report.condition.is_member);
        assert_eq!(Report::of_frame(&frame(later, 1)), None);
        for body in ["", "[1", r#"{"clock":-1}"#] {
            assert_eq!(read(body), None, "{body}");
        }
    }
}
