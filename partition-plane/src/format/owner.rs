//! The file `owner`, which names the partition that a folder belongs to. Partition ids are reused,
//! so the folder's path alone does not identify the partition. The file has four fields of 8 bytes:
//!
//! ```text
//!   created revision 8 | created at 8 | id of the history, or 0, 8 | XXH3 8
//! ```
//!
//! The plane syncs this file before a new folder receives messages, because after a crash only this
//! file can prove that the folder's partition was deleted. The write is allowed to fail, so that a
//! full disk does not keep a node from starting. A missing or damaged file is rewritten after the
//! partition next opens.

use biplane_journal::{Chunk, DiskOp};
use biplane_wire::xxh3;

use super::paths::{self, Paths};
use crate::config::history::{History, Kinship};

pub(crate) const FILE_NAME: &str = "owner";
pub(crate) const FILE_BYTES: u64 = 32;

/// The content of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OwnerRecord {
    /// The topology revision that created the partition.
    pub(crate) revision: u64,
    /// The creation time. It distinguishes partitions that were created at the same revision by two
    /// copies of one cluster that have continued separately.
    pub(crate) created_at: u64,
    pub(crate) history_id: Option<u64>,
}

impl OwnerRecord {
    /// Compares the owner's cluster history with the one that has this id.
    pub(crate) fn compare_history(self, history_id: Option<u64>) -> Kinship {
        History::with_id(self.history_id).compare(History::with_id(history_id))
    }

    pub(crate) fn is_same_partition(self, other: Self) -> bool {
        (self.revision, self.created_at) == (other.revision, other.created_at)
            && self.compare_history(other.history_id) != Kinship::Other
    }

    /// Returns a synced write of the file.
    pub(crate) fn write(self, paths: &Paths) -> DiskOp {
        paths::write(paths.file(FILE_NAME), 0, self.encode(), true)
    }

    /// Returns an unsynced write. The plane uses it when it updates all folders of a node in turn,
    /// because the partitions' flushes must not wait for thousands of syncs.
    pub(crate) fn write_unsynced(self, paths: &Paths) -> DiskOp {
        paths::write(paths.file(FILE_NAME), 0, self.encode(), false)
    }

    fn encode(self) -> Vec<Chunk> {
        let words = [self.revision, self.created_at, self.history_id.unwrap_or(0)];
        let mut bytes = words.map(u64::to_le_bytes).concat();
        bytes.extend(xxh3(&bytes).to_le_bytes());
        vec![Chunk::from(bytes)]
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let word = |index: usize| Some(u64::from_le_bytes(*bytes.get(index * 8..)?.first_chunk()?));
        let owner = Self {
            revision: word(0)?,
            created_at: word(1)?,
            history_id: word(2).filter(|id| *id != 0),
        };
        (word(3)? == xxh3(&bytes[..24])).then_some(owner)
    }
}

/// Whether `op` writes an `owner` file.
pub(crate) fn is_write(op: &DiskOp) -> bool {
    matches!(op, DiskOp::Write { path, .. } if path.name() == FILE_NAME)
}
