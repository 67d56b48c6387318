//! The inputs and outputs of a replica, and the results of its other calls.
//!
//! The replica does no IO, so every event reaches it as an [`Input`], and every effect leaves it as
//! an [`Output`] that the caller executes in order. The result of a disk write comes back as an
//! input. The crate's front page has a diagram.
//!
//! A *token* is the number that the caller passes with a request, to match the outputs to it.

use biplane_wire::{Checksum, FrameBuffer, Message, Op, ReplicaFrame, ReplicaId, View};

use crate::constants::{CODE_NOT_ACCEPTED, CODE_NOT_COMMITTED};

/// An event that the caller reports to the replica.
#[derive(Clone, Debug)]
pub enum Input {
    /// One tick passed.
    Tick {
        /// The wall clock, in microseconds since the Unix epoch. It is used for the timestamps of
        /// prepares, never for timeouts.
        wall_micros: u64,
    },
    /// A peer sent a frame, which has been decoded and validated.
    Frame(ReplicaFrame),
    /// An [`Output::Append`] is durable.
    Appended {
        /// The op.
        op: Op,
        /// Identity of the prepare that was written.
        checksum: Checksum,
    },
    /// An [`Output::Append`] failed, and left nothing in the journal.
    AppendFailed {
        /// The op.
        op: Op,
        /// Identity of the prepare that was not written.
        checksum: Checksum,
    },
    /// An [`Output::Truncate`] is durable.
    Truncated {
        /// The `from` of that output.
        from: Op,
    },
    /// A superblock write is durable, with these values.
    ViewPersisted {
        /// The view.
        view: View,
        /// The log view.
        log_view: View,
        /// The commit point, or zero if the superblock stores none.
        commit_max: Op,
    },
    /// An [`Output::PersistView`] failed. The replica requests it again by itself.
    PersistFailed,
    /// A connection came up or went down. Every peer counts as connected until this says otherwise.
    Peer {
        /// The peer.
        replica: ReplicaId,
        /// Whether frames can be sent to it now.
        connected: bool,
    },
}

/// An effect that the caller must execute, or an event that it must handle.
#[derive(Clone, Debug)]
pub enum Output {
    /// Send a frame to a peer. The frame may be lost.
    Send {
        /// The receiver, which is never this replica.
        to: ReplicaId,
        /// The frame.
        message: Message,
    },
    /// Write a prepare to the journal, and report [`Input::Appended`] once it is durable. It
    /// replaces an entry that the journal already has for this op. Ops may come out of order.
    Append {
        /// The prepare.
        prepare: Message,
    },
    /// Drop every journal entry from `from` on, before any later append, and report
    /// [`Input::Truncated`] once that is durable.
    Truncate {
        /// The first op to drop.
        from: Op,
    },
    /// Write these values to the superblock, and report [`Input::ViewPersisted`] or
    /// [`Input::PersistFailed`]. A later request supersedes this one.
    PersistView {
        /// The view.
        view: View,
        /// The log view.
        log_view: View,
        /// The known commit point. It is recorded so that a restart does not assume that the log
        /// ends below it.
        commit_max: Op,
    },
    /// A queued request has become a prepare.
    Promoted {
        /// The token that the caller passed with the request.
        token: u64,
        /// The op of the prepare.
        op: Op,
    },
    /// A queued request is rejected, and will not be prepared.
    Denied {
        /// The token that the caller passed with the request.
        token: u64,
        /// The request.
        request: Message,
        /// The status code for the reply.
        code: u32,
        /// The reason for the rejection.
        reason: DenyReason,
    },
    /// A request was prepared, but this replica will not report its commit, usually because it left
    /// the view. The op may still commit.
    Canceled {
        /// The token that the caller passed with the request.
        token: u64,
        /// The op of the prepare.
        op: Op,
    },
    /// The replica's state changed in a way that concerns state transfer.
    Transfer(TransferNotice),
    /// The role of this replica changed.
    Role(RoleChange),
    /// The replica has stopped permanently, and ignores all further input.
    Halt(HaltReason),
}

impl Output {
    /// Whether this output only sends a frame, and so changes nothing on this node.
    #[must_use]
    pub fn is_send(&self) -> bool {
        matches!(self, Self::Send { .. })
    }
}

