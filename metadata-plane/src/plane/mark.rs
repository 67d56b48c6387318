//! The files that say that this node may have forgotten, and which partitions that concerns.
//!
//! `metadata/recovering` is there from before the first write of a replica that may have forgotten
//! until that is refilled. It is empty, or says `state` where only the snapshot was lost; older
//! builds take both for a lost disk. `metadata/refilled` then keeps the topology revision
//! through which the node may have known partitions in its earlier life: 8 bytes, little endian,
//! and their XXH3.
//!
//! During a first boot by majority the mark names the peers that were seen blank, a bit for each,
//! in that same format.

use biplane_journal::retry::{Pause, Steps};
use biplane_journal::{
    Chunk, DiskError, DiskErrorKind, DiskOp, DiskPath, DiskRequest, DiskView, QueueId,
    ReadFileError, read_file,
};
use biplane_vsr::ReplicaSet;
use biplane_wire::{ReplicaId, xxh3};

use super::config::OpenError;
use super::disk::{MEDIUM_ERROR, folder};

/// Path of the mark below the data folder. Creating it, empty, while the node is stopped makes the
/// node recover from its peers as if it had lost its disk.
pub const RECOVERY_MARK: &str = "metadata/recovering";
/// Path of the mark of a folder that was built from a backup, in view 0. The node recovers from its
/// peers unless all of them answer that the cluster has not run since.
pub const RESTORED_MARK: &str = "metadata/restored";
const REFILLED: &str = "metadata/refilled";
const FILE_BYTES_MAX: u64 = 4096;
const STATE_LOST: &[u8] = b"state";

/// What a replica has to get back from its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Loss {
    Nothing,
    /// The state below its log. It still knows what it promised, so it votes.
    State,
    /// What the cluster has done since a backup was restored, if it has run at all.
    SinceRestore,
    /// Anything: it is amnesic.
    Promises,
}

/// Where the mark stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MarkState {
    /// There is none.
    Clear,
    /// It is on its way to the disk. Nothing else may be written.
    Setting,
    /// It is durable.
    Set,
    /// It is being removed.
    Clearing,
}

/// The plane's folder and the two files, with the disk work that is left on them.
#[derive(Debug)]
pub(super) struct Mark {
    state: MarkState,
    loss: Loss,
    refilled_revision: u64,
    cofounders: ReplicaSet,
    has_folder: bool,
    steps: Steps,
}

impl Mark {
    /// Reads both files, and sets the mark if they or `found` say that something was lost. The
    /// `renames` of damaged files wait for that.
    pub(super) fn read(
        disk: &dyn DiskView,
        found: Loss,
        renames: Vec<DiskOp>,
    ) -> Result<Self, OpenError> {
        let revision = read(disk, REFILLED)?.map(|bytes| decode(&bytes));
        let text = read(disk, RECOVERY_MARK)?;
        // After a further loss the node may have promised something since.
        let kept = text.as_deref().filter(|_| found == Loss::Nothing);
        let cofounders = peers_of(kept.and_then(decode).unwrap_or(0));
        let marked = match text {
            // A revision that cannot be read is found again by another recovery.
            _ if revision == Some(None) => Loss::Promises,
            None => Loss::Nothing,
            Some(text) if text == STATE_LOST => Loss::State,
            Some(_) => Loss::Promises,
        };
        let loss = match (found.max(marked), read(disk, RESTORED_MARK)?) {
            (loss, None) => loss,
            (Loss::Nothing, Some(_)) => Loss::SinceRestore,
            (_, Some(_)) => Loss::Promises,
        };
        let mut steps = Steps::from(vec![DiskOp::CreateDirs { path: folder()? }]);
        steps.extend(
            (loss != Loss::Nothing).then(|| match cofounders.is_empty() {
                true => set(loss),
                false => set_with(cofounders),
            }),
        );
        if !renames.is_empty() {
            // Replacing the mark syncs the folder, and unlike a bare sync it can be repeated.
            steps.extend(renames.into_iter().chain([set(loss)]));
        }
        Ok(Self {
            state: match loss {
                Loss::Nothing => MarkState::Clear,
                Loss::State | Loss::SinceRestore | Loss::Promises => MarkState::Setting,
            },
            loss,
            refilled_revision: revision.flatten().unwrap_or(0),
            cofounders,
            has_folder: false,
            steps,
        })
    }

