//! Defines the replicated metadata: streams, topics, partitions, consumer groups, users and access
//! tokens, and the one function that changes them. In this file, a *group* and a *member* are those
//! of a consumer group, and a *token* is an access token.
//!
//! [`MetadataState::apply`] is a pure function of the state and a prepare. It reads no clock except
//! the prepare's timestamp, no configuration and no randomness. So all replicas that apply the same
//! log have the same state (protocol specification, chapter 05).

pub(crate) mod access;
pub(crate) mod assignment;
mod authorization;
mod group_ops;
pub mod groups;
pub(crate) mod ids;
pub use group_ops::PendingRevocation;
pub(crate) mod logouts;
pub mod permissions;
mod purge_ops;
pub mod reads;
pub(crate) mod replies;
mod restore;
mod stream_ops;
pub mod streams;
mod token_ops;
mod topic_ops;
pub mod topology;
mod user_ops;
pub mod users;

use std::collections::{BTreeMap, BTreeSet};

use biplane_wire::request::MetadataBody;
use biplane_wire::{ClientId, DecodeError, ErrorCode, Operation};

use access::AccessRecords;
use streams::Streams;
use topology::TopologyChange;
use users::Users;

/// The parts of a prepare that [`MetadataState::apply`] needs.
#[derive(Clone, Copy, Debug)]
pub struct Prepared<'a> {
    /// Operation of the prepare.
    pub operation: Operation,
    /// Client of the prepare.
    pub client: ClientId,
    /// The acting user. 0 is root, which a primary also uses for the ops that it proposes itself.
    pub user_id: u32,
    /// Timestamp of the prepare, in microseconds since the Unix epoch.
    pub timestamp: u64,
    /// Body of the prepare.
    pub body: &'a [u8],
}

/// The result of applying a prepare.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// Why the operation was rejected and changed nothing, or `None` on success.
    pub rejection: Option<ErrorCode>,
    /// The bytes that follow the result code in the reply to a successful operation.
    pub payload: Vec<u8>,
    /// The changes that the partition plane must make, in order, such as creating or purging a
    /// partition.
    pub topology: Vec<TopologyChange>,
}

impl Applied {
    fn rejected(code: ErrorCode) -> Self {
        Self {
            rejection: Some(code),
            ..Self::default()
        }
    }

    /// The result code: 0, or that of the rejection.
    pub fn code(&self) -> u32 {
        self.rejection.map_or(0, ErrorCode::as_u32)
    }

    fn with_payload(payload: Vec<u8>) -> Self {
        Self {
            payload,
            ..Self::default()
        }
    }

    fn with_topology(topology: Vec<TopologyChange>) -> Self {
        Self {
            topology,
            ..Self::default()
        }
    }
}

/// Decodes the body of a prepare and also checks the rules that the wire decoder does not check.
///
/// # Errors
///
/// The decoding error. Such a prepare must not enter the log.
pub(crate) fn decode_prepared(
    operation: Operation,
    body: &[u8],
) -> Result<MetadataBody<'_>, DecodeError> {
    let decoded = MetadataBody::decode(operation, body)?;
    if let MetadataBody::CreatePersonalAccessToken(token) = &decoded
        && std::str::from_utf8(token.token_hash).is_err()
    {
        return Err(DecodeError::Utf8 {
            field: "token hash",
        });
    }
    Ok(decoded)
}

/// The stream id, topic id and group id of a consumer group.
pub type GroupAddress = (u32, u32, u64);

/// The replicated metadata.
#[derive(Clone, Debug, Default)]
pub struct MetadataState {
    streams: Streams,
    users: Users,
    /// The consumer groups of each client. This index is derived from the groups.
    memberships: BTreeMap<ClientId, BTreeSet<GroupAddress>>,
    /// The plane maintains these beside the client table. [`Self::apply`] does not use them.
    pub(crate) access: AccessRecords,
}

/// Sessions are not compared, so a login leaves the metadata equal.
impl PartialEq for MetadataState {
    fn eq(&self, other: &Self) -> bool {
        let Self {
            streams,
            users,
            memberships,
            access: _,
        } = self;
        (streams, users, memberships) == (&other.streams, &other.users, &other.memberships)
    }
}

