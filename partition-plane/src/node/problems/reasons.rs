//! The reasons for which a group stops the process, cannot open, or discards its local data.
//!
//! They are error types so that their texts can tell the operator in the node's log what happened.

use biplane_vsr as vsr;
use biplane_wire::{Op, View};

use crate::recovery::prepare_log::LogError;

/// Why the process must stop.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Halt {
    /// The consensus core cannot continue safely.
    #[error("{0:?}")]
    Replica(vsr::HaltReason),
    /// The prepare log, a write-ahead log (WAL), has failed.
    #[error(transparent)]
    PrepareLog(biplane_journal::WalError),
}

/// Why a group cannot run although the fixups of its recovery have succeeded: its prepare log or
/// its replica cannot be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unusable {
    #[error(transparent)]
    PrepareLog(#[from] LogError),
    #[error(transparent)]
    Replica(#[from] vsr::OpenError),
}

/// Evidence that this replica has applied ops which the rest of its group does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Divergence {
    #[error("the log of view {view} lacks the locally applied op {applied}")]
    OtherLog { view: View, applied: Op },
    #[error("the primary's op {op} does not chain to locally applied op {applied}")]
    BrokenChain { op: Op, applied: Op },
    #[error("the group committed different messages from offset {from} on")]
    OtherMessages { from: u64 },
    #[error("messages from offset {from} on are unknown to the primary")]
    UnknownMessages { from: u64 },
    /// The state that a peer offers in a state transfer contradicts this replica's.
    #[error("the group's state lacks the last batch that was committed here")]
    OtherState,
}
