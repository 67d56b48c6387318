//! Refuses to add or delete partitions of a topic whose `partition_resize_policy` is `fixed`
//! (protocol specification, chapter 12, section 15). To *resize* a topic is to change its partition
//! count.
//!
//! The primary checks this when it admits the request, and not when the op is applied. Otherwise a
//! replica whose release does not know the option would apply the op, and end up with another
//! state.

use biplane_wire::request::PartitionsRequest;
use biplane_wire::{Codec as _, ErrorCode, FrameBuffer, Op, Operation, RoutedRequestHeader};

use super::preconditions;
use crate::io::{Outcome, Output};
use crate::reply;
use crate::state::MetadataState;
use crate::state::permissions::Action;

/// Whether the operation changes a topic's partition count.
pub(super) fn resizes(operation: Operation) -> bool {
    matches!(
        operation,
        Operation::CreatePartitions | Operation::DeletePartitions
    )
}

/// Whether this operation may change the result of [`is_forbidden`], so that a resize has to wait
/// until it is applied.
pub(super) fn depends_on(operation: Operation) -> bool {
    use Operation::{CreateTopic, CreateTopicWithAssignments, UpdatePermissions};
    // After a rename or a deletion, the request's names may refer to another topic.
    preconditions::may_rebind_names(operation)
        || matches!(
            operation,
            CreateTopic | CreateTopicWithAssignments | UpdatePermissions
        )
}

/// Whether the request would resize a topic with a fixed partition count. Returns false for a user
/// who lacks the permission, because the state machine rejects that op anyway.
pub(super) fn is_forbidden(state: &MetadataState, user_id: u32, request: &FrameBuffer) -> bool {
    if resizes(request.header::<RoutedRequestHeader>().operation())
        && let Ok(wanted) = PartitionsRequest::decode(request.body())
        && let Ok((stream, topic)) = state.streams().topic(&wanted.stream, &wanted.topic)
    {
        return topic.options.has_fixed_partitions()
            && state.is_allowed(user_id, Action::ManageTopic(stream.id, topic.id));
    }
    false
}

/// Builds the reply that refuses a request with `status`, an error code of protocol 0.12. The host
/// sees the outcome `InvalidPartitionsCount`. `commit` is the op that the reply reports as
/// committed.
pub(super) fn refusal(
    status: u32,
    token: u64,
    request: &RoutedRequestHeader,
    commit: Op,
) -> Output {
    Output::Reply {
        token,
        message: reply::refusal_with(request, status, commit),
        outcome: Outcome::Refused(ErrorCode::InvalidPartitionsCount),
    }
}
