//! Makes a disk refuse requests for lack of space.

use std::collections::BTreeMap;

use biplane_journal::{Chunk, DiskErrorKind, DiskOp, DiskPath, DiskView as _, Fault, MemoryDisk};

/// Limits the total size of a node's segment files. All other files always have space.
#[derive(Debug, Default)]
pub struct SegmentSpace {
    /// The bytes that segments may still take, or `None` without a limit.
    pub free: Option<u64>,
    /// Whether another program takes the space of removed segments.
    pub has_neighbour: bool,
    /// The length of each file that has changed under the limit, including requests in flight.
    lengths: BTreeMap<DiskPath, u64>,
}

impl SegmentSpace {
    /// Accounts for a request, and returns whether it fits.
    pub fn take(&mut self, op: &DiskOp, disk: &MemoryDisk) -> bool {
        let is_segment = op.path().name().ends_with(".log");
        let Some(free) = self.free.as_mut().filter(|_| is_segment) else {
            return true;
        };
        let on_disk = || disk.len(op.path()).ok().flatten().unwrap_or(0);
        let len = self
            .lengths
            .entry(op.path().clone())
            .or_insert_with(on_disk);
        match op {
            DiskOp::Write { offset, data, .. } => {
                let growth = (offset + Chunk::total(data)).saturating_sub(*len);
                if growth > *free {
                    return false;
                }
                *free -= growth;
                *len += growth;
            }
            DiskOp::Remove { .. } => *free += std::mem::take(len) * u64::from(!self.has_neighbour),
            _ => {}
        }
        true
    }
}

/// Makes the disk fail `op` when it is submitted.
pub fn refuse(op: &DiskOp, disk: &mut MemoryDisk) {
    disk.fail(Fault {
        verb: op.verb(),
        path: Some(op.path().clone()),
        kind: DiskErrorKind::NoSpace,
        after: 0,
    });
}

/// Accounts for the segment files, staged or not, of a host that compresses them on request.
#[derive(Debug)]
pub struct CompressingDisk {
    capacity: u64,
    /// The plain length of each file, and whether it is compressed.
    files: BTreeMap<DiskPath, (u64, bool)>,
    /// The number of requests that did not fit.
    pub refusals: u64,
}

impl CompressingDisk {
    /// A compressed file is this many times smaller.
    pub const RATIO: u64 = 4;

    pub fn new(capacity: u64) -> Self {
        Self {
            capacity,
            files: BTreeMap::new(),
            refusals: 0,
        }
    }

    pub fn add(&mut self, path: DiskPath, len: u64, is_compressed: bool) {
        self.files.insert(path, (len, is_compressed));
    }

    /// Accounts for a request, and returns whether it fits.
    pub fn take(&mut self, op: &DiskOp) -> bool {
        if !op.path().name().contains(".log") {
            return true;
        }
        let stored = |(len, is_compressed)| len / if is_compressed { Self::RATIO } else { 1 };
        let before = self.files.get(op.path()).copied().unwrap_or_default();
        let after = match op {
            DiskOp::Write { offset, data, .. } => {
                (before.0.max(offset + Chunk::total(data)), false)
            }
            DiskOp::Truncate { len, .. } => (*len, before.1 && *len == before.0),
            DiskOp::Read { len: 0, .. } => (before.0, true),
            DiskOp::Remove { path } => {
                self.files.remove(path);
                return true;
            }
            DiskOp::Rename { from, to } => {
                self.files.remove(from);
                let replaced = self.files.insert(to.clone(), before);
                assert!(replaced.is_none(), "{to} is replaced, which expands it");
                return true;
            }
            _ => return true,
        };
        // While a file changes its form, both forms exist.
        let freed = if before.1 == after.1 {
            stored(before)
        } else {
            0
        };
        let used: u64 = self.files.values().copied().map(stored).sum();
        let fits = used - freed + stored(after) <= self.capacity;
        if fits {
            self.files.insert(op.path().clone(), after);
        }
        self.refusals += u64::from(!fits);
        fits
    }
}
