//! The reasons for which a group halts the node, cannot open, or discards its local data.
//!
//! Their texts appear in the node's log.

use biplane_vsr as vsr;
use biplane_wire::{Op, View};

use crate::recovery::prepare_log::LogError;

/// Why the process must stop.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Halt {
    #[error("{0:?}")]
    Replica(vsr::HaltReason),
    #[error(transparent)]
    PrepareLog(biplane_journal::WalError),
}

/// Why a group cannot run although the disk operations that its recovery planned have succeeded.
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
    #[error("the group's state lacks the last batch that was committed here")]
    OtherState,
}
