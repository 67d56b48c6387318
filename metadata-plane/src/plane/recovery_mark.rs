//! Reads, writes and removes the recovery mark: a file which records that this node may have lost
//! data. The mark makes a restart during the recovery begin the recovery again.
//!
//! `metadata/recovering` exists from before the first write of the node's metadata replica until
//! the replica is refilled. It contains `state` if only the snapshot was lost, and is normally
//! empty otherwise. After the refill, `metadata/refilled` has the topology revision up to which the
//! node may have run partitions before the loss: 8 bytes, little-endian, and their XXH3.
//!
//! In a *first boot by majority*, a majority of empty nodes forms a new cluster without the absent
//! ones. The mark then lists the peers that this node saw empty, with a bit for each, in the format
//! of `metadata/refilled`. A second mark, `metadata/restored`, shows that the folder was restored
//! from a copy made by `biplane backup`.

use biplane_journal::retry::{Pause, Steps};
use biplane_journal::{
    Chunk, DiskError, DiskErrorKind, DiskOp, DiskPath, DiskRequest, DiskView, QueueId,
    ReadFileError, read_file,
};
use biplane_vsr::ReplicaSet;
use biplane_wire::{ReplicaId, xxh3};

use super::config::OpenError;
use super::paths::{MEDIUM_ERROR, folder};

/// The path of the recovery mark, relative to the data folder. Creating it as an empty file while
/// the node is stopped makes the node recover from its peers, as if it had lost its disk.
pub const RECOVERY_MARK: &str = "metadata/recovering";
/// The path of the file that marks a folder as restored from a `biplane backup` copy, in view 0.
/// The node recovers from its peers, unless all of them answer that the cluster has not run since
/// the restore.
pub const RESTORED_MARK: &str = "metadata/restored";
const REFILLED: &str = "metadata/refilled";
const FILE_BYTES_MAX: u64 = 4096;
const STATE_LOST: &[u8] = b"state";

/// What a replica has lost, and must fetch from its peers. The variants ascend by severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MetadataLoss {
    Nothing,
    /// The replica has lost its snapshot. It still knows its view and the ops that it acknowledged,
    /// so it votes.
    State,
    /// The replica lacks what the cluster has done since the restore from a `biplane backup` copy,
    /// if the cluster has run at all.
    SinceRestore,
    /// The replica may have lost its view or ops that it acknowledged, so it is amnesic.
    AcknowledgedOps,
}

/// The state of the recovery mark on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryMarkState {
    /// There is no mark.
    Clear,
    /// The mark is being written. Nothing else may be written yet.
    Setting,
    /// The mark is durable.
    Set,
    /// The mark is being removed.
    Clearing,
}

/// The state of the mark files, and the pending disk ops that create the plane's folder and update
/// them.
#[derive(Debug)]
pub(super) struct RecoveryMark {
    state: RecoveryMarkState,
    loss: MetadataLoss,
    /// The topology revision in `metadata/refilled`, or 0 if there is none.
    refilled_revision: u64,
    /// The peers that this node saw empty during a first boot by majority.
    first_boot_peers: ReplicaSet,
    has_folder: bool,
    /// The pending disk ops, which run one at a time and are retried until they succeed.
    steps: Steps,
}

