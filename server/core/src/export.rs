//! Answers the queries of `biplane backup`, either from the committed metadata or by a task for the
//! shards. A query asks for a metadata snapshot, for a survey (the view and committed range of a
//! list of partitions), or for the batches of one partition.
//!
//! The node keeps no state between two queries. It exports only committed state, and messages as
//! the batches that are stored.

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::snapshot::{TableImage, encode_snapshot};
use biplane_metadata_plane::state::users::UserStatus;
use biplane_partition_plane::{PollReply, concat_parts};
use biplane_wire::checksum::xxh3;
use biplane_wire::{ErrorCode, GroupId, View};

use super::clients::Work;
use super::shard::export::{EXPORT_TOKEN_BIT, ExportTask};
pub use super::shard::export::{
    Incarnation, Offsets, PrimaryState, Query, READ_BYTES_MAX, ReadQuery, Reply, Survey,
    SurveyQuery, SurveyStatus, SyncGoal, SyncState,
};
use super::{Account, Core, Export, Exported, Output, shard, user_of};

/// The most partitions in one survey.
pub const SURVEY_PARTITIONS_MAX: usize = 256;

impl Export {
    /// Builds a query, as the root user, for the state of the first partitions in `metadata`.
    pub fn survey(metadata: &MetadataPlane) -> Self {
        let groups = metadata.state().topology().take(SURVEY_PARTITIONS_MAX);
        let partitions = groups.filter_map(|it| incarnation_of(metadata, it.group));
        Self {
            account: Account::ROOT,
            query: Query::Survey(SurveyQuery {
                op: metadata.commit_min().0,
                partitions: partitions.collect(),
                sync: Vec::new(),
            }),
        }
    }

    /// Builds a query, as the root user, that reads a partition from its primary in `view`.
    pub fn read(metadata: &MetadataPlane, group: GroupId, view: View, from: u64) -> Option<Self> {
        Some(Self {
            account: Account::ROOT,
            query: Query::Read(ReadQuery {
                partition: incarnation_of(metadata, group)?,
                view: view.0,
                from,
                bytes: READ_BYTES_MAX,
            }),
        })
    }
}

impl Exported {
    /// Returns the batches of a read, concatenated.
    pub fn batches(&self) -> Option<Vec<u8>> {
        match &self.0 {
            Ok(Reply::Batches(parts)) => Some(concat_parts(parts)),
            _ => None,
        }
    }
}

impl Core {
    /// Answers a query, or queues it for the shards. The answer carries the same `number`.
    pub(super) fn export(&mut self, number: u64, export: Export, out: &mut Vec<Output>) {
        let metadata = &self.metadata;
        let mut answer = |reply| out.push(Output::Exported(number, Exported(reply)));
        if let Err(code) = may_back_up(metadata, export.account) {
            return answer(Err(code));
        }
        let task = match export.query {
            Query::Metadata => {
                // The exported snapshot has an empty client table.
                let op = metadata.commit_min();
                let table = TableImage::default();
                let payload = encode_snapshot(self.wall_micros, op, metadata.state(), &table);
                return answer(Ok(Reply::Metadata(payload)));
            }
            Query::Survey(query)
                if query.partitions.len() > SURVEY_PARTITIONS_MAX
                    || query.sync.len() > query.partitions.len() =>
            {
                return answer(Err(ErrorCode::InvalidCommand));
            }
            Query::Survey(query) => {
                // A node that lags cannot tell a deleted partition from one that it does not know
                // yet.
                let knows = metadata.commit_min().0 >= query.op;
                let status = |it: &Incarnation| {
                    if knows && !exists(metadata, it) {
                        // The partition has been deleted or purged since.
                        SurveyStatus::Superseded
                    } else {
                        SurveyStatus::Unknown
                    }
                };
                let survey = Survey {
                    cluster: self.policy.identity.cluster_name.clone(),
                    node: self.policy.identity.own().name.clone(),
                    key_fingerprint: self.agreement.used_keys().latest(),
                    used_keys: self.agreement.used_keys().clone(),
                    // The driver fills in the id that `biplane restore` gave to the data folder.
                    restore: None,
                    history: self.agreement.history().id,
                    first_root: Some(xxh3(metadata.first_root().password_hash.as_bytes())),
                    freeze: self.completed_freeze(),
                    metadata: metadata_status(metadata),
                    partitions: query.partitions.iter().map(status).collect(),
                    // The backup may ask the node to sync the partitions up to what it has copied.
                    syncs: vec![SyncState::Pending; query.sync.len()],
                };
                ExportTask::Survey {
                    query,
                    survey: Box::new(survey),
                    offsets: 0,
                }
            }
            Query::Read(query) if exists(metadata, &query.partition) => ExportTask::Read(query),
            Query::Read(_) => return answer(Err(ErrorCode::TransientNotAccepted)),
        };
        let input = shard::Input::Export(number, Box::new(task));
        self.work.push_back(Work::Shard(input));
    }
}

/// Whether the poll with this token is a read for `biplane backup`.
pub(super) fn owns_token(token: u64) -> bool {
    token & EXPORT_TOKEN_BIT != 0
}

/// Converts the reply to the poll with this token into the answer to its read.
pub(super) fn answer_to_read(token: u64, reply: PollReply) -> Output {
    let batches = match reply.status {
        // The first part is the prefix of a poll reply, and contains no batch.
        0 => Ok(Reply::Batches(reply.body.into_iter().skip(1).collect())),
        _ => Err(ErrorCode::TransientNotAccepted),
    };
    Output::Exported(token & !EXPORT_TOKEN_BIT, Exported(batches))
}

/// Checks the permissions for a backup. It needs all three, because it contains every message and
/// every password hash.
pub(super) fn may_back_up(metadata: &MetadataPlane, account: Account) -> Result<(), ErrorCode> {
    if metadata.is_recovering() || !metadata.is_topology_settled() {
        return Err(ErrorCode::TransientNotAccepted);
    }
    let active = Some(user_of(metadata, account)?).filter(|user| user.status == UserStatus::Active);
    match active.and_then(|user| Some(user.permissions.as_ref()?.global)) {
        Some(may) if may.manage_servers && may.manage_users && may.manage_streams => Ok(()),
        _ => Err(ErrorCode::Unauthorized),
    }
}

fn incarnation_of(metadata: &MetadataPlane, group: GroupId) -> Option<Incarnation> {
    let (_, partition) = metadata.state().streams().partition(group)?;
    Some(Incarnation {
        group: group.0,
        created_revision: partition.created_revision,
        created_at: partition.created_at,
        purge_generation: partition.purge_generation,
    })
}

fn exists(metadata: &MetadataPlane, wanted: &Incarnation) -> bool {
    incarnation_of(metadata, GroupId(wanted.group)) == Some(*wanted)
}

fn metadata_status(metadata: &MetadataPlane) -> SurveyStatus {
    let replica = metadata.replica();
    if replica.is_primary() {
        SurveyStatus::Leads(PrimaryState {
            view: replica.view().0,
            head: replica.op_head().0,
            applied: replica.commit_min().0,
            ..PrimaryState::default()
        })
    } else {
        SurveyStatus::InView(replica.view().0)
    }
}
