//! Refuses to add or delete partitions of a topic whose `partition_resize_policy` is `fixed`
//! (protocol specification, chapter 12, section 15).
//!
//! The primary checks this at admission and not in apply, so replicas that do not know the option
//! do not diverge.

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

/// Whether this operation may change the result of [`is_forbidden`].
pub(super) fn depends_on(operation: Operation) -> bool {
    use Operation::{CreateTopic, CreateTopicWithAssignments, UpdatePermissions};
    // After some operations, such as a deletion, the request's names may mean another topic.
    preconditions::may_rebind_names(operation)
        || matches!(
            operation,
            CreateTopic | CreateTopicWithAssignments | UpdatePermissions
        )
}

/// Whether the request would resize a topic with a fixed partition count. Returns false for a user
/// who lacks the permission, because apply refuses that user.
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

/// Builds a refusal whose frame has a status of protocol 0.12. The outcome for the host is
/// `InvalidPartitionsCount`.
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
