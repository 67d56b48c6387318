//! Detects that a client of protocol 0.11 has reused a request number for a different request.
//!
//! A client with a fixed id keeps its cached replies across logins, but may count from 1 again.
//! Without this check, its new request would get the cached reply of an old one and never run.

use biplane_vsr::sessions::ClientTable;
use biplane_wire::{Message, Operation, ReplyHeader, RoutedRequestHeader, v12};

/// Whether the reply cached under the request's number may belong to a different request. Within
/// one login the client table compares the checksums itself, and accepts a missing checksum.
pub(super) fn may_be_other_request(table: &ClientTable, request: &RoutedRequestHeader) -> bool {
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
    // Compare the operations too, because a purge and a deletion have the same body.
    as_sent(first.operation()) != as_sent(request.operation())
        // A reply from before the session's `Register` belongs to an earlier login.
        || first.op().0 < session.epoch && !has_same_body
}

/// Returns the operation as the client sent it. The primary rewrites a creation into a
/// `WithAssignments` operation, which also lists the new partitions.
fn as_sent(operation: Operation) -> Operation {
    match operation {
        Operation::CreateTopicWithAssignments => Operation::CreateTopic,
        Operation::CreatePartitionsWithAssignments => Operation::CreatePartitions,
        unchanged => unchanged,
    }
}