/// The reason why a queued request is not prepared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DenyReason {
    /// This replica left the view.
    ViewChanged,
    /// The plane rejected the request when it reached the front of the queue.
    Plane,
}

/// Tells state transfer to begin or to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferNotice {
    /// The replica adopted a view while it waited for a transfer. Request the state from `from`.
    Begin {
        /// The primary of the adopted view.
        from: ReplicaId,
    },
    /// The replica gave up the transfer, or the wait for one. No transfer is in progress now.
    Abandoned,
}

/// A change of role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleChange {
    /// The replica is the primary of this view.
    Primary {
        /// The view.
        view: View,
    },
    /// The replica is a backup in this view.
    Backup {
        /// The view.
        view: View,
    },
    /// The replica takes part in a view change.
    ViewChange {
        /// The view that is to start.
        view: View,
    },
    /// The replica probes for the current view.
    Recovering {
        /// The last view it knows.
        view: View,
    },
}

/// The reason why a replica stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HaltReason {
    /// The primary of this view sent a prepare whose parent is not its own previous prepare.
    ForkedLog {
        /// The op.
        op: Op,
    },
    /// An append failed, and the replica could not undo the log entry.
    AppendFailed {
        /// The op.
        op: Op,
    },
}

/// The result of submitting a request.
#[derive(Debug)]
pub enum Admission {
    /// The request has become a prepare.
    Prepared {
        /// The op of the prepare.
        op: Op,
    },
    /// The request is queued. [`Output::Promoted`] or [`Output::Denied`] follows, or no output if
    /// the plane drops the request.
    Queued,
    /// The request was refused and had no effect.
    Refused {
        /// The request, unchanged.
        request: FrameBuffer,
        /// The reason for the refusal.
        reason: Refusal,
    },
}

/// The reason why a request was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// This replica is not the primary, or it is handing over its role, cut off or halted.
    NotPrimary,
    /// A state transfer is in progress.
    Transferring,
    /// Another request of this client is in the pipeline or the queue.
    InFlight,
    /// The request queue is full.
    Full,
}

impl Refusal {
    /// Returns the status code for the reply. All these refusals are transient, so the client may
    /// retry (chapter 03 section 6.1).
    #[must_use]
    pub const fn code(self) -> u32 {
        match self {
            Self::NotPrimary | Self::Transferring | Self::Full => CODE_NOT_ACCEPTED,
            Self::InFlight => CODE_NOT_COMMITTED,
        }
    }
}

/// The range of ops that this replica lacks at the moment, and that repair should fetch (chapter 04
/// section 2.2). The replica computes it anew each time the caller asks. The caller decides how
/// long to wait before it requests the ops, which peer it asks, and how it tracks the exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepairNeed {
    /// Which part of the log is missing.
    pub kind: NeedKind,
    /// The first missing op.
    pub from: Op,
    /// The last op of the range to request.
    pub to: Op,
    /// For [`NeedKind::Elect`] the peers that can serve `from`, best first. Empty otherwise.
    pub sources: Vec<ReplicaId>,
    /// The replica's current view.
    pub view: View,
}

/// The part of the log in which ops are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NeedKind {
    /// Committed ops are missing, so the replica cannot apply further. This is a hole in the log,
    /// and not a gap of offsets.
    Gap,
    /// Ops of the adopted log are missing that are not known to be committed.
    Suffix,
    /// A primary-elect needs these ops before it can start its view.
    Elect,
}

/// The result of passing a repaired prepare to the replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ingest {
    /// The prepare was added to the log.
    Journaled,
    /// The log already has the prepare.
    Duplicate,
    /// The prepare was dropped.
    Ignored(IngestRefusal),
}

/// The reason why a repaired prepare was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IngestRefusal {
    /// Its identity or body checksum is wrong, or it belongs to another group or cluster.
    Corrupt,
    /// The replica is neither in status Normal nor a primary-elect, or it has halted.
    Status,
    /// A state transfer is in progress, or the replica is detached.
    Transferring,
    /// The op is already applied.
    Applied,
    /// The op is above every op that this replica knows of, or too far above the applied op.
    OutOfScope,
    /// The adopted or merged log has another prepare at this op, or the op is uncommitted and no
    /// known header gives its identity.
    NotNamed,
    /// The prepare does not fit the hash chain of its neighbours.
    Unchained,
    /// The plane refused it, for this reason.
    Plane(&'static str),
}
