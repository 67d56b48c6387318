//! What goes into the plane and what comes out: plain values, no calls back.
//!
//! Clients are known here only by a token the driver chose; every [`Output`] that answers a
//! client carries the token of its request and no token is answered twice.

use biplane_journal::{DiskCompletion, DiskRequest};
use biplane_wire::{FrameBuffer, GroupId, Message, ReplicaFrame, ReplicaId, View};

use crate::config::spec::GroupSpec;
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::poll::Strategy;
use crate::format::poll_reply::PollReply;
use crate::recovery::Recovered;

/// A poll, resolved: strings hashed or looked up, permissions and group fence checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PollQuery {
    /// Whose stored position Next and auto-commit use.
    pub key: ConsumerKey,
    /// Where to start.
    pub strategy: Strategy,
    /// Messages wanted at most.
    pub count: u32,
    /// Whether the position after this poll is stored.
    pub auto_commit: bool,
    /// Whether only the primary may answer (command code 104).
    pub primary_only: bool,
}

/// A cause.
#[derive(Debug)]
pub enum Input {
    /// 10 ms passed, for a plane of the deprecated constructors. Any other needs
    /// [`PartitionPlane::tick`](crate::PartitionPlane::tick).
    Tick {
        /// Wall clock in microseconds since the epoch.
        wall_micros: u64,
    },
    /// A frame of a peer whose group is a partition.
    Frame {
        /// The authenticated peer it came from.
        from: ReplicaId,
        /// The frame, typed.
        frame: ReplicaFrame,
    },
    /// The answer to an [`Output::Disk`].
    Disk(DiskCompletion),
    /// The connection to a peer came or went.
    Peer {
        /// The peer.
        replica: ReplicaId,
        /// Whether frames reach it.
        connected: bool,
    },
    /// Metadata names a partition: materialise it, or bring the options of a running one up to
    /// date. A running group of another incarnation is closed and removed first.
    OpenGroup {
        /// What metadata says.
        spec: GroupSpec,
        /// What [`crate::recovery::recover`] found in its folder.
        recovered: Box<Recovered>,
    },
    /// Metadata no longer names the partition: stop it and remove its folder.
    CloseGroup {
        /// The group.
        group: GroupId,
    },
    /// New options, purge generation or deletion watermark of a running partition.
    UpdateGroup(GroupSpec),
    /// A client operation (160, 161 or 162).
    Submit {
        /// Echoed in the answer.
        token: u64,
        /// The group the driver resolved.
        group: GroupId,
        /// Routed request header and the client's body, metadata prefix included.
        request: FrameBuffer,
    },
    /// A poll.
    Poll {
        /// Echoed in the answer.
        token: u64,
        /// The group.
        group: GroupId,
        /// The resolved query.
        query: PollQuery,
    },
    /// A read of a stored position.
    GetOffset {
        /// Echoed in the answer.
        token: u64,
        /// The group.
        group: GroupId,
        /// Whose position.
        key: ConsumerKey,
    },
    /// A group or consumer is gone: the primary submits a delete of its stored position.
    ForgetOffset {
        /// The group.
        group: GroupId,
        /// Whose position.
        key: ConsumerKey,
    },
    /// Metadata here includes everything that was committed when its primary last spoke. The
    /// host repeats it whenever that is known anew.
    TopologyConfirmed,
    /// The node is about to stop: flush every committed prefix now. [`crate::PartitionPlane::
    /// is_flushed`] says when it is done.
    FlushAll,
}

/// The answer to a read of a stored position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetReply {
    /// 0, or a status code.
    pub status: u32,
    /// `partition_id, current_offset, stored_offset`; `None` when nothing is stored.
    pub body: Option<[u8; 20]>,
}

/// A transition worth telling.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoleChange {
    /// The group.
    pub group: GroupId,
    /// Its view now.
    pub view: View,
    /// The primary of that view.
    pub primary: ReplicaId,
    /// Whether this node leads it and is in status Normal.
    pub is_primary: bool,
}

/// An effect.
#[derive(Debug)]
pub enum Output {
    /// A frame for a peer.
    Send {
        /// The peer.
        to: ReplicaId,
        /// The frame.
        message: Message,
    },
    /// The answer to a [`Input::Submit`]: a whole Reply frame, refusals included.
    Reply {
        /// Token of the request.
        token: u64,
        /// Its status: 0 or a refusal.
        status: u32,
        /// The frame.
        message: Message,
    },
    /// The answer to a [`Input::Poll`].
    PollReply {
        /// Token of the poll.
        token: u64,
        /// The answer.
        reply: PollReply,
    },
    /// The answer to a [`Input::GetOffset`].
    OffsetReply {
        /// Token of the read.
        token: u64,
        /// The answer.
        reply: OffsetReply,
    },
    /// Work for the disk.
    Disk(DiskRequest),
    /// A group changed view or role.
    Role(RoleChange),
    /// A partition whose files cannot be used was set aside or refuses service.
    Fenced {
        /// The group.
        group: GroupId,
        /// Why, for the log.
        reason: String,
    },
    /// The process must stop.
    Halt {
        /// The group that cannot go on.
        group: GroupId,
        /// Why, for the log.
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

/// Effects of a step, in the order they came about.
pub type Outputs = Vec<Output>;
