//! The configuration of the metadata plane (limits, timers, the root user and boot options), and
//! the errors that keep the plane from opening. The plane reads no configuration itself, so the
//! host passes these values at boot.
//!
//! A name in parentheses, such as `metadata.journal_slots`, is the server's configuration key.

use biplane_journal::{OpenError as JournalError, PairingError, ReadFileError};
use biplane_journal::{PathError, SnapshotFileError, SuperblockError};
use biplane_vsr::OpenError as ReplicaError;
use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};
use biplane_vsr::sessions::{SLOTS_MAX, SLOTS_MIN};
use biplane_wire::{ClusterId, FRAME_SIZE_MAX_DEFAULT, ReplicaId};
use thiserror::Error;

use crate::options::Durability;
use crate::snapshot::SnapshotError;

/// The lower bound of the *checkpoint margin*: the number of free slots in the prepare log at which
/// a checkpoint starts. A deeper pipeline raises the bound to the pipeline's depth.
const CHECKPOINT_MARGIN_MIN: u64 = 64;

/// The user that every replica creates for itself if it has no snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RootUser {
    /// The name, which must be the same on all replicas.
    pub username: String,
    /// The password's hash in the PHC string format (`$argon2id$...`). Each replica has its own
    /// salt, so the hashes differ.
    pub password_hash: String,
}

/// Size limits. Those that affect the replicated state must be equal on all replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The capacity of the prepare log in ops (`metadata.journal_slots`). It must be at least four
    /// times the larger of 64 and the pipeline depth.
    pub journal_slots: u64,
    /// The pipeline depth: the most prepares in flight, 1 to 127 (`metadata.prepare_queue_depth`).
    pub prepare_queue_depth: u16,
    /// The most sessions in the client table (`metadata.clients_table_max`), 2 to 65536. It must be
    /// equal on all replicas.
    pub clients_table_max: u32,
    /// The size of the largest frame in bytes.
    pub frame_bytes_max: u32,
    /// The most prepares in one answer to a peer's repair request (`cluster.repair_chunk_max`).
    pub repair_chunk_max: u32,
    /// How many times a replica probes for the current view without an answer before it starts an
    /// election.
    pub view_probe_attempts_max: u8,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            journal_slots: biplane_journal::JOURNAL_SLOTS_DEFAULT,
            prepare_queue_depth: 32,
            clients_table_max: 8_192,
            frame_bytes_max: FRAME_SIZE_MAX_DEFAULT,
            repair_chunk_max: biplane_repair::CHUNK_MAX_DEFAULT,
            view_probe_attempts_max: 5,
        }
    }
}

impl Limits {
    /// Returns small limits, so that tests reach every one.
    pub const fn tiny() -> Self {
        Self {
            journal_slots: 4 * CHECKPOINT_MARGIN_MIN,
            prepare_queue_depth: 4,
            clients_table_max: 8,
            frame_bytes_max: 1 << 20,
            repair_chunk_max: 8,
            view_probe_attempts_max: 3,
        }
    }

    fn checkpoint_margin_min(&self) -> u64 {
        CHECKPOINT_MARGIN_MIN.max(self.prepare_queue_depth.into())
    }

    /// The number of free slots in the prepare log at which a checkpoint starts. It is a quarter of
    /// the log, because writes are refused while the log is full, and a slow disk needs that much
    /// time for the snapshot.
    pub(crate) fn checkpoint_margin(&self) -> u64 {
        self.checkpoint_margin_min().max(self.journal_slots / 4)
    }

    pub(super) fn validate(&self) -> Result<(), OpenError> {
        if self.journal_slots < 4 * self.checkpoint_margin_min() {
            return Err(OpenError::Limit(
                "journal_slots is below four times its margin",
            ));
        }
        let clients = usize::try_from(self.clients_table_max).unwrap_or(usize::MAX);
        if !(SLOTS_MIN..=SLOTS_MAX).contains(&clients) {
            return Err(OpenError::Limit("clients_table_max is not in 2..=65536"));
        }
        if !(1..=biplane_repair::CHUNK_MAX_LIMIT).contains(&self.repair_chunk_max) {
            return Err(OpenError::Limit("repair_chunk_max is not in 1..=1024"));
        }
        Ok(())
    }
}

/// Intervals in ticks of 10 ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timers {
    /// The timers of the consensus core.
    pub replica: biplane_vsr::Timers,
    /// The time without progress after which a repair or transfer request is sent again.
    pub repair_retry_ticks: u32,
    /// How long a hole in the log must last before a repair starts.
    pub repair_gap_debounce_ticks: u32,
    /// The timeout of a login or logout that a backup has forwarded to the primary.
    pub forward_ticks: u32,
    /// The interval between two scans for expired access tokens; 0 disables them.
    pub token_cleaner_ticks: u32,
    /// How long the superblock may be unwritable before the plane stops; 0 means no limit.
    pub superblock_stuck_ticks: u32,
}

