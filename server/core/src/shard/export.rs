//! The queries of `biplane backup`, their replies, and the part of them that a shard answers. A
//! backup run first surveys the nodes, to find each partition's primary and committed range, and
//! then reads the batches from that primary. *Backup* in this file means such a copy of the data,
//! and not a replica's role. *Export* in a name means the same.

use std::ops::Range;

use biplane_partition_plane::{self as plane, BodyPart, ConsumerKey, PartitionPlane};
use biplane_wire::{GroupId, Op, View};
use serde::{Deserialize, Serialize};

use crate::used_keys::UsedKeys;

/// The number of consumer offsets after which a survey reports only the view of further partitions.
const SURVEY_OFFSETS_MAX: usize = 100_000;
/// The size after which a read takes no further batch.
pub const READ_BYTES_MAX: usize = 4 << 20;
/// The bit that distinguishes the poll tokens of backup reads from those of clients, which count up
/// from 0.
pub(crate) const EXPORT_TOKEN_BIT: u64 = 1 << 62;

#[derive(Debug)]
pub enum Query {
    Metadata,
    Survey(SurveyQuery),
    Read(ReadQuery),
}

#[derive(Debug)]
pub enum Reply {
    /// The payload of a metadata snapshot, without its sessions.
    Metadata(Vec<u8>),
    Survey(Box<Survey>),
    /// The stored batches, as the buffers of a poll's reply.
    Batches(Vec<BodyPart>),
}

/// Identifies a partition from one purge to the next. Its ids are not enough, as they are reused.
/// Unlike an incarnation elsewhere, this one also ends with a purge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Incarnation {
    pub group: u64,
    pub created_revision: u64,
    pub created_at: u64,
    pub purge_generation: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SurveyQuery {
    /// The metadata op at which the partitions existed.
    pub op: u64,
    pub partitions: Vec<Incarnation>,
    /// How far the node must sync each of the partitions, if at all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sync: Vec<SyncGoal>,
}

/// What a primary had committed when a backup run chose the offset up to which it copies the
/// partition: the view, the applied op and that offset.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct SyncGoal {
    view: u32,
    op: u64,
    end: u64,
}

impl SyncGoal {
    pub fn of(primary: &PrimaryState) -> Self {
        Self {
            view: primary.view,
            op: primary.applied,
            end: primary.end,
        }
    }
}

/// How far a replica has synced its files towards a [`SyncGoal`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SyncState {
    Pending,
    Synced,
    Failing,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ReadQuery {
    pub partition: Incarnation,
    /// The view in which the node must lead the partition.
    pub view: u32,
    pub from: u64,
    pub bytes: usize,
}

/// The state of one node's replicas.
#[derive(Debug, Serialize, Deserialize)]
pub struct Survey {
    pub cluster: String,
    pub node: String,
    /// The fingerprint of the key for encryption at rest: a hash that identifies the key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_fingerprint: Option<String>,
    /// The encryption keys that the cluster has used.
    #[serde(default, skip_serializing_if = "UsedKeys::is_unchanged")]
    pub used_keys: UsedKeys,
    /// The id that `biplane restore` gave to the data folder. The driver fills it in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<Box<str>>,
    /// The id of the cluster's history, once it is confirmed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<u64>,
    /// A checksum of the password hash that root had when this node was set up. Each node salts
    /// that hash differently, so a backup run must not take the difference for a changed password.
    pub first_root: Option<u64>,
    /// The id of the freeze that this node is under, once it knows the freeze to be complete:
    /// nothing more is acknowledged to any application, and all that was admitted is committed. An
    /// operator can *undo* a freeze, and the next one then has another id.
    ///
    /// A backup run is *final*, and so has every acknowledged write, if any node gave an id before
    /// the run took the metadata, and a majority of the nodes gives the same id after the run's
    /// last copy. A minority is not enough, since it may have missed an undo, while no node serves
    /// again before a majority has stored the undo. The metadata must be as current as in any run,
    /// because a node that gives the id may lag. Sessions and the cluster's own work, such as
    /// retention, still add ops under a freeze.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freeze: Option<String>,
    pub metadata: SurveyStatus,
    /// The status of each partition, in the order of the query.
    pub partitions: Vec<SurveyStatus>,
    /// One state for each sync goal of the query.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub syncs: Vec<SyncState>,
}

/// What a survey reports about one replica.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SurveyStatus {
    /// The replica is not open, or may have forgotten a view.
    Unknown,
    /// The partition was deleted or purged after the metadata op of the query.
    Superseded,
    /// The replica has taken part in no later view than this.
    InView(u32),
    /// The replica is the primary.
    Leads(PrimaryState),
}

impl SurveyStatus {
    /// Whether the replica is known to have taken part in no view after `last`.
    pub fn is_within(&self, last: u32) -> bool {
        match self {
            Self::InView(view) | Self::Leads(PrimaryState { view, .. }) => *view <= last,
            Self::Unknown | Self::Superseded => false,
        }
    }
}

/// What a primary has committed. The metadata group has no messages and no offsets.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PrimaryState {
    pub view: u32,
    /// The highest op in the log, and the highest that is applied.
    pub head: u64,
    pub applied: u64,
    /// The first offset, and the offset after the last committed message.
    pub first: u64,
    pub end: u64,
    /// The offsets that an offset jump has skipped, and that no batch has.
    pub skips: Vec<Range<u64>>,
    /// `skips`, and the offsets of gap batches.
    pub gaps: Option<Vec<Range<u64>>>,
    /// Offsets whose batches are damaged on this node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holes: Vec<Range<u64>>,
    pub offsets: Offsets,
}

