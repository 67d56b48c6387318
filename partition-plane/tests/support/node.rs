//! One node of a [`World`](super::world::World).

use biplane_journal::{Disk, DiskRequest, MemoryDisk};
use biplane_partition_plane::{Conditions, PartitionPlane, RecoveryOptions};

use super::cost::Cost;
use super::space::{CompressingDisk, SegmentSpace, refuse};

/// One process and its disk.
pub struct Node {
    pub plane: Option<PartitionPlane>,
    pub disk: MemoryDisk,
    pub options: RecoveryOptions,
    /// Partitions up to this revision may have run on a disk that it lost.
    pub refilled_revision: u64,
    /// The conditions that the node's ticks carry, except for the time.
    pub conditions: Conditions,
    /// How far its clock is ahead.
    pub skew_micros: i64,
    pub cost: Cost,
    pub space: SegmentSpace,
    pub compressing: Option<CompressingDisk>,
    pub(super) boots: u64,
}

impl Node {
    pub(super) fn submit(&mut self, request: DiskRequest) {
        if (self.compressing.as_mut()).is_some_and(|it| !it.take(&request.op)) {
            refuse(&request.op, &mut self.disk);
        }
        self.disk.submit(request);
    }
}
