//! A report on the core's state, for the metrics, `biplane status` and the web page that shows the
//! cluster.
//!
//! The report is built between two steps of the core, so its numbers are consistent. Its size is
//! bounded: it has totals for all partitions, and lists only those that need attention.

use std::cmp::Reverse;

use biplane_metadata_plane::MetadataPlane;
use biplane_partition_plane::PartitionStats;
use biplane_partition_plane::WorkCounts;
use biplane_vsr::{Ignored, Status, TransferStage};
use biplane_wire::{ErrorCode, GroupId, Op};
use serde::Serialize;

use super::catch_up::{CatchUp, CatchUpWork};
use super::damage::DamageReport;
use super::planes::{Planes, group_number, status_name};
use super::readiness::Readiness;
use crate::agreement::ConversionReport;
use crate::audit::REASONS;
use crate::disk::DiskReport;
use crate::freeze::FreezeReport;
use crate::level::LevelReport;
use crate::used_keys::KeyReport;

/// The most partition groups that a report lists.
pub const GROUPS_NAMED_MAX: usize = 200;

/// The status of a node at one moment.
#[derive(Debug, Serialize)]
pub struct CoreReport {
    /// This node's replica id.
    pub node: u8,
    /// The node's name in the cluster's configuration.
    pub name: String,
    /// The name of the cluster.
    pub cluster: String,
    /// Whether the node has all its data and a quorum.
    pub ready: bool,
    /// Whether load balancers may use the node.
    pub serving: bool,
    /// Why the node is not ready.
    pub reasons: Readiness,
    /// Problems that an operator should fix, apart from readiness.
    pub warnings: Vec<super::OperatorWarning>,
    /// The view changes that this node has seen.
    pub view_changes: super::view_changes::ViewChanges,
    /// Whether an operator has told the node to lead no group.
    pub drained: bool,
    /// The state of a freeze.
    pub freeze: FreezeReport,
    pub feature_level: LevelReport,
    pub conversion: ConversionReport,
    /// The status of each key for encryption at rest.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub encryption_keys: Vec<KeyReport>,
    /// The write backlog.
    pub disk: DiskReport,
    /// Losses, or possible losses, that the `replicated` policy permits.
    pub possible_losses: u64,
    /// The number of polls that began beyond the end of a partition that this node leads.
    pub polls_beyond_end: u64,
    /// The number of unread messages that strict retention has deleted from this node.
    pub skipped_messages: u64,
    /// The node's uptime in microseconds.
    pub run_time: u64,
    /// Microseconds since the Unix epoch, when the report was made.
    pub time: u64,
    /// The metadata group.
    pub metadata: GroupReport,
    /// All partition groups.
    pub partitions: GroupTotals,
    /// The partition groups that need attention, the worst first; at most [`GROUPS_NAMED_MAX`].
    pub groups: Vec<GroupReport>,
    /// The estimated seconds until the node has caught up, from the rates of its running repairs
    /// and transfers.
    pub catch_up_seconds_left: Option<u64>,
    /// The number of partitions that were taken out of service ("fenced") since the start, because
    /// their files could not be used.
    pub fenced: u64,
    /// The damage that was found in this node's files.
    pub damage: DamageReport,
    /// The work of the partition planes, for the metrics alone.
    #[serde(skip)]
    pub work: WorkCounts,
    pub totals: Totals,
    #[serde(skip)]
    pub clients: ClientCounts,
    /// The number of prepares with an invalid identity or body checksum, in the groups that exist
    /// now.
    #[serde(skip)]
    pub corrupt_prepares: u64,
}

