//! Builds the frames that the node itself sends to a client: replies that do not come from a plane
//! (spec chapter 07 section 5.4), and evictions, which tell a client that it has no session.

use biplane_metadata_plane::MetadataPlane;
use biplane_partition_plane::BodyPart;
use biplane_wire::{
    ClientId, Command, ErrorCode, EvictionHeader, EvictionReason, HEADER_SIZE, Header as _,
    Message, Op, Operation, ProtocolVersion, ReplyHeader, RequestHeader, result,
};

use crate::io::ClientFrame;
use crate::setup::Policy;

/// The `op` and `commit` fields of a reply that does not result from a log entry.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct ReplyPosition {
    /// The session's epoch for a read, and otherwise 0 or a commit point.
    pub(super) op: u64,
    /// The metadata commit point of this node.
    pub(super) commit: Op,
}

/// Builds a reply header that echoes the request. The caller sets status and size. `release` is a
/// header field that this server only copies.
fn reply_header_for(
    request: &RequestHeader,
    client: ClientId,
    position: ReplyPosition,
) -> ReplyHeader {
    let mut reply = ReplyHeader::new(Command::Reply);
    reply.frame.set_cluster(request.frame.cluster());
    reply.frame.set_view(request.frame.view());
    reply.frame.set_release(request.frame.release());
    reply.frame.set_replica(request.frame.replica());
    reply.set_request_checksum(request.request_checksum());
    reply.set_client(client);
    reply.set_op(Op(position.op));
    reply.set_commit(position.commit);
    reply.set_timestamp(request.timestamp());
    reply.set_request(request.request());
    reply.set_operation(request.operation());
    reply
}

/// Builds a refusal that has the status in its header, and an empty body.
pub(super) fn status(
    request: &RequestHeader,
    client: ClientId,
    position: ReplyPosition,
    status: u32,
) -> ClientFrame {
    let mut reply = reply_header_for(request, client, position);
    reply.set_status(status);
    ClientFrame::Message(Message::from_parts(reply, &[]))
}

/// Builds a success reply with `body` unchanged.
pub(super) fn success(
    request: &RequestHeader,
    client: ClientId,
    position: ReplyPosition,
    body: &[u8],
) -> ClientFrame {
    ClientFrame::Message(Message::from_parts(
        reply_header_for(request, client, position),
        body,
    ))
}

/// Builds a refusal that has its code at the start of the body, for operations whose replies carry
/// their result there. `operation` may differ from the request's, if the node logs that request as
/// another operation.
pub(super) fn rejection(
    request: &RequestHeader,
    operation: Operation,
    commit: Op,
    code: ErrorCode,
) -> ClientFrame {
    let op = commit.0;
    let mut reply = reply_header_for(request, request.client(), ReplyPosition { op, commit });
    reply.set_operation(operation);
    let body = result::rejection(code.as_u32());
    ClientFrame::Message(Message::from_parts(reply, &body))
}

/// Builds a success reply without copying its body. The body's parts, which mostly share their
/// bytes with the log or a disk read, have `len` bytes in all.
pub(super) fn parts(
    request: &RequestHeader,
    position: ReplyPosition,
    body: Vec<BodyPart>,
    len: usize,
) -> ClientFrame {
    let mut reply = reply_header_for(request, request.client(), position);
    let size = u32::try_from(HEADER_SIZE + len).unwrap_or(u32::MAX);
    reply.frame.set_size(size);
    ClientFrame::Parts {
        header: Box::new(*reply.bytes()),
        body,
    }
}

/// Builds an eviction. `client` must not be zero. `served` is the supported protocol version, and
/// is given only for a version mismatch.
pub(super) fn eviction(
    metadata: &MetadataPlane,
    policy: &Policy,
    client: ClientId,
    reason: EvictionReason,
    served: Option<ProtocolVersion>,
) -> ClientFrame {
    let mut header = EvictionHeader::new(Command::Eviction);
    header.frame.set_cluster(policy.identity.cluster);
    header.frame.set_view(metadata.view());
    header.frame.set_replica(policy.identity.replica);
    header.set_client(client);
    header.set_reason(reason);
    if let Some(version) = served {
        header.set_version_max(version.0);
        header.set_version_min(version.0);
    }
    ClientFrame::Message(Message::from_parts(header, &[]))
}
