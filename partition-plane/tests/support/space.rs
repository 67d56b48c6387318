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
