//! Checks the preconditions of a metadata request. With them, the request takes effect only on one
//! incarnation of a stream, topic or user (one creation under a name or id), or only on a topic
//! with certain partitions. Names and ids are reused, so a late retry could otherwise change
//! another object.
//!
//! `created_at` identifies an incarnation, because the timestamps of ops rise strictly.

use biplane_wire::request::TopicRequest;
use biplane_wire::{Codec as _, ErrorCode, Identifier, Operation};

use crate::state::MetadataState;
use crate::state::permissions::Action;
use crate::state::streams::Partition;

/// The preconditions of a request, which keep a repeat of it from changing anything. The default
/// has none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expected {
    /// The `created_at` of the stream, topic or user that the request names. For a consumer group
    /// or a partition, it is that of the topic.
    pub created_at: Option<u64>,
    /// The partition count of the topic that the request purges or resizes.
    pub partitions_count: Option<u32>,
    /// The [number](Partition::incarnation) that identifies the incarnation and the purge
    /// generation of that topic's last partition. It changes when the partition is created again or
    /// purged.
    pub last_incarnation: Option<u64>,
}

impl Expected {
    /// Whether there is a precondition on the topic's partitions.
    pub(super) fn expects_partitions(self) -> bool {
        self.partitions_count.is_some() || self.last_incarnation.is_some()
    }

    /// Whether the topic that `body` names has other partitions than expected. Returns false for a
    /// missing topic or a user who lacks the permission, because the op is then refused when it is
    /// applied.
    pub(super) fn is_outdated(self, state: &MetadataState, user_id: u32, body: &[u8]) -> bool {
        if self.expects_partitions()
            && let Ok(named) = TopicRequest::decode(body)
            && let Ok((stream, topic)) = state.streams().topic(&named.stream, &named.topic)
            && state.is_allowed(user_id, Action::ManageTopic(stream.id, topic.id))
        {
            let last = topic.partitions.last().map(Partition::incarnation);
            return self
                .partitions_count
                .is_some_and(|count| count as usize != topic.partitions.len())
                || self
                    .last_incarnation
                    .is_some_and(|wanted| Some(wanted) != last);
        }
        false
    }
}

/// Whether a topic may have other partitions, or purged ones, after this operation.
pub(super) fn changes_partitions(operation: Operation) -> bool {
    use Operation as O;
    matches!(
        operation,
        O::CreatePartitions
            | O::CreatePartitionsWithAssignments
            | O::DeletePartitions
            | O::PurgeTopic
            | O::PurgeStream
    )
}

/// Whether a name or an id may mean something else after this operation.
pub(super) fn may_rebind_names(operation: Operation) -> bool {
    use Operation as O;
    matches!(
        operation,
        O::UpdateStream
            | O::DeleteStream
            | O::UpdateTopic
            | O::DeleteTopic
            | O::UpdateUser
            | O::DeleteUser
    )
}

/// Succeeds if the stream, topic or user at the start of `body` was created at `created_at`.
/// Otherwise returns its "not found" error.
pub(super) fn check(
    state: &MetadataState,
    operation: Operation,
    body: &[u8],
    created_at: u64,
) -> Result<(), ErrorCode> {
    use Operation as O;
    let first = Identifier::decode(body).or(Err(ErrorCode::InvalidCommand))?;
    let (found, refusal) = match operation {
        O::UpdateStream | O::DeleteStream | O::PurgeStream | O::CreateTopic => {
            let stream = state.streams().stream(&first);
            (
                stream.map(|stream| stream.created_at),
                ErrorCode::StreamIdNotFound,
            )
        }
        O::UpdateTopic
        | O::DeleteTopic
        | O::PurgeTopic
        | O::CreatePartitions
        | O::DeletePartitions
        | O::TruncatePartition
        | O::CreateConsumerGroup
        | O::DeleteConsumerGroup => {
            let named = TopicRequest::decode(body).or(Err(ErrorCode::InvalidCommand))?;
            let found = state.streams().topic(&named.stream, &named.topic).ok();
            (
                found.map(|(_, topic)| topic.created_at),
                ErrorCode::TopicIdNotFound,
            )
        }
        O::UpdateUser | O::DeleteUser | O::ChangePassword | O::UpdatePermissions => {
            let user = state.users().user(&first);
            (
                user.map(|user| user.created_at),
                ErrorCode::ResourceNotFound,
            )
        }
        _ => (None, ErrorCode::InvalidCommand),
    };
    (found == Some(created_at)).then_some(()).ok_or(refusal)
}
