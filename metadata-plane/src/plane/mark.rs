//! The files that say that this node may have forgotten, and which partitions that concerns.
//!
//! `metadata/recovering` is empty, and is there from before the first write of a replica that may
//! have forgotten until that is refilled. `metadata/refilled` then keeps the topology revision
//! through which the node may have known partitions in its earlier life: 8 bytes, little endian,
//! and their XXH3.

use std::collections::VecDeque;

use biplane_journal::{Chunk, DiskOp, DiskPath, DiskView, read_file};
use biplane_wire::xxh3;

use super::config::OpenError;
use super::storage::folder;

/// Path of the mark below the data folder. Creating it, empty, while the node is stopped makes the
/// node recover from its peers as if it had lost its disk.
pub const RECOVERY_MARK: &str = "metadata/recovering";
const REFILLED: &str = "metadata/refilled";
const FILE_BYTES_MAX: u64 = 4096;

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
    refilled_revision: u64,
    has_folder: bool,
    steps: VecDeque<DiskOp>,
    is_submitted: bool,
}

impl Mark {
    /// Reads both files. With `has_forgotten` the mark is set even if it is not there.
    pub(super) fn read(disk: &dyn DiskView, has_forgotten: bool) -> Result<Self, OpenError> {
        let is_marked = read_file(disk, &path(RECOVERY_MARK), FILE_BYTES_MAX)?.is_some();
        let refilled = read_file(disk, &path(REFILLED), FILE_BYTES_MAX)?;
        let revision = refilled.map(|bytes| decode(bytes.as_bytes()));
        // A revision that cannot be read is found again by another recovery.
        let is_set = is_marked || has_forgotten || revision == Some(None);
        let mut steps = VecDeque::from([DiskOp::CreateDirs { path: folder()? }]);
        steps.extend(is_set.then(|| DiskOp::Replace {
            path: path(RECOVERY_MARK),
            data: Vec::new(),
        }));
        Ok(Self {
            state: match is_set {
                true => MarkState::Setting,
                false => MarkState::Clear,
            },
            refilled_revision: revision.flatten().unwrap_or(0),
            has_folder: false,
            steps,
            is_submitted: false,
        })
    }

    /// A replica without peers has nobody to recover from.
    pub(super) fn dismiss(&mut self) {
        self.steps.truncate(1);
        self.state = MarkState::Clear;
    }

    pub(super) fn state(&self) -> MarkState {
        self.state
    }

    pub(super) fn refilled_revision(&self) -> u64 {
        self.refilled_revision
    }

    /// Whether the folder is there, with the mark if one is due.
    pub(super) fn is_prepared(&self) -> bool {
        self.has_folder
    }

    /// Records `revision` and removes the mark, in that order.
    pub(super) fn clear(&mut self, revision: u64) {
        self.state = MarkState::Clearing;
        self.refilled_revision = self.refilled_revision.max(revision);
        let value = self.refilled_revision.to_le_bytes();
        let data = vec![Chunk::from([value, xxh3(&value).to_le_bytes()].concat())];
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
                path: path(RECOVERY_MARK),
            },
            DiskOp::SyncDir {
                path: path(RECOVERY_MARK).parent().expect("it lies in a folder"),
            },
        ]);
    }

    /// The step to submit now, if one is due.
    pub(super) fn next_step(&mut self) -> Option<DiskOp> {
        let step = self.steps.front().filter(|_| !self.is_submitted)?.clone();
        self.is_submitted = true;
        Some(step)
    }

    /// The submitted step is over. One that failed is due again.
    pub(super) fn complete(&mut self, is_done: bool) {
        self.is_submitted = false;
        if is_done && self.steps.pop_front().is_some() && self.steps.is_empty() {
            self.has_folder = true;
            self.state = match self.state {
                MarkState::Setting | MarkState::Set => MarkState::Set,
                MarkState::Clearing | MarkState::Clear => MarkState::Clear,
            };
        }
    }
}

fn decode(bytes: &[u8]) -> Option<u64> {
    let (value, checksum) = bytes.split_first_chunk::<8>()?;
    (checksum == xxh3(value).to_le_bytes()).then(|| u64::from_le_bytes(*value))
}

fn path(text: &str) -> DiskPath {
    DiskPath::new(text).expect("letters and a slash make a path")
}
