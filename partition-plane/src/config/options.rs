//! The options that a host sets for one start of the node, and the reports of data loss and of
//! scrub progress that it gets back. The options carry what the plane cannot find out itself, such
//! as how the last process ended and which losses an operator accepts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use biplane_journal::DiskPath;
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::GroupId;

use super::cipher::SharedCipher;

/// The number of offsets that a replica may acknowledge beyond its synced messages, and that an
/// offset jump skips. It is not a setting, because all replicas must agree on it before and after a
/// crash. It exceeds the number of messages in the largest request.
pub(crate) const JUMP_LEASE: u64 = 2_000_000;

/// The number of partitions per node that may defer their flushes. A graceful stop can write the
/// files of this many in time, on a volume with 3,000 operations a second.
const DEFERRING_PARTITIONS_MAX: usize = 4_096;
/// Partitions use the shared tail log once this many get small writes within one sync delay.
const TAIL_LOG_PARTITIONS_MIN: usize = 16;

/// Prepares of this size do not share the sync of the redo files, so placing them adds no sync.
const PLACED_BYTES_MIN: usize = 256 << 10;

/// How a node starts; see [`PartitionPlane::start_with`](crate::PartitionPlane::start_with).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecoveryOptions {
    /// Ticks within which what was written for a `replicated` topic is synced.
    pub sync_delay_ticks: u64,
    /// Whether the previous process wrote and synced everything before it ended.
    pub stopped_cleanly: bool,
    /// Encrypts what clients send, and decrypts what they poll.
    pub cipher: Option<SharedCipher>,
    /// The groups that an operator has told this node to lead.
    pub force_lead: GroupSelection,
    /// The groups in which an operator accepts the loss of damaged data that no connected replica
    /// can repair.
    pub accept_damage: GroupSelection,
    /// Identifies the operating system's page cache for the data folder. If the next start gets the
    /// same number, the machine has not rebooted, and the unsynced writes of a killed process have
    /// survived. So it must change whenever they may have been lost. 0 means unknown.
    pub page_cache_id: u64,
    /// Offsets that a node without peers reserves ahead, and skips when it may have lost messages.
    /// With 0 the node skips only the lost offsets of which its files still have a record.
    pub offset_lease: u64,
    /// Bytes of segments that the scrub verifies in a second; 0 for no scrub.
    pub scrub_bytes_per_second: u64,
    /// The minimum number of ticks between the starts of two scrub passes.
    pub scrub_interval_ticks: u64,
    /// Whether the host has a [`biplane_journal::GroupCommit`], the writer of the redo files,
    /// between plane and disk. A prepare and its entry in the witness file then share one sync;
    /// otherwise they need two.
    pub has_group_commit: bool,
    /// Ticks for which a replica may defer the flush of applied ops to its segment and offset
    /// files. Its prepare log or the node's [tail log](crate::Features::tail_log) has the ops
    /// meanwhile. With 0, the default, nothing is deferred. A host that sets this should also
    /// report the disk's [free space](crate::Conditions::disk_room), and that it [accepts no more
    /// writes](crate::Conditions::is_closed) while it waits for the files to be written.
    pub hold_ticks: u64,
    /// Bytes for the buffers of the state transfers that a node receives. Those that it serves may
    /// read half as much ahead. The planes of a node share them, and each gets at least 4 MiB.
    pub transfer_memory_bytes: usize,
    /// Whether the host stores sealed segments compressed, below the disk interface. State
    /// transfers and repairs then have each segment [compressed](crate::QueueClass::Compression) as
    /// they go, and segments of the default size roll at an eighth of it.
    pub compresses: bool,
    /// The segment size that counts as the default one for those rolls. A simulation lowers it.
    pub default_segment_size: u64,
    /// The free space that each plain byte needs until it is compressed: its own, and at most as
    /// much for the copy. A simulation raises it, so that space is short.
    pub space_claim_factor: u64,
    /// The most partitions that may have deferred ops at a time. All other limits on deferred ops
    /// derive from it, so a simulation lowers it to reach them.
    pub deferring_partitions_max: usize,
    /// The number of partitions with small writes at which the tail log comes into use. A
    /// simulation lowers it.
    pub tail_log_partitions_min: usize,
    /// The size from which a prepare's batch is [written once](crate::Features::placed_batches). A
    /// simulation lowers it.
    pub placed_bytes_min: usize,
    /// The length of an offset jump, which a simulation lowers. It must be the same on all replicas
    /// at all times, and no batch may have more messages.
    pub jump_lease: u64,
    /// Whether this start has found the tail log damaged. The plane sets it for each recovery.
    pub(crate) is_tail_log_damaged: bool,
    /// Identifies this run in the commit marks, if the host has `SharedCommits`, which sets it.
    pub(crate) commit_run_id: Option<u32>,
    /// The folders whose kept commits it has taken over, each with the run that made them.
    pub(crate) runs_of_kept_commits: BTreeMap<DiskPath, u32>,
}

impl Default for RecoveryOptions {
    fn default() -> Self {
        Self {
            sync_delay_ticks: ticks_from_secs(5),
            stopped_cleanly: false,
            cipher: None,
            force_lead: GroupSelection::None,
            accept_damage: GroupSelection::None,
            page_cache_id: 0,
            offset_lease: 1 << 16,
            scrub_bytes_per_second: 8 << 20,
            scrub_interval_ticks: ticks_from_secs(24 * 3_600),
            has_group_commit: false,
            hold_ticks: 0,
            transfer_memory_bytes: 256 << 20,
            compresses: false,
            default_segment_size: super::limits::TopicOptions::default().segment_size,
            space_claim_factor: 2,
            deferring_partitions_max: DEFERRING_PARTITIONS_MAX,
            tail_log_partitions_min: TAIL_LOG_PARTITIONS_MIN,
            placed_bytes_min: PLACED_BYTES_MIN,
            jump_lease: JUMP_LEASE,
            is_tail_log_damaged: false,
            commit_run_id: None,
            runs_of_kept_commits: BTreeMap::new(),
        }
    }
}

/// Counters of the scrub and of segment repair since the node started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScrubTotals {
    /// Bytes that the scrub has read.
    pub bytes: u64,
    /// Complete scrub passes over all partitions.
    pub passes: u64,
    /// Damaged ranges and files that were found, by the scrub or otherwise.
    pub found: u64,
    /// Damaged ranges and files that were repaired.
    pub repaired: u64,
}

/// A set of groups that an operator command applies to. As `force_lead`, it makes this node lead
/// those groups with the data that it has if they elect no primary; see
/// [`biplane_vsr::Replica::force_lead`]. On a node without peers, it instead lets those groups
/// start although their directories are missing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupSelection {
    /// No group.
    #[default]
    None,
    /// Every group.
    All,
    /// The listed groups.
    Groups(BTreeSet<GroupId>),
}

impl GroupSelection {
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
    /// The file that is damaged or missing, or whose end may be lost.
    pub file: Option<String>,
}

/// How messages were lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LossCause {
    /// This replica was elected although no quorum still had its log, or was forced to lead.
    QuorumRestarted,
    /// The group has continued without messages that this replica has stored.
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
    /// Returns the report for a damaged or missing file that all partitions share.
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
            LossCause::QuorumRestarted => write!(
                f,
                "a quorum was down at once; acknowledged messages from offset {next} on may be lost"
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
