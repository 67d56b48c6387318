//! A request number that a 0.11 client has used before, perhaps for something else.
//!
//! A client with a fixed id keeps its cached replies over a login, and may count from 1 again.

use biplane_vsr::sessions::ClientTable;
use biplane_wire::{Message, Operation, ReplyHeader, RoutedRequestHeader, v12};

/// Whether the table has a reply under the request's number that may be another request's. Within
/// one login the table compares the checksums itself, and takes a missing one on trust.
pub(super) fn may_be_other(table: &ClientTable, request: &RoutedRequestHeader) -> bool {
    let session = table.get(request.client());
    let session = session.filter(|session| session.epoch == request.session());
    let Some(session) = session.filter(|session| !v12::is_key(session.client)) else {
        return false;
    };
    let mut replies = session.replies().iter().map(Message::header::<ReplyHeader>);
    let Some(first) = replies.find(|reply| reply.request() == request.request()) else {
        return false;
    };
    let checksum = request.request_checksum();
    let has_same_body = !checksum.is_zero() && checksum == first.request_checksum();
    // A purge and a deletion have the same body.
    as_sent(first.operation()) != as_sent(request.operation())
        || first.op().0 < session.epoch && !has_same_body
}

fn as_sent(operation: Operation) -> Operation {
    match operation {
        Operation::CreateTopicWithAssignments => Operation::CreateTopic,
        Operation::CreatePartitionsWithAssignments => Operation::CreatePartitions,
        unchanged => unchanged,
    }
}