    /// For a replica that has nobody to recover from. `first` comes before all other writes.
    pub(super) fn without_peers(
        disk: &dyn DiskView,
        first: Vec<DiskOp>,
    ) -> Result<Self, OpenError> {
        let mut mark = Self::read(disk, Loss::Nothing, Vec::new())?;
        (mark.state, mark.loss) = (MarkState::Clear, Loss::Nothing);
        mark.steps = Steps::from(vec![DiskOp::CreateDirs { path: folder()? }]);
        mark.steps.extend(first);
        Ok(mark)
    }

    pub(super) fn state(&self) -> MarkState {
        self.state
    }

    /// What was lost when the plane was opened.
    pub(super) fn loss(&self) -> Loss {
        self.loss
    }

    pub(super) fn refilled_revision(&self) -> u64 {
        self.refilled_revision
    }

    /// See [`biplane_vsr::Replica::cofounders`].
    pub(super) fn cofounders(&self) -> ReplicaSet {
        self.cofounders
    }

    pub(super) fn note_cofounders(&mut self, peers: ReplicaSet) {
        if self.state == MarkState::Set && !peers.minus(self.cofounders).is_empty() {
            self.cofounders = self.cofounders.union(peers);
            self.steps.extend([set_with(self.cofounders)]);
        }
    }

    /// Whether the folder is there, with the mark if one is due.
    pub(super) fn is_prepared(&self) -> bool {
        self.has_folder
    }

    /// Records `revision` and removes the mark, in that order.
    pub(super) fn clear(&mut self, revision: u64) {
        self.state = MarkState::Clearing;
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

    /// The step to submit now, if one is due.
    pub(super) fn next_step(&mut self, queue: QueueId, token: u64) -> Option<DiskRequest> {
        self.steps.submit(queue, 0, || token)
    }

    /// The submitted step is over. One that failed is due again without a pause, so time stays 0.
    pub(super) fn complete(&mut self, error: Option<&DiskError>) {
        let Some(step) = self.steps.current() else {
            return;
        };
        let may_be_missing = matches!(step, DiskOp::Rename { .. });
        let is_sync = matches!(step, DiskOp::SyncDir { .. });
        if error.is_some_and(|error| !may_be_missing || error.kind != DiskErrorKind::NotFound) {
            self.steps.fail(0, Pause::Fixed(0));
            if is_sync {
                // A second sync alone may report success for what the first one dropped.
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
                MarkState::Setting | MarkState::Set => MarkState::Set,
                MarkState::Clearing | MarkState::Clear => MarkState::Clear,
            };
        }
    }
}

fn path_of(loss: Loss) -> DiskPath {
    match loss {
        Loss::SinceRestore => path(RESTORED_MARK),
        _ => path(RECOVERY_MARK),
    }
}

/// The step that sets the mark.
fn set(loss: Loss) -> DiskOp {
    let text = (loss == Loss::State).then(|| Chunk::from(STATE_LOST.to_vec()));
    DiskOp::Replace {
        path: path_of(loss),
        data: text.into_iter().collect(),
    }
}

fn set_with(cofounders: ReplicaSet) -> DiskOp {
    DiskOp::Replace {
        path: path(RECOVERY_MARK),
        data: encode(cofounders.iter().map(|peer| 1 << peer.0).sum()),
    }
}

fn peers_of(bits: u64) -> ReplicaSet {
    let ids = (0..u32::BITS as u8).filter(|id| bits >> id & 1 == 1);
    ids.map(ReplicaId).collect()
}

/// The content of a file; empty where the medium does not give it back.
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
