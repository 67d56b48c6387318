//! Frames from the node to a client: replies by origin (chapter 07 section 5.4) and evictions.

use biplane_metadata_plane::MetadataPlane;
use biplane_partition_plane::BodyPart;
use biplane_wire::{
    ClientId, Command, ErrorCode, EvictionHeader, EvictionReason, HEADER_SIZE, Header as _,
    Message, Op, Operation, ProtocolVersion, ReplyHeader, RequestHeader, result,
};

use crate::core::io::ClientFrame;
use crate::core::setup::Policy;

/// What a reply that is not a committed one says about positions.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Position {
    /// `op`: the session for reads, 0 or a commit point elsewhere.
    pub(super) op: u64,
    /// `commit`: the metadata commit point of this node.
    pub(super) commit: Op,
}

/// The header of a reply that echoes its request: everything but position, status and size.
fn echo(request: &RequestHeader, client: ClientId, position: Position) -> ReplyHeader {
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

/// A refusal by status: the body is empty.
pub(super) fn status(
    request: &RequestHeader,
    client: ClientId,
    position: Position,
    status: u32,
) -> ClientFrame {
    let mut reply = echo(request, client, position);
    reply.set_status(status);
    ClientFrame::Message(Message::from_parts(reply, &[]))
}

/// A success with `body` as it stands.
pub(super) fn success(
    request: &RequestHeader,
    client: ClientId,
    position: Position,
    body: &[u8],
) -> ClientFrame {
    ClientFrame::Message(Message::from_parts(echo(request, client, position), body))
}

/// A refusal in the result section, for operations whose replies are framed that way. `operation`
/// may be the rewritten one.
pub(super) fn rejection(
    request: &RequestHeader,
    operation: Operation,
    commit: Op,
    code: ErrorCode,
) -> ClientFrame {
    let op = commit.0;
    let mut reply = echo(request, request.client(), Position { op, commit });
    reply.set_operation(operation);
    let body = result::rejection(code.as_u32());
    ClientFrame::Message(Message::from_parts(reply, &body))
}

/// A success whose body is in parts; `len` is their length.
pub(super) fn parts(
    request: &RequestHeader,
    position: Position,
    body: Vec<BodyPart>,
    len: usize,
) -> ClientFrame {
    let mut reply = echo(request, request.client(), position);
    let size = u32::try_from(HEADER_SIZE + len).unwrap_or(u32::MAX);
    reply.frame.set_size(size);
    ClientFrame::Parts {
        header: Box::new(*reply.bytes()),
        body,
    }
}

/// An eviction. `client` must not be zero. Only a version mismatch names what is `served`.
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