/// One group on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct GroupReport {
    /// `metadata`, or `stream/topic/partition` by number.
    pub group: String,
    /// `stream/topic/partition` by name, if the names are known.
    pub name: String,
    /// `normal`, `view_change` or `recovering`.
    pub status: &'static str,
    /// The group's current view.
    pub view: u32,
    /// The primary of that view.
    pub primary: u8,
    /// Whether this node is the primary, in status Normal.
    pub leads: bool,
    /// The highest op in this replica's log.
    pub head: u64,
    /// The highest op that is applied here.
    pub commit: u64,
    /// The number of ops known to be committed that are not applied here.
    pub lag: u64,
    /// The stage of the state transfer: `idle`, `awaiting_target` (it waits for a peer's offer),
    /// `fetching` or `installing`.
    pub transfer: &'static str,
    /// The progress of the repair or state transfer that runs here.
    pub work: Option<CatchUpWork>,
    /// Why the group cannot progress, or why its last attempt to catch up failed.
    pub trouble: Option<String>,
}

/// Counts of this node's partition groups, by status.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct GroupTotals {
    /// All groups on this node.
    pub(crate) groups: u64,
    /// The groups that this node leads.
    pub led: u64,
    /// The groups whose primary is not the metadata primary, apart from those in `spread`.
    pub led_elsewhere: u64,
    /// The groups of spread topics that their preferred node leads, if it is not the metadata
    /// primary.
    pub(crate) spread: u64,
    /// The groups in status Normal.
    pub normal: u64,
    /// The groups in a view change.
    pub view_change: u64,
    /// The groups in status Recovering.
    pub recovering: u64,
    /// The groups with a running state transfer.
    pub transferring: u64,
    /// The groups with committed ops that are not applied here.
    pub lagging: u64,
    /// The number of those ops in all groups.
    pub lag: u64,
    /// The number of applied ops in all groups.
    pub(crate) commit: u64,
    /// The highest view of any group.
    pub view_max: u32,
}

/// The totals of the cluster's contents, as this node knows them.
#[derive(Debug, Default, Clone, PartialEq, Eq, Serialize)]
pub struct Totals {
    pub streams: u32,
    pub topics: u32,
    pub partitions: u32,
    pub segments: u32,
    pub messages: u64,
    pub bytes: u64,
    pub consumer_groups: u32,
    pub users: u64,
    pub clients: u64,
}

impl Totals {
    pub(crate) fn of(
        metadata: &MetadataPlane,
        partitions: impl Iterator<Item = PartitionStats>,
        clients: u64,
    ) -> Self {
        let state = metadata.state();
        let count = |it| u32::try_from(it).unwrap_or(u32::MAX);
        let users = state.users().by_id().len() as u64;
        let mut totals = Self {
            users,
            clients,
            ..Self::default()
        };
        for stream in state.streams().by_id().values() {
            totals.streams += 1;
            for topic in stream.topics().values() {
                totals.topics += 1;
                totals.consumer_groups += count(topic.groups().len());
                totals.partitions += count(topic.partitions.len());
            }
        }
        for stats in partitions {
            totals.segments = totals.segments.saturating_add(stats.segments_count);
            totals.messages = totals.messages.saturating_add(stats.messages_count);
            totals.bytes = totals.bytes.saturating_add(stats.size_bytes);
        }
        totals
    }
}

/// Counts of client connections, of invalid checksums, and of refusals.
#[derive(Debug, Default, Clone, Copy)]
pub struct ClientCounts {
    pub connections: u64,
    /// The numbers of requests, messages and batches with an invalid checksum.
    pub bad_requests: u64,
    pub bad_messages: u64,
    pub bad_batches: u64,
    /// The counts of refused logins and permissions, in the order of `REASONS`.
    pub refusals: [u64; REASONS.len()],
}

impl ClientCounts {
    /// Counts a partition's reply if its status reports an invalid checksum.
    pub fn record_status(&mut self, status: u32) {
        self.bad_messages += u64::from(status == ErrorCode::InvalidMessageChecksum.as_u32());
        self.bad_batches += u64::from(status == ErrorCode::InvalidBatchChecksum.as_u32());
    }
}

const fn stage_name(stage: TransferStage) -> &'static str {
    match stage {
        TransferStage::Idle => "idle",
        TransferStage::AwaitingTarget => "awaiting_target",
        TransferStage::Fetching => "fetching",
        TransferStage::Installing => "installing",
    }
}

fn lag(commit_min: Op, commit_max: Op) -> u64 {
    commit_max.0.saturating_sub(commit_min.0)
}

