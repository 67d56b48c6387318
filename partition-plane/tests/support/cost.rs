//! What a node asks of its disk for the files of segments.

use std::cell::Cell;

use biplane_journal::{Chunk, DirEntry, DiskError, DiskOp, DiskPath, DiskView, MemoryDisk};

#[derive(Debug, Default)]
pub struct Cost {
    /// Bytes of logs and indexes, staged or not, also at a start.
    pub read: Cell<u64>,
    /// Bytes written to staged logs.
    pub pulled: u64,
    pub syncs: u64,
    /// Syncs of a directory that followed a rename.
    pub syncs_of_renames: u64,
    has_renamed: bool,
}

fn is_of_segment(path: &DiskPath) -> bool {
    path.name().contains(".log") || path.name().contains(".index")
}

impl Cost {
    pub fn note(&mut self, op: &DiskOp) {
        match op {
            DiskOp::SyncDir { .. } => {
                self.syncs_of_renames += u64::from(std::mem::take(&mut self.has_renamed))
            }
            _ if !is_of_segment(op.path()) => {}
            DiskOp::Read { len, .. } => *self.read.get_mut() += u64::from(*len),
            DiskOp::Write { path, data, .. } if path.name().ends_with(".log.staging") => {
                self.pulled += Chunk::total(data)
            }
            DiskOp::Sync { .. } => self.syncs += 1,
            DiskOp::Rename { .. } => self.has_renamed = true,
            _ => {}
        }
    }
}

/// A disk as a start sees it.
pub struct Metered<'a>(pub &'a MemoryDisk, pub &'a Cost);

impl DiskView for Metered<'_> {
    fn len(&self, path: &DiskPath) -> Result<Option<u64>, DiskError> {
        self.0.len(path)
    }

    fn read(&self, path: &DiskPath, offset: u64, buf: &mut [u8]) -> Result<usize, DiskError> {
        if is_of_segment(path) {
            self.1.read.set(self.1.read.get() + buf.len() as u64);
        }
        self.0.read(path, offset, buf)
    }

    fn list(&self, path: &DiskPath) -> Result<Vec<DirEntry>, DiskError> {
        self.0.list(path)
    }
}
