//! Read-only descriptions of a replica: its status, the stage of its state transfer, a copy of its
//! counters, and the counts of ignored inputs.
//!
//! Callers, log messages and the simulator's checks read these types. [`TransferStage`] lists its
//! legal transitions here, because two crates change the stage.

use biplane_wire::{Op, ReplicaId, View};

use crate::io::HaltReason;

/// The Viewstamped Replication status, which decides how a replica handles messages (chapter 03
/// section 3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The replica acts as the primary or as a backup in its view.
    Normal,
    /// The replica takes part in choosing the log of its view.
    ViewChange,
    /// The replica probes for the current view, and neither acknowledges nor answers.
    Recovering,
}

/// What a tick *begins*: an activity that involves all replicas of a group. A host of many groups
/// may delay such a tick to limit its load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begins {
    /// The first probe, which asks for the current view. The primary answers; if there is none and
    /// all replicas probe, they start a view change.
    Question,
    /// An election.
    Election,
}

/// The progress of a state transfer into this replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferStage {
    /// No transfer is needed.
    Idle,
    /// A transfer is needed, and no peer has yet sent its offer, the *target* of the transfer.
    AwaitingTarget,
    /// The replica is fetching chunks.
    Fetching,
    /// The replica is switching to the fetched state.
    Installing,
}

impl TransferStage {
    /// Whether the stage may become `next`. Staying is always allowed.
    #[must_use]
    pub const fn may_become(self, next: Self) -> bool {
        use TransferStage::{AwaitingTarget, Fetching, Idle, Installing};
        matches!(
            (self, next),
            (Idle, Idle | AwaitingTarget)
                | (AwaitingTarget, AwaitingTarget | Fetching | Idle)
                | (Fetching, Fetching | Installing | AwaitingTarget | Idle)
                | (Installing, Installing | Idle)
        )
    }
}

/// A copy of a replica's status and counters. The "view" in this name is not a view of the
/// protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatusView {
    /// The status.
    pub status: Status,
    /// The current view.
    pub view: View,
    /// The last view in which the status was Normal.
    pub log_view: View,
    /// The view in the superblock.
    pub view_durable: View,
    /// The log view in the superblock.
    pub log_view_durable: View,
    /// The highest op of the log, whether or not its prepare has arrived.
    pub op_head: Op,
    /// The highest applied op.
    pub commit_min: Op,
    /// The highest op known to be committed.
    pub commit_max: Op,
    /// The primary of the view.
    pub primary: ReplicaId,
    /// Whether this replica acts as that primary.
    pub is_primary: bool,
    /// Whether the replica has not been in status Normal since it started. It has then *ceded* the
    /// primary's role: it does not act as primary, even if the view number names it.
    pub ceded: bool,
    /// The op that must commit before the state that was recovered at the start may answer clients,
    /// or zero. It is unrelated to the barrier frame.
    pub recovery_barrier: Op,
    /// The progress of state transfer.
    pub transfer_stage: TransferStage,
    /// The number of prepares in flight; zero unless this replica is the primary.
    pub prepares_in_flight: usize,
    /// The number of queued requests.
    pub requests_queued: usize,
    /// Why the replica has *halted*, if it has: it cannot continue safely, and ignores all input.
    pub halted: Option<HaltReason>,
}

/// The reason why an input had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Ignored {
    /// The frame is not part of the consensus protocol.
    NotForConsensus,
    /// The frame names another cluster, another group, or a replica that does not exist.
    Foreign,
    /// The sender is this replica.
    FromSelf,
    /// A checksum is wrong.
    Corrupt,
    /// A state transfer is in progress.
    Transferring,
    /// The replica's status does not allow the input.
    Status,
    /// The frame belongs to a view that this replica has left.
    ViewOlder,
    /// The frame belongs to a view that this replica has not reached.
    ViewNewer,
    /// The frame has a reserved view, which no replica ever enters.
    ViewReserved,
    /// Only the primary may send this frame, and the sender is not the primary.
    NotFromPrimary,
    /// The frame is for the primary, and this replica is not the primary.
    NotPrimary,
    /// A prepare came back to the primary that created it.
    OwnPrepare,
    /// The op is already applied.
    Applied,
    /// The op does not follow the log directly, because ops before it are missing.
    Gap,
    /// The log has a different prepare at this op.
    Differs,
    /// The prepare does not fit the hash chain of its neighbours.
    Unchained,
    /// The prepare's timestamp does not exceed that of its predecessor.
    Timestamp,
    /// The caller's state machine (its `Plane`) refused the prepare.
    Plane,
    /// No prepare in flight has this op and identity.
    UnknownPrepare,
    /// The sender's acknowledgement or `DoViewChange` was already counted.
    Counted,
    /// The frame has no new information.
    NothingNew,
    /// The `StartView` may date from before this replica's restart.
    OtherIncarnation,
    /// The `StartView` would discard committed ops.
    BelowCommit,
    /// The suffix does not decode.
    BadSuffix,
    /// A disk completion refers to a write that has since been superseded.
    StaleCompletion,
    /// The replica has halted.
    Halted,
}

impl Ignored {
    const COUNT: usize = Self::Halted as usize + 1;
}

/// Counts the inputs that had no effect, by reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IgnoredCounts {
    counts: [u64; Ignored::COUNT],
    last: Option<Ignored>,
}

impl IgnoredCounts {
    pub(crate) const fn new() -> Self {
        Self {
            counts: [0; Ignored::COUNT],
            last: None,
        }
    }

    pub(crate) fn count(&mut self, reason: Ignored) {
        self.counts[reason as usize] += 1;
        self.last = Some(reason);
    }

    /// Returns the count for this reason.
    #[must_use]
    pub fn get(&self, reason: Ignored) -> u64 {
        self.counts[reason as usize]
    }

    /// Returns the count for all reasons together.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns the reason of the last ignored input.
    #[must_use]
    pub const fn last(&self) -> Option<Ignored> {
        self.last
    }
}

#[cfg(test)]
mod tests {
    use super::TransferStage::{self, AwaitingTarget, Fetching, Idle, Installing};

    #[test]
    fn transfer_stages_move_along_the_table_only() {
        let legal = [
            (Idle, AwaitingTarget),
            (AwaitingTarget, Fetching),
            (AwaitingTarget, Idle),
            (Fetching, Installing),
            (Fetching, AwaitingTarget),
            (Fetching, Idle),
            (Installing, Idle),
        ];
        let all: [TransferStage; 4] = [Idle, AwaitingTarget, Fetching, Installing];
        for from in all {
            for to in all {
                let expected = from == to || legal.contains(&(from, to));
                assert_eq!(from.may_become(to), expected, "{from:?} to {to:?}");
            }
        }
    }
}
