//! Stores the highest view that any partition has reached, so that it survives restarts.
//!
//! A partition that reuses the id of a deleted one starts far above this view, which distinguishes
//! its frames from those of the deleted one. Node reports carry the view too, so a node that has
//! lost the file learns it again.

use biplane_journal::{DiskCompletion, DiskPath, DiskRequest, DiskView, read_file};
use biplane_wire::{View, xxh3};

use crate::agreement::small_file::{FileQueue, SmallFile};

const FILE: &str = "partitions.view";
/// The size of the file: the view (4 bytes) and its XXH3 checksum (8 bytes), both little-endian.
const FILE_BYTES: u64 = 12;
/// The number of views by which the file may lag, so that most elections cost no write. The lag is
/// harmless, because new partitions start 64 views above the floor.
const SLACK: u32 = 8;

#[derive(Debug)]
pub(crate) struct ViewFloor {
    /// The view on disk.
    file: SmallFile<View>,
}

fn path() -> DiskPath {
    DiskPath::new(FILE).expect("letters and a dot")
}

fn decode(bytes: &[u8]) -> Option<View> {
    let (view, checksum) = bytes.split_first_chunk::<4>()?;
    (checksum == xxh3(view).to_le_bytes()).then(|| View(u32::from_le_bytes(*view)))
}

fn encode(view: View) -> Vec<u8> {
    let view = view.0.to_le_bytes();
    [&view[..], &xxh3(&view).to_le_bytes()].concat()
}

impl ViewFloor {
    /// Reads the file. A missing or damaged one counts as view 0.
    pub(crate) fn read(disk: &dyn DiskView) -> Self {
        let bytes = read_file(disk, &path(), FILE_BYTES).ok().flatten();
        let stored = bytes.and_then(|bytes| decode(bytes.as_bytes()));
        Self {
            file: SmallFile::new(path(), FileQueue::ViewFloor, stored.unwrap_or_default()),
        }
    }

    pub(crate) fn stored(&self) -> View {
        *self.file.stored()
    }

    /// Returns the write that is due, if any, now that some partition has reached this view.
    pub(super) fn raise(&mut self, reached: View, now: u64) -> Option<DiskRequest> {
        if biplane_vsr::mutated!(IncarnationByView)
            || reached.0.saturating_sub(self.stored().0) <= SLACK
        {
            return None;
        }
        self.file.store(&reached, |view| Some(encode(*view)), now)
    }

    pub(super) fn on_completion(&mut self, done: &DiskCompletion, now: u64) {
        self.file.on_completion(done, now);
    }
}
