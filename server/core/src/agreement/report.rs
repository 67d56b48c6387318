//! Defines the node report, in which a node tells its peers its settings, condition and clock.
//!
//! A report is the JSON body of a [`Mark::Report`] frame. Different releases read each other's
//! reports, so field names never change, unknown fields are skipped, and a missing field has its
//! default. Fields that are rarely set are omitted, because every link carries a report in each
//! report interval.

mod conversion_status;
mod freeze_status;
mod history_status;
mod origin;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Not;

use biplane_partition_plane::History;
use biplane_wire::marks::Mark;
use biplane_wire::{Message, StateChunkHeader, Typed, xxh3};
use serde::{Deserialize, Serialize};

pub(super) use self::conversion_status::{ConversionStatus, TopicProgress};
pub(super) use self::freeze_status::{FreezeProgress, FreezeStatus};
pub(super) use self::history_status::{Ballot, ConfirmedId, HistoryStatus};
pub use self::origin::Origin;
use crate::level::{Level, LevelRecord};
use crate::network::{Echo, OutboundLinks};
use crate::progress_counters::ProgressCounters;
use crate::used_keys::UsedKeys;

/// The size in bytes above which a received report is dropped.
const BODY_MAX: usize = 16 << 10;

/// The version in the header of the reports that this node sends. A lower one has the same body,
/// and is read only to recognize an unsupported release.
const VERSION: u32 = 2;

/// The settings that a node was started with. All but `level_max` should be equal on all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Settings {
    /// The number of nodes in the roster.
    pub(crate) nodes: u8,
    /// The *key fingerprint*, a hash that identifies the key with which the node encrypts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    /// The key fingerprints of the earlier keys, which the node only decrypts with.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) previous_keys: BTreeSet<String>,
    /// The name of the root user with which the node's metadata state begins.
    pub(crate) root_name: String,
    /// The hash of that user's first password.
    pub(crate) root_hash: String,
    /// Numeric limits, by their name in the configuration.
    pub(crate) limits: BTreeMap<String, u64>,
    /// The setting `node.feature_level_max`, which caps the feature level.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) level_max: Option<Level>,
    /// The setting `partition.compress`.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) compresses: bool,
    /// Whether `partition.default_durability` is `persisted`.
    pub(crate) persists: bool,
}

impl Settings {
    /// The name of the entry in `limits` that bounds the number of a partition's prepares in
    /// flight.
    pub(crate) const PIPELINE_DEPTH: &str = "partition.prepare_queue_depth";

    /// Whether the node can decrypt with the key that has this key fingerprint.
    pub(super) fn has_key(&self, key: &str) -> bool {
        self.key.as_deref() == Some(key) || self.previous_keys.contains(key)
    }
}

/// Whether a node has started from an old copy of its folder. `history/stale_folder.rs` has the
/// transitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum FolderAge {
    /// Unknown: no peer has shown the folder to be old, and the node has not been part of a working
    /// majority yet.
    Unjudged,
    /// The folder is an old copy, and the node takes no part in the cluster.
    Old,
    /// The folder is an old copy, but the node takes part because no quorum exists without it.
    Excused,
    /// The node has been part of a working majority since its start, which ends the check.
    #[default]
    Cleared,
}

/// The changing state of a node. A change of any field is reported at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Condition {
    /// Whether the node takes part in the elections of the metadata group.
    pub(super) is_member: bool,
    /// Whether the node is a member, or has ops in its metadata log.
    pub(super) has_data: bool,
    /// Whether root's password is still the one in [`Settings`].
    pub(super) has_first_root: bool,
    /// Whether the node's folder is an old copy.
    pub(super) age: FolderAge,
    /// Whether the node is giving up its primaries, and should get none.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) is_leaving: bool,
    /// Whether the node asks to become the metadata primary, because only that can carry out a
    /// reset of root's password that an operator has left in its folder.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) wants_lead: bool,
    /// Whether the node can take over any group.
    pub(super) is_fit: bool,
    /// Whether the node is unfit only because its last fault is too recent.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) had_recent_fault: bool,
    /// Whether the node's disk has no space for messages.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) is_disk_full: bool,
    /// Whether this report counts as a heartbeat of every partition that the node leads.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) vouches: bool,
    /// The metadata view, once it is *settled*: the node has been in it long enough for partitions
    /// to move their primaries to that view's primary.
    pub(super) settled_view: Option<u32>,
    /// Whether the node's disk hangs or fails.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) is_stalled: bool,
    /// Whether the node's disk has completed a test write since a peer's disk stalled.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) has_synced: bool,
    /// Whether the node has withdrawn from the cluster until its disk recovers.
    #[serde(skip_serializing_if = "Not::not")]
    pub(super) is_silent: bool,
    /// A view that some partition has reached, possibly a deleted one.
    pub(super) view_floor: u32,
    /// The peers that the node's planes see as disconnected, with one bit for each replica id.
    pub(super) unlinked: u32,
    /// A number that a leaving node raises to find live peers that can take over its primaries.
    /// Peers echo it at once.
    pub(super) round: u64,
}