/// Estimates how long the node needs to catch up. Assumes that the `lagging` groups that still wait
/// take as long as those that are catching up now, and run equally many at a time.
pub(super) fn seconds_left(groups: &[GroupReport], lagging: u64) -> Option<u64> {
    let works = groups.iter().filter_map(|group| group.work.as_ref());
    let moving = works.filter(|work| work.per_second > 0);
    let longest = moving.clone().filter_map(|work| work.seconds_left).max()?;
    let count = moving.clone().count() as u64;
    let seconds: f64 = moving
        .map(|work| work.total as f64 / work.per_second as f64)
        .sum();
    // The waiting groups run in this many rounds of `count` groups.
    let turns = lagging.saturating_sub(count) as f64 / count as f64;
    Some(longest.saturating_add((turns * seconds / count as f64) as u64))
}

pub(super) fn group_report(
    name: String,
    replica: &biplane_vsr::Replica,
    catch_up: CatchUp,
) -> GroupReport {
    let status = replica.status();
    GroupReport {
        group: group_number(catch_up.group),
        name,
        status: status_name(status.status),
        view: status.view.0,
        primary: status.primary.0,
        leads: status.is_primary && status.status == Status::Normal,
        head: status.op_head.0,
        commit: status.commit_min.0,
        lag: lag(status.commit_min, status.commit_max),
        transfer: stage_name(status.transfer_stage),
        work: catch_up.work(),
        trouble: catch_up.last_error,
    }
}

impl GroupTotals {
    fn add(&mut self, status: &biplane_vsr::StatusView) {
        let behind = lag(status.commit_min, status.commit_max);
        self.groups += 1;
        match status.status {
            Status::Normal => self.normal += 1,
            Status::ViewChange => self.view_change += 1,
            Status::Recovering => self.recovering += 1,
        }
        self.led += u64::from(status.is_primary && status.status == Status::Normal);
        self.transferring += u64::from(status.transfer_stage != TransferStage::Idle);
        self.lagging += u64::from(behind > 0);
        self.lag += behind;
        self.commit += status.commit_min.0;
        self.view_max = self.view_max.max(status.view.0);
    }
}

impl Planes<'_> {
    pub(super) fn metadata_report(self) -> GroupReport {
        group_report(
            "metadata".to_owned(),
            self.metadata.replica(),
            self.metadata_catch_up(),
        )
    }

    /// Returns the totals, the groups that need attention, and the number of corrupt prepares in
    /// both planes.
    pub(super) fn partition_reports(self) -> (GroupTotals, Vec<GroupReport>, u64) {
        let mut totals = GroupTotals::default();
        // A replica counts the inputs that it has ignored, by reason.
        let mut corrupt = self.metadata.replica().ignored().get(Ignored::Corrupt);
        let mut troubled: Vec<(Reverse<(bool, u64)>, GroupId)> = Vec::new();
        for group in self.partitions.groups() {
            let Some(replica) = self.partitions.of(group).replica(group) else {
                continue;
            };
            let status = replica.status();
            totals.add(&status);
            if status.primary != self.metadata.primary() {
                if self.partitions.of(group).preferred_primary(group) == Some(status.primary) {
                    totals.spread += 1
                } else {
                    totals.led_elsewhere += 1
                }
            }
            corrupt += replica.ignored().get(Ignored::Corrupt);
            let behind = lag(status.commit_min, status.commit_max);
            let abnormal = status.status != Status::Normal
                || status.transfer_stage != TransferStage::Idle
                || self.partitions.of(group).no_room(group).is_some();
            if abnormal || behind > 0 {
                troubled.push((Reverse((abnormal, behind)), group));
            }
        }
        troubled.sort_unstable();
        let groups = troubled
            .iter()
            .take(GROUPS_NAMED_MAX)
            .filter_map(|(_, group)| {
                let replica = self.partitions.of(*group).replica(*group)?;
                let catch_up = self.partition_catch_up(*group);
                Some(group_report(self.group_name(*group), replica, catch_up))
            })
            .collect();
        (totals, groups, corrupt)
    }
}