impl Default for Timers {
    fn default() -> Self {
        Self {
            replica: biplane_vsr::Timers::default(),
            repair_retry_ticks: ticks_from_secs(1) as u32,
            repair_gap_debounce_ticks: ticks_from_secs(1) as u32,
            forward_ticks: ticks_from_secs(5) as u32,
            token_cleaner_ticks: ticks_from_secs(60) as u32,
            superblock_stuck_ticks: ticks_from_secs(120) as u32,
        }
    }
}

impl Timers {
    /// Returns short timers for tests, in the proportions of the defaults.
    pub const fn tiny() -> Self {
        Self {
            replica: biplane_vsr::Timers::tiny(),
            repair_retry_ticks: ticks_from_millis(100) as u32,
            repair_gap_debounce_ticks: ticks_from_millis(100) as u32,
            forward_ticks: ticks_from_millis(500) as u32,
            token_cleaner_ticks: ticks_from_millis(600) as u32,
            superblock_stuck_ticks: ticks_from_secs(10) as u32,
        }
    }
}

/// The configuration with which the plane is opened.
#[derive(Clone, Debug)]
pub struct Config {
    /// The cluster's id, which every frame carries.
    pub cluster: ClusterId,
    /// This replica.
    pub replica: ReplicaId,
    /// The number of replicas in the cluster, 1 to 32.
    pub replica_count: u8,
    /// The initial root user. It is not used if there is a snapshot.
    pub root: RootUser,
    /// The size limits.
    pub limits: Limits,
    /// The timeouts and intervals.
    pub timers: Timers,
    /// The id of this boot, which must be random. The lowest bit is forced to 1.
    pub incarnation: u128,
    /// The seed of all jitter and nonces. It must be new at every boot.
    pub seed: u64,
}

/// How a node starts: the rule for a first boot, what the host knows about lost data, and the
/// durability of new topics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BootOptions {
    /// Whether empty nodes form a new cluster only when all nodes are up. Otherwise a majority does
    /// so after two view change timeouts. That is less safe: a node that lost its disk and a node
    /// that never started also look like such a majority.
    pub first_boot_waits_for_all: bool,
    /// Whether to become primary with the local log if the group finds no primary (a forced lead).
    /// Acknowledged ops may be lost.
    pub force_lead: bool,
    /// Whether other files show that this node has run before. Missing metadata then means data
    /// loss, and not a first boot.
    pub has_run: bool,
    /// Whether a topic that this replica creates as primary is `replicated` unless it asks for
    /// `persisted`. A crash of a majority may then lose acknowledged messages.
    pub replicated_by_default: bool,
    /// Whether a replica with an empty disk starts in view 0 without asking its peers, as a node of
    /// Apache Iggy does. Tests use it to model such a node. If the disk was in fact lost, this can
    /// lose acknowledged ops.
    pub trusts_empty_disk: bool,
}

impl BootOptions {
    /// The durability of a new topic that does not choose one.
    pub fn default_durability(&self) -> Durability {
        if self.replicated_by_default {
            Durability::Replicated
        } else {
            Durability::Persisted
        }
    }
}

/// Why the plane cannot be opened; the node must not start.
#[derive(Debug, Error)]
pub enum OpenError {
    /// A limit is out of bounds.
    #[error("{0}")]
    Limit(&'static str),
    /// The superblock cannot be trusted.
    #[error(transparent)]
    Superblock(#[from] SuperblockError),
    /// The snapshot file cannot be read.
    #[error("the snapshot file cannot be read: {0}")]
    SnapshotRead(#[from] ReadFileError),
    /// The snapshot file is damaged.
    #[error(transparent)]
    SnapshotFile(#[from] SnapshotFileError),
    /// The snapshot does not decode.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The superblock does not match the snapshot, so a durable file was lost.
    #[error(transparent)]
    Pairing(#[from] PairingError),
    /// The prepare log cannot be trusted.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// The consensus core refuses the configuration or the log.
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    /// A file path is invalid.
    #[error(transparent)]
    Path(#[from] PathError),
    /// A committed prepare in the log does not decode.
    #[error("the committed op {op} does not decode: {reason}")]
    Undecodable {
        /// The op of the prepare.
        op: u64,
        /// The decoding error.
        reason: biplane_wire::DecodeError,
    },
}