impl RecoveryMark {
    /// Reads the mark files, and schedules the mark's write if they show a loss, or if loading the
    /// other files has `found` one. `DiskView` offers blocking reads during startup. The `renames`
    /// that quarantine damaged files run only after the mark is durable.
    pub(super) fn read(
        disk: &dyn DiskView,
        found: MetadataLoss,
        renames: Vec<DiskOp>,
    ) -> Result<Self, OpenError> {
        let revision = read(disk, REFILLED)?.map(|bytes| decode(&bytes));
        let text = read(disk, RECOVERY_MARK)?;
        // After a new loss, forget the peers of the first boot: the node may have acknowledged ops
        // since it recorded them.
        let kept = text.as_deref().filter(|_| found == MetadataLoss::Nothing);
        let first_boot_peers = peers_of(kept.and_then(decode).unwrap_or(0));
        let marked = match text {
            // An unreadable revision can only be determined again by another recovery.
            _ if revision == Some(None) => MetadataLoss::AcknowledgedOps,
            None => MetadataLoss::Nothing,
            Some(text) if text == STATE_LOST => MetadataLoss::State,
            Some(_) => MetadataLoss::AcknowledgedOps,
        };
        let loss = match (found.max(marked), read(disk, RESTORED_MARK)?) {
            (loss, None) => loss,
            (MetadataLoss::Nothing, Some(_)) => MetadataLoss::SinceRestore,
            (_, Some(_)) => MetadataLoss::AcknowledgedOps,
        };
        let mut steps = Steps::from(vec![DiskOp::CreateDirs { path: folder()? }]);
        steps.extend((loss != MetadataLoss::Nothing).then(|| {
            if first_boot_peers.is_empty() {
                set(loss)
            } else {
                set_with(first_boot_peers)
            }
        }));
        if !renames.is_empty() {
            // The renames need a sync of the folder. Replacing the mark does that, and unlike a
            // bare sync it is safe to retry.
            steps.extend(renames.into_iter().chain([set(loss)]));
        }
        Ok(Self {
            state: match loss {
                MetadataLoss::Nothing => RecoveryMarkState::Clear,
                MetadataLoss::State
                | MetadataLoss::SinceRestore
                | MetadataLoss::AcknowledgedOps => RecoveryMarkState::Setting,
            },
            loss,
            refilled_revision: revision.flatten().unwrap_or(0),
            first_boot_peers,
            has_folder: false,
            steps,
        })
    }

    /// Returns the mark of a replica without peers, which is always clear. The ops in `first` run
    /// before all other writes.
    pub(super) fn without_peers(
        disk: &dyn DiskView,
        first: Vec<DiskOp>,
    ) -> Result<Self, OpenError> {
        let mut mark = Self::read(disk, MetadataLoss::Nothing, Vec::new())?;
        (mark.state, mark.loss) = (RecoveryMarkState::Clear, MetadataLoss::Nothing);
        mark.steps = Steps::from(vec![DiskOp::CreateDirs { path: folder()? }]);
        mark.steps.extend(first);
        Ok(mark)
    }

    pub(super) fn state(&self) -> RecoveryMarkState {
        self.state
    }

    /// What was lost when the plane was opened.
    pub(super) fn loss(&self) -> MetadataLoss {
        self.loss
    }

    pub(super) fn refilled_revision(&self) -> u64 {
        self.refilled_revision
    }

    /// Returns the peers that this node saw empty during a first boot by majority.
    pub(super) fn first_boot_peers(&self) -> ReplicaSet {
        self.first_boot_peers
    }

    /// Adds peers of a first boot to the mark, if it is set.
    pub(super) fn record_first_boot_peers(&mut self, peers: ReplicaSet) {
        if self.state == RecoveryMarkState::Set && !peers.minus(self.first_boot_peers).is_empty() {
            self.first_boot_peers = self.first_boot_peers.union(peers);
            self.steps.extend([set_with(self.first_boot_peers)]);
        }
    }

    /// Whether the folder exists, with the mark if one is needed. Other files may be written then.
    pub(super) fn is_folder_ready(&self) -> bool {
        self.has_folder
    }

    /// Stores `revision` and then removes the mark, so that a crash cannot lose both.
    pub(super) fn clear(&mut self, revision: u64) {
        self.state = RecoveryMarkState::Clearing;
        self.refilled_revision = self.refilled_revision.max(revision);
        let data = encode(self.refilled_revision);
        self.steps.extend([
            match self.refilled_revision {
                0 => DiskOp::Remove {
                    path: path(REFILLED),
                },
                _ => DiskOp::Replace {
                    path: path(REFILLED),
                    data,
                },
            },
            DiskOp::Remove {
                path: path(RESTORED_MARK),
            },
            DiskOp::Remove {
                path: path(RECOVERY_MARK),
            },
            DiskOp::SyncDir {
                path: path(RECOVERY_MARK)
                    .parent()
                    .expect("the mark's path has a parent"),
            },
        ]);
    }

