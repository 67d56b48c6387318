//! A full disk: which operations still fit, and what a write that does not fit leaves behind.

use biplane_journal::{Chunk, DiskErrorKind, DiskOp};

use super::content::FileContent;
use super::{VirtualDisk, gather};

impl VirtualDisk {
    /// Whether an operation fits. On a full disk it takes its space from the reserve.
    pub(super) fn take_space(&mut self, op: &DiskOp) -> bool {
        if !self.full {
            return true;
        }
        let bytes = self.growth(op);
        !self.reserve.refuses(op, bytes) && self.reserve.take(bytes)
    }

    fn growth(&self, op: &DiskOp) -> u64 {
        if let Some(bytes) = self.growth_with_compression(op) {
            return bytes;
        }
        match op {
            DiskOp::Write {
                path, offset, data, ..
            } => {
                let size = self.tree.file(path).map_or(0, FileContent::size);
                (offset + Chunk::total(data)).saturating_sub(size)
            }
            DiskOp::Replace { data, .. } => Chunk::total(data).max(1),
            DiskOp::CreateDirs { path } => {
                u64::from(self.tree.list(path).is_ok_and(|entries| entries.is_empty()))
            }
            // A new name may need a block of its directory.
            DiskOp::Rename { to, .. } => {
                u64::from(matches!(self.tree.file(to), Err(DiskErrorKind::NotFound)))
            }
            _ => 0,
        }
    }

    /// A write ends where the free space ends, which may be before its first byte.
    pub(super) fn run_out_of_space(&mut self, op: &DiskOp) -> DiskErrorKind {
        self.counts.refused += 1;
        // A torn write into a compressed segment counts as absent.
        let is_refused =
            self.reserve.refuses(op, self.growth(op)) || self.may_be_compressed(op.path());
        if let DiskOp::Write {
            path, offset, data, ..
        } = op
            && let Ok(file) = self.tree.file_mut(path)
            && !self.is_exhausted
            && !is_refused
            && self.prng.chance(500_000)
        {
            self.is_exhausted = true;
            let mut bytes = gather(data);
            let room = file.size().saturating_sub(*offset);
            let fits = room
                + self
                    .prng
                    .below(bytes.len() as u64 - room.min(bytes.len() as u64) + 1);
            bytes.truncate(fits as usize);
            if !bytes.is_empty() {
                file.write(*offset, bytes);
            }
        }
        self.reserve.release();
        DiskErrorKind::NoSpace
    }

    /// Makes the disk full, or gives it free space again.
    pub fn fill(&mut self, full: bool) {
        self.is_exhausted &= self.full && full;
        self.full = full;
        if !full {
            self.reserve.renew();
        }
    }

    /// Whether the disk has no free space.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.full
    }
}
