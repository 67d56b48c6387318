//! Which incarnation of a stream, topic or user a request would change.
//!
//! Names and ids are used again. The timestamps of ops rise strictly, so `created_at` is not.

use biplane_wire::request::TopicRequest;
use biplane_wire::{Codec as _, ErrorCode, Identifier, Operation};

use crate::state::MetadataState;

/// Whether a name or an id may mean something else after this operation.
pub(super) fn moves_names(operation: Operation) -> bool {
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

/// Succeeds if what the body begins by naming was created at `created_at`.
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
