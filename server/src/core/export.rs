//! What `biplane backup` asks of a node, and the answers.
//!
//! The node keeps nothing between two queries. Only committed state leaves it, and messages leave
//! as the batches that are stored.

use std::ops::Range;

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::snapshot::{TableImage, encode_snapshot};
use biplane_metadata_plane::state::users::UserStatus;
use biplane_partition_plane::{self as plane, BodyPart, ConsumerKey, PartitionPlane, PollReply};
use biplane_wire::{ErrorCode, GroupId, View};
use serde::{Deserialize, Serialize};

use super::clients::Work;
use super::{Account, Core, Output, shard, user_of};

/// Partitions in one survey.
pub(crate) const SURVEY_PARTITIONS_MAX: usize = 256;
/// Consumer offsets after which a survey leaves out the extents of further partitions.
const SURVEY_OFFSETS_MAX: usize = 100_000;
/// Bytes after which a read takes no further batch.
pub(crate) const READ_BYTES_MAX: usize = 4 << 20;
/// Tells the polls of reads from those of clients, whose tokens count up from 0.
const TOKEN_BIT: u64 = 1 << 62;

/// A query of `biplane backup`, and the user who asks.
#[derive(Debug)]
pub struct Export {
    pub(crate) account: Account,
    pub(crate) query: Query,
}

/// Answers an [`Export`].
#[derive(Debug)]
pub struct Exported(pub(crate) Result<Reply, ErrorCode>);

impl Export {
    /// The root user's survey of the first partitions that `metadata` has.
    #[doc(hidden)]
    pub fn survey(metadata: &MetadataPlane) -> Self {
        let groups = metadata.state().topology().take(SURVEY_PARTITIONS_MAX);
        let partitions = groups.filter_map(|it| Incarnation::of(metadata, it.group));
        Self {
            account: Account::ROOT,
            query: Query::Survey(SurveyQuery {
                op: metadata.commit_min().0,
                partitions: partitions.collect(),
            }),
        }
    }

    /// The root user's read of a partition from its primary in `view`.
    #[doc(hidden)]
    pub fn read(metadata: &MetadataPlane, group: GroupId, view: View, from: u64) -> Option<Self> {
        Some(Self {
            account: Account::ROOT,
            query: Query::Read(ReadQuery {
                partition: Incarnation::of(metadata, group)?,
                view: view.0,
                from,
                bytes: READ_BYTES_MAX,
            }),
        })
    }
}

impl Exported {
    /// The batches of a read, one after the other.
    #[doc(hidden)]
    pub fn batches(&self) -> Option<Vec<u8>> {
        match &self.0 {
            Ok(Reply::Batches(parts)) => Some(plane::concat_parts(parts)),
            _ => None,
        }
    }
}

#[derive(Debug)]
pub(crate) enum Query {
    Metadata,
    Survey(SurveyQuery),
    Read(ReadQuery),
}

#[derive(Debug)]
pub(crate) enum Reply {
    /// The payload of a snapshot without sessions.
    Metadata(Vec<u8>),
    Survey(Survey),
    Batches(Vec<BodyPart>),
}

/// A partition from one purge to the next. Its ids alone are used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Incarnation {
    pub(crate) group: u64,
    pub(crate) created_revision: u64,
    pub(crate) created_at: u64,
    pub(crate) purge_generation: u64,
}

impl Incarnation {
    fn of(metadata: &MetadataPlane, group: GroupId) -> Option<Self> {
        let (_, partition) = metadata.state().streams().partition(group)?;
        Some(Self {
            group: group.0,
            created_revision: partition.created_revision,
            created_at: partition.created_at,
            purge_generation: partition.purge_generation,
        })
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SurveyQuery {
    /// The metadata op at which the partitions existed.
    pub(crate) op: u64,
    pub(crate) partitions: Vec<Incarnation>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadQuery {
    pub(crate) partition: Incarnation,
    /// The view in which the node must lead the partition.
    pub(crate) view: u32,
    pub(crate) from: u64,
    pub(crate) bytes: usize,
}

/// Where the replicas of one node stand.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Survey {
    pub(crate) cluster: String,
    pub(crate) node: String,
    /// Of the key for encryption at rest. The driver fills it in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key_fingerprint: Option<String>,
    pub(crate) metadata: Standing,
    /// In the order of the query.
    pub(crate) partitions: Vec<Standing>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Standing {
    /// The replica is not open, or may have forgotten a view.
    Unknown,
    /// The partition was deleted or purged since.
    Superseded,
    /// The replica has taken part in no later view than this.
    InView(u32),
    Leads(Lead),
}

/// What a primary has committed. The metadata group has no messages and no offsets.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Lead {
    pub(crate) view: u32,
    pub(crate) head: u64,
    pub(crate) applied: u64,
    pub(crate) first: u64,
    pub(crate) end: u64,
    /// Offsets that no batch has.
    pub(crate) skips: Vec<Range<u64>>,
    pub(crate) offsets: Offsets,
}

/// Consumer offsets by id.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offsets {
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

    pub(crate) fn by_key(&self) -> Vec<(ConsumerKey, u64)> {
        let consumers = self.consumers.iter();
        let consumers = consumers.map(|(id, offset)| (ConsumerKey::Consumer(*id), *offset));
        let groups = self.groups.iter();
        let groups = groups.map(|(id, offset)| (ConsumerKey::Group(*id), *offset));
        consumers.chain(groups).collect()
    }
}

/// The part of a query that the shards answer.
pub(super) enum Task {
    /// Each shard in turn fills in the standings of its groups, and counts their consumer offsets.
    Survey(Vec<Incarnation>, Survey, usize),
    Read(ReadQuery),
}

impl Core {
    pub(super) fn export(&mut self, number: u64, export: Export, out: &mut Vec<Output>) {
        let metadata = &self.metadata;
        let mut answer = |reply| out.push(Output::Exported(number, Exported(reply)));
        if let Err(code) = may_back_up(metadata, export.account) {
            return answer(Err(code));
        }
        let task = match export.query {
            Query::Metadata => {
                let (op, table) = (metadata.commit_min(), TableImage::default());
                let payload = encode_snapshot(self.wall_micros, op, metadata.state(), &table);
                return answer(Ok(Reply::Metadata(payload)));
            }
            Query::Survey(query) if query.partitions.len() > SURVEY_PARTITIONS_MAX => {
                return answer(Err(ErrorCode::InvalidCommand));
            }
            Query::Survey(query) => {
                let knows = metadata.commit_min().0 >= query.op;
                let standing = |it: &Incarnation| match knows && !exists(metadata, it) {
                    true => Standing::Superseded,
                    false => Standing::Unknown,
                };
                let survey = Survey {
                    cluster: self.policy.identity.cluster_name.clone(),
                    node: self.policy.identity.own().name.clone(),
                    key_fingerprint: None,
                    metadata: metadata_standing(metadata),
                    partitions: query.partitions.iter().map(standing).collect(),
                };
                Task::Survey(query.partitions, survey, 0)
            }
            Query::Read(query) if exists(metadata, &query.partition) => Task::Read(query),
            Query::Read(_) => return answer(Err(ErrorCode::TransientNotAccepted)),
        };
        let input = shard::Input::Export(number, Box::new(task));
        self.work.push_back(Work::Shard(input));
    }
}

impl Task {
    /// The one group that it concerns.
    pub(super) fn group(&self) -> Option<GroupId> {
        match self {
            Self::Survey(..) => None,
            Self::Read(query) => Some(GroupId(query.partition.group)),
        }
    }