impl PrimaryState {
    /// Returns how many of these offsets have a message.
    pub fn count(&self, offsets: Range<u64>) -> u64 {
        let overlap = |other: &Range<u64>| {
            other
                .end
                .min(offsets.end)
                .saturating_sub(other.start.max(offsets.start))
        };
        let gaps = self.gaps.as_ref().unwrap_or(&self.skips);
        overlap(&offsets).saturating_sub(gaps.iter().map(overlap).sum())
    }
}

/// Consumer offsets, by the id of the consumer or consumer group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offsets {
    consumers: Vec<(u32, u64)>,
    groups: Vec<(u32, u64)>,
}

impl Offsets {
    fn new(stored: &[(ConsumerKey, u64)]) -> Self {
        let mut offsets = Self::default();
        for (key, offset) in stored {
            match key {
                ConsumerKey::Consumer(id) => offsets.consumers.push((*id, *offset)),
                ConsumerKey::Group(id) => offsets.groups.push((*id, *offset)),
            }
        }
        offsets
    }

    pub fn by_key(&self) -> Vec<(ConsumerKey, u64)> {
        let consumers = self.consumers.iter();
        let consumers = consumers.map(|(id, offset)| (ConsumerKey::Consumer(*id), *offset));
        let groups = self.groups.iter();
        let groups = groups.map(|(id, offset)| (ConsumerKey::Group(*id), *offset));
        consumers.chain(groups).collect()
    }
}

/// The part of a query that the shards answer.
pub(crate) enum ExportTask {
    /// Each shard in turn fills in the status of its groups.
    Survey {
        query: SurveyQuery,
        survey: Box<Survey>,
        /// Consumer offsets in the survey so far.
        offsets: usize,
    },
    Read(ReadQuery),
}

impl ExportTask {
    /// Returns the group of a read. A survey concerns all shards.
    pub(crate) fn group(&self) -> Option<GroupId> {
        match self {
            Self::Survey { .. } => None,
            Self::Read(query) => Some(GroupId(query.partition.group)),
        }
    }

    /// Returns the answer to a survey that has passed all shards.
    pub(crate) fn finish(self) -> Reply {
        match self {
            Self::Survey { survey, .. } => Reply::Survey(survey),
            Self::Read(_) => unreachable!("a read ends with a poll reply"),
        }
    }

    /// Runs the task on one shard. A survey is returned, for the next shard. The answer to a read
    /// comes later, as a poll reply whose token has the query's `number`.
    pub(crate) fn run(
        mut self: Box<Self>,
        number: u64,
        plane: &mut PartitionPlane,
        out: &mut Vec<plane::Output>,
    ) -> Option<Box<Self>> {
        match &mut *self {
            Self::Survey {
                query,
                survey,
                offsets,
            } => {
                for (it, status) in query.partitions.iter().zip(&mut survey.partitions) {
                    let incarnation = (it.created_revision, it.purge_generation);
                    if matches!(status, SurveyStatus::Unknown)
                        && let Some(found) = plane.standing(GroupId(it.group), incarnation, out)
                    {
                        *status = partition_status(found, plane.gaps(GroupId(it.group)), offsets);
                    }
                }
                sync(query, &mut survey.syncs, plane, out);
                Some(self)
            }
            Self::Read(query) => {
                plane.read_batches(
                    (number | EXPORT_TOKEN_BIT, GroupId(query.partition.group)),
                    (View(query.view), query.partition.purge_generation),
                    (query.from, query.bytes.min(READ_BYTES_MAX)),
                    out,
                );
                None
            }
        }
    }
}

/// Syncs the partitions of this plane towards their goals, and updates their `states`.
fn sync(
    query: &SurveyQuery,
    states: &mut [SyncState],
    plane: &mut PartitionPlane,
    out: &mut Vec<plane::Output>,
) {
    for ((partition, goal), state) in query.partitions.iter().zip(&query.sync).zip(states) {
        let incarnation = (partition.created_revision, partition.purge_generation);
        let goal = (View(goal.view), Op(goal.op), goal.end);
        match plane.sync_through(GroupId(partition.group), incarnation, goal, out) {
            Some(plane::SyncProgress::Synced) => *state = SyncState::Synced,
            Some(plane::SyncProgress::Failing) => *state = SyncState::Failing,
            _ => {}
        }
    }
}

/// Converts a replica's view and, on a primary, its committed content (`extent`) into a status.
/// `offsets` counts the consumer offsets of the survey so far.
fn partition_status(
    found: plane::Standing,
    gaps: Vec<Range<u64>>,
    offsets: &mut usize,
) -> SurveyStatus {
    let Some(extent) = found.extent.filter(|_| *offsets < SURVEY_OFFSETS_MAX) else {
        return SurveyStatus::InView(found.view.0);
    };
    *offsets += extent.offsets.len();
    SurveyStatus::Leads(PrimaryState {
        view: found.view.0,
        head: extent.head.0,
        applied: extent.applied.0,
        first: extent.first,
        end: extent.end,
        skips: extent.skips,
        gaps: Some(gaps),
        holes: extent.holes,
        offsets: Offsets::new(&extent.offsets),
    })
}
