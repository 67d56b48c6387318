//! What an unreadable sector does to writes: as under Linux, one that covers only a part of the
//! sector fails. Like the server's executor, the disk then lets the partition plane clear it.

use std::ops::Range;

use biplane_journal::{DiskErrorKind, DiskPath};
use biplane_partition_plane::recovery::unreadable::{self, FailedFile};

use super::{Damage, FileContent, SECTOR};

/// Fails if a write of `bytes`, or a truncation at an empty range, splits an unreadable sector that
/// cannot be cleared.
pub(super) fn admit(
    path: &DiskPath,
    bytes: Range<u64>,
    file: &mut FileContent,
) -> Result<(), DiskErrorKind> {
    if splits_unreadable(file, &bytes) {
        unreadable::clear(path, bytes.clone(), &mut SimulatedFile(file));
        if splits_unreadable(file, &bytes) {
            return Err(DiskErrorKind::Io(Some(5)));
        }
    }
    Ok(())
}

fn splits_unreadable(file: &FileContent, bytes: &Range<u64>) -> bool {
    [bytes.start, bytes.end].into_iter().any(|edge| {
        let mut damage = file.damage_at(edge - edge % SECTOR, SECTOR as usize);
        !edge.is_multiple_of(SECTOR) && damage.any(|it| *it == Damage::Unreadable)
    })
}

struct SimulatedFile<'a>(&'a mut FileContent);

impl FailedFile for SimulatedFile<'_> {
    fn size(&mut self) -> Option<u64> {
        Some(self.0.size())
    }

    fn is_unreadable(&mut self, bytes: Range<u64>) -> bool {
        let mut buffer = vec![0; (bytes.end - bytes.start) as usize];
        self.0.read(bytes.start, &mut buffer).is_none()
    }

    fn disk_works(&mut self) -> bool {
        true
    }

    fn fill(&mut self, bytes: Range<u64>, filler: u8) -> bool {
        if filler != 0 {
            self.0.fill_as_damage(bytes, filler);
            return true;
        }
        let succeeds = !splits_unreadable(self.0, &bytes);
        if succeeds {
            let zeros = vec![0; (bytes.end - bytes.start) as usize];
            self.0.write(bytes.start, zeros);
        }
        succeeds
    }

    fn truncate(&mut self, len: u64) -> bool {
        self.0.set_len(len);
        true
    }
}
