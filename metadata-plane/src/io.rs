//! The inputs and outputs of the metadata plane. The plane does no I/O, so every event reaches it
//! as an [`Input`], and every effect leaves it as an [`Output`] that the host executes.
//!
//! A `token` field is the host's id for a request, which the answer echoes. It is unrelated to an
//! access token.

use biplane_journal::{DiskCompletion, DiskRequest};
use biplane_vsr::{HaltReason as ReplicaHalt, RoleChange};
use biplane_wire::{
    ClientId, DecodeError, ErrorCode, EvictionReason, FrameBuffer, Message, Op, Operation,
    ReplicaFrame, ReplicaId, View,
};

use crate::revocation::RevocationKey;
use crate::state::topology::TopologyChange;

/// An event that the plane must handle.
#[derive(Debug)]
pub enum Input {
    /// 10 ms have passed. The other fields of the last [`Tick`](crate::Tick), with which the host
    /// describes the node's state, still apply.
    Tick {
        /// Microseconds since the Unix epoch.
        wall_micros: u64,
    },
    /// A frame of the metadata group from another replica.
    Frame(ReplicaFrame),
    /// A disk request has completed or failed.
    Disk(DiskCompletion),
    /// A replica connection came up or went down.
    Peer {
        /// The other replica.
        replica: ReplicaId,
        /// Whether it can be reached now.
        connected: bool,
    },
    /// A client request for the metadata log, after preflight.
    ///
    /// The header is a `RoutedRequestHeader`. The host has set its group to the metadata group, and
    /// has filled in the connection's client and session. The operations are the clients' metadata
    /// operations (128 to 149), except that the host turns `DeleteSegments` into
    /// `TruncatePartition`, which names the offset up to which segments are deleted.
    Submit {
        /// The host's id for this request, which the answer echoes.
        token: u64,
        /// Header and body.
        request: FrameBuffer,
    },
    /// A login whose credentials the host has verified.
    Register {
        /// The host's id for this login, which the answer echoes.
        token: u64,
        /// Client id of the login frame.
        client: ClientId,
        /// User the credentials belong to.
        user_id: u32,
    },
    /// A logout, or the end of a connection with a bound session.
    Logout {
        /// The host's id for this logout, which the answer echoes.
        token: u64,
        /// Client id of the bound session.
        client: ClientId,
        /// Epoch of the bound session.
        session: u64,
        /// The client's request number, or [`DISCONNECT_REQUEST`] if its connection has ended.
        request: u64,
    },
    /// A consumer group member has finished its work on a partition that it must give up; the key
    /// identifies that revocation. The plane ignores this unless the replica is a caught-up
    /// primary. The host may repeat it.
    CompleteRevocation(RevocationKey),
    /// A partition group of this node is in this view. The plane records the highest such view,
    /// because a partition that reuses a deleted one's id must start above its views.
    PartitionView(View),
}

/// The request number of the logout that a server submits when a connection ends.
pub const DISCONNECT_REQUEST: u64 = u64::MAX;

/// An effect of the plane, which the host must execute.
#[derive(Debug)]
pub enum Output {
    /// Send a frame to a replica.
    Send {
        /// Receiver.
        to: ReplicaId,
        /// Frame.
        message: Message,
    },
    /// The reply frame for a submitted request: a committed reply, a cached reply, or a refusal
    /// whose error code is at the start of the frame's body.
    Reply {
        /// Token of the request.
        token: u64,
        /// Whole frame for the client. The reply to the creation of an access token still lacks the
        /// secret, which the host inserts with [`splice_token`](crate::reply::splice_token).
        message: Message,
        /// Whether the request committed or was refused.
        outcome: Outcome,
    },
    /// A submitted request or its session is invalid, so the host sends the client an eviction.
    Evicted {
        /// Token of the request.
        token: u64,
        /// Reason for the eviction frame.
        reason: EvictionReason,
    },
    /// A submitted request gets no answer; its client times out and retries.
    Dropped {
        /// Token of the request.
        token: u64,
    },
    /// The answer to a login.
    Registered {
        /// Token of the login.
        token: u64,
        /// The result of the login.
        outcome: RegisterOutcome,
    },
    /// The answer to a logout.
    LoggedOut {
        /// Token of the logout.
        token: u64,
        /// The result of the logout.
        outcome: LogoutOutcome,
    },
    /// Execute a disk request.
    Disk(DiskRequest),
    /// A committed change of the partitions, such as a creation or deletion. It is the same on
    /// every replica, in commit order.
    Topology(TopologyChange),
    /// The committed log began, replaced or ended a session. Every replica emits this.
    Session(SessionChange),
    /// The state is recent: this replica has applied everything that was committed when the primary
    /// last proved that it still leads. The plane emits this again after later proofs.
    Confirmed,
    /// View or role of this replica changed.
    Role(RoleChange),
    /// The plane has stopped and ignores all input from now on: stop the process.
    Halt(HaltReason),
}

/// The meaning of a reply frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The operation committed with this op and code; now or, for a retry, earlier.
    Committed {
        /// Op of the prepare.
        op: Op,
        /// Operation of the prepare.
        operation: Operation,
        /// Result code; 0 is success.
        code: u32,
    },
    /// The plane refused this attempt. The usual codes are `PersonalAccessTokenAlreadyExists`,
    /// `TransientNotCommitted` (the write may yet commit), `TransientNotAccepted` (this attempt did
    /// nothing) and `RequestAlreadyApplied` (the reply is no longer cached). For a topic whose
    /// partition count is fixed it is `InvalidPartitionsCount`, and the reply has the status
    /// `PARTITION_RESIZE_DISABLED` of protocol 0.12.
    Refused(ErrorCode),
}

/// The result of a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegisterOutcome {
    /// The session exists.
    Registered {
        /// Epoch of the session: the op of its `Register`.
        session: u64,
        /// Highest request number the client has committed before.
        watermark: u64,
    },
    /// The client must retry. The code is `TransientNotCommitted` if the login may still commit,
    /// and `TransientNotAccepted` if it will not.
    Transient(ErrorCode),
    /// The client id belongs to another user, so a retry would fail too.
    OwnedByAnotherUser,
}

/// The result of a logout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogoutOutcome {
    /// The session is gone.
    LoggedOut {
        /// The op of the logout, or the last applied op if the session had already ended.
        commit: Op,
    },
    /// The client must retry. The code is `TransientNotCommitted` if the logout may still commit,
    /// and `TransientNotAccepted` if it will not.
    Transient(ErrorCode),
}

/// A change in the table of sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionChange {
    /// A login has committed: connections bound to an earlier epoch of the client are unbound.
    Registered {
        /// Client.
        client: ClientId,
        /// The new epoch of the session.
        session: u64,
        /// User of the session.
        user_id: u32,
    },
    /// A logout has committed: connections bound to the client are unbound.
    Ended {
        /// Client.
        client: ClientId,
    },
}

/// Why the plane stopped.
#[derive(Debug)]
pub enum HaltReason {
    /// A committed prepare does not decode. No replica can apply it.
    Undecodable {
        /// Op of the prepare.
        op: Op,
        /// What is wrong with it.
        reason: DecodeError,
    },
    /// The consensus core found a contradiction. Its reason `ForkedLog`, a prepare that does not
    /// chain to the previous one, also means that this node has committed ops which the cluster's
    /// log does not have: see [`MetadataPlane::conflict`](crate::MetadataPlane::conflict).
    Replica(ReplicaHalt),
    /// The prepare log on disk can no longer be trusted or written.
    Journal(biplane_journal::WalError),
    /// The superblock could not be written for longer than allowed.
    SuperblockStuck,
}