impl Eq for MetadataState {}

impl MetadataState {
    /// Returns the state that every replica has before the first prepare: only the root user.
    ///
    /// The creation of root is not replicated. Its name must be the same on all replicas, but its
    /// password hash may differ (chapter 05, section 5.5).
    pub fn with_root(username: &str, password_hash: &str) -> Self {
        let users = Users::with_root(username, password_hash);
        Self {
            users,
            ..Self::default()
        }
    }

    /// Streams, topics, partitions and consumer groups.
    pub fn streams(&self) -> &Streams {
        &self.streams
    }

    /// Users and their access tokens.
    pub fn users(&self) -> &Users {
        &self.users
    }

    /// Clients that are members of some consumer group, ascending.
    pub fn members(&self) -> impl Iterator<Item = ClientId> + '_ {
        self.memberships.keys().copied()
    }

    /// Consumer groups a client is a member of, ascending.
    pub fn memberships_of(&self, client: ClientId) -> impl Iterator<Item = GroupAddress> + '_ {
        self.memberships.get(&client).into_iter().flatten().copied()
    }

    /// Applies one prepare: checks the user's permissions, and then executes the operation.
    ///
    /// A rejected operation changes nothing. `Register` changes nothing here either, because
    /// sessions are in the client table.
    ///
    /// # Errors
    ///
    /// The body does not decode, or the operation does not belong in the metadata log. Nothing has
    /// changed, and the replica must stop: other replicas cannot apply this prepare either.
    pub fn apply(&mut self, prepared: &Prepared<'_>) -> Result<Applied, DecodeError> {
        let body = decode_prepared(prepared.operation, prepared.body)?;
        if let Some(code) = self.check_permission(prepared.user_id, &body) {
            return Ok(Applied::rejected(code));
        }
        let result = self.dispatch(prepared, &body);
        Ok(result.unwrap_or_else(Applied::rejected))
    }

    fn dispatch(
        &mut self,
        prepared: &Prepared<'_>,
        body: &MetadataBody<'_>,
    ) -> Result<Applied, ErrorCode> {
        let now = prepared.timestamp;
        match body {
            MetadataBody::Register => Ok(Applied::default()),
            MetadataBody::Logout => Ok(self.remove_member(prepared.client)),
            MetadataBody::CreateTopicWithAssignments(body) => self.create_topic(body, now),
            MetadataBody::CreatePartitionsWithAssignments(body) => {
                self.create_partitions(body, now)
            }
            MetadataBody::RemoveConsumerGroupMember(body) => Ok(self.remove_member(body.client)),
            MetadataBody::CompleteConsumerGroupRevocation(body) => {
                Ok(self.complete_revocation(body))
            }
            MetadataBody::TruncatePartition(body) => self.truncate_partition(body),
            MetadataBody::CreateStream(body) => self.create_stream(body, now),
            MetadataBody::UpdateStream(body) => self.update_stream(body),
            MetadataBody::DeleteStream(body) => self.delete_stream(body),
            MetadataBody::PurgeStream(body) => self.purge_stream(body),
            MetadataBody::UpdateTopic(body) => self.update_topic(body),
            MetadataBody::DeleteTopic(body) => self.delete_topic(body),
            MetadataBody::PurgeTopic(body) => self.purge_topic(body),
            MetadataBody::DeletePartitions(body) => self.delete_partitions(body),
            MetadataBody::CreateConsumerGroup(body) => self.create_group(body),
            MetadataBody::DeleteConsumerGroup(body) => self.delete_group(body),
            MetadataBody::CreateUser(body) => self.create_user(body, now),
            MetadataBody::UpdateUser(body) => self.update_user(body),
            MetadataBody::DeleteUser(body) => self.delete_user(body),
            MetadataBody::ChangePassword(body) => self.change_password(body),
            MetadataBody::UpdatePermissions(body) => self.update_permissions(body),
            MetadataBody::CreatePersonalAccessToken(body) => self.create_token(body, now),
            MetadataBody::DeletePersonalAccessToken(body) => self.delete_token(body, now),
            MetadataBody::JoinConsumerGroup(body) => self.join_group(body, now),
            MetadataBody::LeaveConsumerGroup(body) => self.leave_group(body),
        }
    }
}