    /// Returns the next disk request, if one is pending and none is in flight. Its completion will
    /// carry `token`.
    pub(super) fn next_step(&mut self, queue: QueueId, token: u64) -> Option<DiskRequest> {
        self.steps.submit(queue, 0, || token)
    }

    /// Handles the completion of the submitted step. A failed step can be retried without a pause,
    /// so the time passed to `Steps` is always 0.
    pub(super) fn complete(&mut self, error: Option<&DiskError>) {
        let Some(step) = self.steps.current() else {
            return;
        };
        let may_be_missing = matches!(step, DiskOp::Rename { .. });
        let is_sync = matches!(step, DiskOp::SyncDir { .. });
        if error.is_some_and(|error| !may_be_missing || error.kind != DiskErrorKind::NotFound) {
            self.steps.fail(0, Pause::Fixed(0));
            if is_sync {
                // A retried sync may report success for changes that the failed one dropped. So
                // write and remove the mark again first. `precede` puts a step at the front.
                let path = path_of(self.loss);
                self.steps.precede(DiskOp::Remove { path });
                self.steps.precede(set(self.loss));
            }
            return;
        }
        self.steps.succeed();
        if self.steps.is_done() {
            self.has_folder = true;
            self.state = match self.state {
                RecoveryMarkState::Setting | RecoveryMarkState::Set => RecoveryMarkState::Set,
                RecoveryMarkState::Clearing | RecoveryMarkState::Clear => RecoveryMarkState::Clear,
            };
        }
    }
}

fn path_of(loss: MetadataLoss) -> DiskPath {
    match loss {
        MetadataLoss::SinceRestore => path(RESTORED_MARK),
        _ => path(RECOVERY_MARK),
    }
}

/// Returns the disk op that writes the mark.
fn set(loss: MetadataLoss) -> DiskOp {
    let text = (loss == MetadataLoss::State).then(|| Chunk::from(STATE_LOST.to_vec()));
    DiskOp::Replace {
        path: path_of(loss),
        data: text.into_iter().collect(),
    }
}

/// Returns the disk op that writes the mark with the peers of a first boot.
fn set_with(first_boot_peers: ReplicaSet) -> DiskOp {
    DiskOp::Replace {
        path: path(RECOVERY_MARK),
        data: encode(first_boot_peers.iter().map(|peer| 1 << peer.0).sum()),
    }
}

fn peers_of(bits: u64) -> ReplicaSet {
    let ids = (0..u32::BITS as u8).filter(|id| bits >> id & 1 == 1);
    ids.map(ReplicaId).collect()
}

/// Reads a file. Returns `None` if it is missing, and no bytes if the medium cannot read it.
fn read(disk: &dyn DiskView, name: &str) -> Result<Option<Vec<u8>>, ReadFileError> {
    match read_file(disk, &path(name), FILE_BYTES_MAX) {
        Err(ReadFileError::Disk(error)) if error.kind == MEDIUM_ERROR => Ok(Some(Vec::new())),
        read => Ok(read?.map(|bytes| bytes.as_bytes().to_vec())),
    }
}

fn encode(value: u64) -> Vec<Chunk> {
    let value = value.to_le_bytes();
    vec![Chunk::from([value, xxh3(&value).to_le_bytes()].concat())]
}

fn decode(bytes: &[u8]) -> Option<u64> {
    let (value, checksum) = bytes.split_first_chunk::<8>()?;
    (checksum == xxh3(value).to_le_bytes()).then(|| u64::from_le_bytes(*value))
}

fn path(text: &str) -> DiskPath {
    DiskPath::new(text).expect("letters and a slash make a path")
}