impl Condition {
    /// Whether the node could lead any group now, however unreliable it has been.
    pub(super) fn can_work(self) -> bool {
        self.is_fit || self.had_recent_fault
    }
}

/// Everything that a node tells a peer about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Report {
    /// Identifies the sender's process.
    pub(super) boot: u64,
    /// Orders the reports of one process.
    pub(super) serial: u64,
    /// The last [`Condition::round`] of the receiver that the sender has seen.
    pub(super) echo: u64,
    /// Refers to the receiver's last report, so that the receiver can measure the round-trip time.
    pub(super) heard: Option<Echo>,
    /// The state of the sender's queue for each link. A node that reports this also answers the
    /// frames of zeros (*padding*) by which a peer measures a link's bandwidth.
    pub(super) outlets: Option<OutboundLinks>,
    /// The sender's own wall clock, not corrected by those of its peers, in microseconds since the
    /// Unix epoch.
    pub(super) clock: u64,
    /// The highest feature level that the sender's build knows.
    pub(super) knows_level: Level,
    /// The sender's level record.
    pub(super) levels: Option<LevelRecord>,
    /// The restore that the sender's data descends from, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) origin: Option<Origin>,
    /// The id of the sender's history, and when it began.
    pub(super) lineage: HistoryStatus,
    /// The sender's part in the last freeze; `None` if it knows of none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) freeze: Option<FreezeStatus>,
    /// The sender's part in conversions; `None` if no topic converts or is due to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) conversion: Option<ConversionStatus>,
    /// The keys that the cluster has used; `None` if that is only the key in `settings`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) used_keys: Option<UsedKeys>,
    /// Each node raises a counter in its folder as it works, so a peer that knows a higher value
    /// reveals an old copy. These are the sender's own counter, and the highest that it knows of
    /// each node.
    pub(super) counters: ProgressCounters,
    pub(super) settings: Settings,
    pub(super) condition: Condition,
    /// The consumer group members, by their session epochs, that are connected to the sender
    /// although the metadata log does not show it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) members: Vec<u64>,
}

impl Report {
    /// Returns the sender's history id, once that is confirmed.
    pub(super) fn confirmed(&self) -> Option<ConfirmedId> {
        self.lineage.confirmed
    }

    /// Returns what names the sender's history: its confirmed id, and a hash of the restored data
    /// if it began with a restore.
    pub(super) fn history(&self) -> History {
        let mut history = History::with_id(self.confirmed().map(|confirmed| confirmed.id));
        history.origin = self.origin.as_ref().map(|origin| origin.digest);
        history
    }

    /// Encodes the report. It reuses the `StateChunk` frame of state transfers, whose header field
    /// `artifact` then has the version, and `offset` the body's checksum.
    pub(super) fn to_frame(&self, config: &biplane_vsr::Config) -> Message {
        let body = serde_json::to_vec(self).expect("a report has no map with other keys than text");
        let mut header = Mark::Report.header(config.cluster, config.replica, xxh3(&body));
        header.set_artifact(VERSION);
        Message::sealed(header, &body)
    }

    /// Decodes a report. Returns `None` if it is damaged, too large, or of an unknown version.
    pub(super) fn of_frame(frame: &Typed<StateChunkHeader>) -> Option<Self> {
        let (header, body) = (frame.header(), frame.body());
        let is_known = header.artifact() <= VERSION;
        let is_intact = is_known && body.len() <= BODY_MAX && header.offset() == xxh3(body);
        is_intact.then(|| serde_json::from_slice(body).ok())?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(body: &str, checksum: u64) -> Typed<StateChunkHeader> {
        let mut header = StateChunkHeader::new(biplane_wire::Command::StateChunk);
        header.set_artifact(VERSION);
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
