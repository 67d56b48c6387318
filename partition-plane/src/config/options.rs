//! What the host says about this boot, and what it is told of losses.

use std::collections::BTreeSet;
use std::fmt;

use biplane_journal::DiskPath;
use biplane_wire::GroupId;

use super::cipher::SharedCipher;

/// No setting, because all replicas must agree on it, before and after a crash. A request of the
/// largest size has fewer messages.
pub(crate) const JUMP_LEASE: u64 = 2_000_000;

/// Partitions of a node that hold ops. A stop writes the files of so many in time, on a volume with
/// 3,000 operations a second.
const HOLDERS_MAX: usize = 4_096;
/// Partitions with small writes in one sync delay, from which on they share the tail log.
const TAIL_CROWD: usize = 16;

/// How a node starts; see [`PartitionPlane::start_with`](crate::PartitionPlane::start_with).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryOptions {
    /// Ticks within which what was written for a `replicated` topic is synced.
    pub sync_delay_ticks: u64,
    /// The last process wrote and synced everything before it ended.
    pub stopped_cleanly: bool,
    /// Encrypts what clients send, and decrypts what they poll.
    pub cipher: Option<SharedCipher>,
    /// The groups that an operator has told this node to lead.
    pub force_lead: ForceLead,
    /// The groups in which an operator accepts the loss of what no connected replica can repair.
    pub accept_damage: ForceLead,
    /// Names the operating system's cache of the data folder: it stays the same for as long as
    /// writes that were not synced cannot have been lost. 0 when that is not known.
    pub page_cache_id: u64,
    /// Offsets that a node without peers reserves ahead, and skips when it may have lost messages.
    /// With 0 it skips only those that its files still tell of.
    pub offset_lease: u64,
    /// Bytes of segments that the scrub verifies in a second; 0 for no scrub.
    pub scrub_bytes_per_second: u64,
    /// Ticks from the start of one pass of the scrub to the start of the next, at least.
    pub scrub_interval_ticks: u64,
    /// The host has a [`biplane_journal::GroupCommit`] between plane and disk. A prepare and its
    /// row in the witness then share a sync; otherwise they take two.
    pub has_group_commit: bool,
    /// Ticks for which a replica may *hold* applied ops: its prepare log or the node's
    /// [tail log](crate::Features::tail_log) has them, so it puts off their segment and offset
    /// files. With 0, the default, it holds none. A host that sets this
    /// should also set [`disk_room`](crate::Conditions::disk_room), and
    /// [`is_closed`](crate::Conditions::is_closed) while it waits for the files.
    pub hold_ticks: u64,
    /// Lets a simulation reach the bounds on held ops, which all follow from this one.
    #[doc(hidden)]
    pub holders_max: usize,
    /// Lets a simulation reach the tail log with few partitions.
    #[doc(hidden)]
    pub tail_crowd: usize,
    /// Lets a simulation reach the end of a cluster's lease. It must be the same on all replicas at
    /// all times, and no batch may have more messages.
    #[doc(hidden)]
    pub jump_lease: u64,
}

impl Default for RecoveryOptions {
    fn default() -> Self {
        Self {
            sync_delay_ticks: 500,
            stopped_cleanly: false,
            cipher: None,
            force_lead: ForceLead::None,
            accept_damage: ForceLead::None,
            page_cache_id: 0,
            offset_lease: 0,
            scrub_bytes_per_second: 0,
            scrub_interval_ticks: 0,
            has_group_commit: false,
            hold_ticks: 0,
            holders_max: HOLDERS_MAX,
            tail_crowd: TAIL_CROWD,
            jump_lease: JUMP_LEASE,
        }
    }
}

impl RecoveryOptions {
    /// With the server's defaults for what the released default leaves off.
    pub(crate) fn with_all_rules() -> Self {
        Self {
            offset_lease: 1 << 16,
            scrub_bytes_per_second: 8 << 20,
            scrub_interval_ticks: 24 * 3_600 * 100,
            ..Self::default()
        }
    }
}

/// What the scrub and the repair of damage have done since the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScrubTotals {
    /// Bytes that the scrub has read.
    pub bytes: u64,
    /// Its complete passes over all partitions.
    pub passes: u64,
    /// Damaged ranges and files that were found, by the scrub or otherwise.
    pub found: u64,
    /// Those that were repaired.
    pub repaired: u64,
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
    /// The damaged or missing file that has caused the loss, if one has.
    pub file: Option<String>,
}

/// How messages were lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LossCause {
    /// This replica was elected although no quorum with a log in memory was left.
    QuorumRestarted,
    /// Never reported: see [`LossCause::QuorumRestarted`].
    Standstill,
    /// Never reported: see [`LossCause::Diverged`].
    LogReplaced,
    /// The group goes on without messages that are stored here.
    Diverged,
    /// An operator accepted the loss of the directory.
    DirectoryLost,
    /// A node without peers may have lost writes, and does not use their offsets again.
    WritesLost,
    /// An operator accepted the loss of damaged messages.
    DamageAccepted,
    /// The file of a consumer offset is damaged, and no replica has a copy.
    ConsumerOffsetLost,
    /// [`Loss::file`] is damaged or missing, and may have had synced messages or consumer offsets.
    /// If all partitions share that file, [`Loss::group`] may be the metadata group.
    FileDamaged,
}

impl Loss {
    /// What a damaged or missing file that all partitions share may have cost.
    #[must_use]
    pub fn of_shared_file(path: &DiskPath) -> Self {
        Self {
            group: GroupId::METADATA,
            cause: LossCause::FileDamaged,
            next_offset: 0,
            file: Some(path.to_string()),
        }
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let next = self.next_offset;
        match self.cause {
            LossCause::QuorumRestarted | LossCause::Standstill => write!(
                f,
                "a quorum was down at once; acknowledged messages from offset {next} on may be lost"
            ),
            LossCause::Diverged | LossCause::LogReplaced => write!(
                f,
                "the group has lost messages below offset {next} that are stored here; their \
                 segments move to a .fenced directory"
            ),
            LossCause::DirectoryLost => write!(
                f,
                "the messages of the missing directory are lost; offsets continue at {next}"
            ),
            LossCause::WritesLost => write!(
                f,
                "writes did not reach the disk, or may not have; acknowledged messages from offset \
                 {next} on may be lost, and polls skip their offsets"
            ),
            LossCause::DamageAccepted => write!(
                f,
                "an operator accepted the loss of damaged messages; polls skip to offset {next}"
            ),
            LossCause::ConsumerOffsetLost => f.write_str(
                "a stored consumer offset is lost; its consumer starts from the oldest message",
            ),
            LossCause::FileDamaged => {
                f.write_str("a file is damaged or missing, and this node may lack what it had")
            }
        }?;
        match &self.file {
            Some(file) => write!(f, " ({file})"),
            None => Ok(()),
        }
    }
}
