//! The inputs and outputs of the partition plane. They are plain values, so the plane does no I/O
//! itself, and a simulator can run it deterministically.
//!
//! The plane knows a client's request only by a token that the host chose. Every [`Output`] that
//! answers a client carries the token of its request, and no token is answered twice.

use biplane_journal::{DiskCompletion, DiskRequest};
use biplane_wire::{FrameBuffer, GroupId, Message, ReplicaFrame, ReplicaId, View};

use crate::format::consumer_offsets::ConsumerKey;
use crate::format::poll::Strategy;
use crate::format::poll_reply::PollReply;

/// A poll that the host has resolved: it has turned the names into ids, and checked the permissions
/// and that a consumer group member owns the partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PollQuery {
    /// The consumer or consumer group. The strategy `Next` starts after its stored offset, and
    /// auto-commit updates that offset.
    pub key: ConsumerKey,
    /// Where to start: at an offset, at a timestamp, at either end, or after the stored offset.
    pub strategy: Strategy,
    /// The maximum number of messages.
    pub count: u32,
    /// Whether the consumer's offset is stored after this poll.
    pub auto_commit: bool,
    /// Whether only the primary may answer, as the client command with code 104 demands.
    pub primary_only: bool,
}

/// An event that the host passes to the plane.
#[derive(Debug)]
pub enum Input {
    /// A peer has sent a frame for a partition group.
    Frame {
        /// The authenticated peer it came from.
        from: ReplicaId,
        /// The decoded frame.
        frame: ReplicaFrame,
    },
    /// The answer to an [`Output::Disk`].
    Disk(DiskCompletion),
    /// A peer has connected or disconnected.
    Peer {
        /// The peer.
        replica: ReplicaId,
        /// Whether frames reach it.
        connected: bool,
    },
    /// Stops a partition that metadata no longer lists, and removes its folder.
    CloseGroup {
        /// The group.
        group: GroupId,
    },
    /// A client's write: `SendMessages`, `StoreConsumerOffset` or `DeleteConsumerOffset`
    /// (operations 160 to 162).
    Submit {
        /// Identifies the request in the answer.
        token: u64,
        /// The group that the host has resolved.
        group: GroupId,
        /// The request's header as replicas exchange it, followed by the client's whole body.
        request: FrameBuffer,
    },
    /// A client's read of messages.
    Poll {
        /// Identifies the request in the answer.
        token: u64,
        /// The group.
        group: GroupId,
        /// The resolved query.
        query: PollQuery,
    },
    /// A client's read of a stored consumer offset.
    GetOffset {
        /// Identifies the request in the answer.
        token: u64,
        /// The group.
        group: GroupId,
        /// The consumer or consumer group.
        key: ConsumerKey,
    },
    /// A consumer or consumer group is gone, so the primary submits the deletion of its stored
    /// offset.
    ForgetOffset {
        /// The group.
        group: GroupId,
        /// The consumer or consumer group.
        key: ConsumerKey,
    },
    /// This node's metadata includes everything that was committed when the metadata primary last
    /// sent a message. So the plane's list of partitions (the topology) is current. The host
    /// repeats this input each time it learns that again.
    TopologyConfirmed,
    /// The node is about to stop, so all committed ops are flushed now.
    /// [`PartitionPlane::is_flushed`](crate::PartitionPlane::is_flushed) says when that is done.
    FlushAll,
}

/// The answer to a read of a stored consumer offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetReply {
    /// 0, or a status code.
    pub status: u32,
    /// The encoded partition id, the offset of the partition's last message, and the stored offset;
    /// `None` when nothing is stored.
    pub body: Option<[u8; 20]>,
}

/// A change of a group's view, or of this node's role in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoleChange {
    /// The group.
    pub group: GroupId,
    /// The group's new view.
    pub view: View,
    /// The primary of that view.
    pub primary: ReplicaId,
    /// Whether this node is that primary, and is in status Normal.
    pub is_primary: bool,
}

/// An effect that the host must carry out.
#[derive(Debug)]
pub enum Output {
    /// A frame for a peer.
    Send {
        /// The peer.
        to: ReplicaId,
        /// The frame.
        message: Message,
    },
    /// The answer to an [`Input::Submit`]: a complete Reply frame, also for a refusal.
    Reply {
        /// The token of the request.
        token: u64,
        /// 0, or the status code of a refusal.
        status: u32,
        /// The frame.
        message: Message,
    },
    /// The answer to an [`Input::Poll`].
    PollReply {
        /// The token of the poll.
        token: u64,
        /// The answer.
        reply: PollReply,
    },
    /// The answer to an [`Input::GetOffset`].
    OffsetReply {
        /// The token of the read.
        token: u64,
        /// The answer.
        reply: OffsetReply,
    },
    /// A disk request. The host must answer it with an [`Input::Disk`].
    Disk(DiskRequest),
    /// A group changed view or role.
    Role(RoleChange),
    /// A partition's files are unusable, so it was quarantined (renamed to `.fenced`) or refuses
    /// requests.
    Fenced {
        /// The group.
        group: GroupId,
        /// The reason, for the host's log.
        reason: String,
    },
    /// The process must stop.
    Halt {
        /// The group that cannot continue.
        group: GroupId,
        /// The reason, for the host's log.
        reason: String,
    },
}

impl Output {
    pub(crate) fn reply(token: u64, status: u32, message: Message) -> Self {
        Self::Reply {
            token,
            status,
            message,
        }
    }
}

/// The effects of one call to the plane, in the order in which they were produced.
pub type Outputs = Vec<Output>;