    /// The answer to a survey that has passed all shards.
    pub(super) fn finish(self) -> Exported {
        match self {
            Self::Survey(_, survey, _) => Exported(Ok(Reply::Survey(survey))),
            Self::Read(_) => unreachable!("a read ends with a poll reply"),
        }
    }

    /// Returns a survey for the next shard. The answer to a read comes later, as a poll reply.
    pub(super) fn run(
        mut self: Box<Self>,
        number: u64,
        plane: &mut PartitionPlane,
        out: &mut Vec<plane::Output>,
    ) -> Option<Box<Self>> {
        match &mut *self {
            Self::Survey(partitions, survey, offsets) => {
                for (it, standing) in partitions.iter().zip(&mut survey.partitions) {
                    let incarnation = (it.created_revision, it.purge_generation);
                    if matches!(standing, Standing::Unknown)
                        && let Some(found) = plane.standing(GroupId(it.group), incarnation, out)
                    {
                        *standing = partition_standing(found, offsets);
                    }
                }
                Some(self)
            }
            Self::Read(query) => {
                plane.read_batches(
                    (number | TOKEN_BIT, GroupId(query.partition.group)),
                    (View(query.view), query.partition.purge_generation),
                    (query.from, query.bytes.min(READ_BYTES_MAX)),
                    out,
                );
                None
            }
        }
    }
}

/// Whether the poll with this token is a read of a backup.
pub(super) fn owns(token: u64) -> bool {
    token & TOKEN_BIT != 0
}

/// The answer to the read whose poll has this token.
pub(super) fn polled(token: u64, reply: PollReply) -> Output {
    let batches = match reply.status {
        // The first part is the prefix of a poll reply.
        0 => Ok(Reply::Batches(reply.body.into_iter().skip(1).collect())),
        _ => Err(ErrorCode::TransientNotAccepted),
    };
    Output::Exported(token & !TOKEN_BIT, Exported(batches))
}

/// A backup holds every message and every password hash.
fn may_back_up(metadata: &MetadataPlane, account: Account) -> Result<(), ErrorCode> {
    if metadata.is_recovering() || !metadata.is_topology_settled() {
        return Err(ErrorCode::TransientNotAccepted);
    }
    let active = Some(user_of(metadata, account)?).filter(|user| user.status == UserStatus::Active);
    match active.and_then(|user| Some(user.permissions.as_ref()?.global)) {
        Some(may) if may.manage_servers && may.manage_users && may.manage_streams => Ok(()),
        _ => Err(ErrorCode::Unauthorized),
    }
}

fn exists(metadata: &MetadataPlane, wanted: &Incarnation) -> bool {
    Incarnation::of(metadata, GroupId(wanted.group)) == Some(*wanted)
}

fn metadata_standing(metadata: &MetadataPlane) -> Standing {
    let replica = metadata.replica();
    match replica.is_primary() {
        true => Standing::Leads(Lead {
            view: replica.view().0,
            head: replica.op_head().0,
            applied: replica.commit_min().0,
            ..Lead::default()
        }),
        false => Standing::InView(replica.view().0),
    }
}

/// `offsets` counts the consumer offsets of the survey so far.
fn partition_standing(found: plane::Standing, offsets: &mut usize) -> Standing {
    let Some(extent) = found.extent.filter(|_| *offsets < SURVEY_OFFSETS_MAX) else {
        return Standing::InView(found.view.0);
    };
    *offsets += extent.offsets.len();
    Standing::Leads(Lead {
        view: found.view.0,
        head: extent.head.0,
        applied: extent.applied.0,
        first: extent.first,
        end: extent.end,
        skips: extent.skips,
        offsets: Offsets::new(&extent.offsets),
    })
}
