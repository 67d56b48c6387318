//! What the host says about this boot, and what it is told of losses.

use std::collections::BTreeSet;
use std::fmt;

use biplane_wire::GroupId;

/// How a node starts; see [`PartitionPlane::with_options`](crate::PartitionPlane::with_options).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryOptions {
    /// Ticks within which what was written for a `replicated` topic is synced.
    pub sync_delay_ticks: u64,
    /// The last process wrote and synced everything before it ended.
    pub stopped_cleanly: bool,
    /// The groups that an operator has told this node to lead.
    pub force_lead: ForceLead,
}

impl Default for RecoveryOptions {
    fn default() -> Self {
        Self {
            sync_delay_ticks: 500,
            stopped_cleanly: false,
            force_lead: ForceLead::None,
        }
    }
}

/// Groups that this node leads with what it has if they stand still; see
/// [`biplane_vsr::Replica::force_lead`]. A node without peers accepts the loss of their
/// directories instead.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ForceLead {
    /// No group.
    #[default]
    None,
    /// Every group.
    All,
    /// These.
    Groups(BTreeSet<GroupId>),
}

impl ForceLead {
    pub(crate) fn includes(&self, group: GroupId) -> bool {
        match self {
            Self::None => false,
            Self::All => true,
            Self::Groups(groups) => groups.contains(&group),
        }
    }
}

/// A partition has lost acknowledged messages, or may have, in a way that its policy or an
/// operator permits.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loss {
    /// The partition.
    pub group: GroupId,
    /// What happened.
    pub cause: LossCause,
    /// The offset after the last message that this replica had.
    pub next_offset: u64,
}

/// How messages were lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LossCause {
    /// This replica was killed, and no quorum with a log in memory was left.
    QuorumRestarted,
    /// No replica could lead for lack of ops, so they went on from their segments.
    Standstill,
    /// The group goes on without ops that are committed here.
    LogReplaced,
    /// The group goes on without messages that are stored here.
    Diverged,
    /// An operator accepted the loss of the directory.
    DirectoryLost,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let next = self.next_offset;
        match self.cause {
            LossCause::QuorumRestarted => write!(
                f,
                "a quorum was down at once; acknowledged messages from offset {next} on may be lost"
            ),
            LossCause::Standstill => write!(
                f,
                "no replica has all committed operations; the partition resumes from the longest \
                 stored run, and acknowledged messages from offset {next} on may be lost"
            ),
            LossCause::LogReplaced => write!(
                f,
                "the group goes on without operations that were committed here; acknowledged \
                 messages around offset {next} may be lost"
            ),
            LossCause::Diverged => write!(
                f,
                "the group has lost messages below offset {next} that are stored here; their \
                 segments move to a .fenced directory"
            ),
            LossCause::DirectoryLost => write!(
                f,
                "the messages of the missing directory are lost; offsets continue at {next}"
            ),
        }
    }
}
