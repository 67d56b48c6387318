//! What a host with a memory budget needs: what each group holds, and a way to shrink its cache.

use std::collections::BTreeMap;

use biplane_wire::GroupId;

use super::PartitionPlane;
use super::slots::Slot;
use crate::group::{Kept, MemoryUse, PollSource, QueueUse};
use crate::node::io::{Outputs, PollQuery};

impl PartitionPlane {
    /// What a running group holds in memory.
    pub fn memory_use(&self, group: GroupId) -> Option<MemoryUse> {
        Some(self.running(group)?.memory_use())
    }

    /// The unanswered writes of each running group.
    #[doc(hidden)]
    pub fn queue_uses(&self) -> impl Iterator<Item = (GroupId, QueueUse)> {
        self.slots
            .iter()
            .filter_map(|(id, slot)| Some((*id, slot.running()?.queue_use(self.cx.now))))
    }

    /// The disk space that the files will need for the ops that all groups
    /// [hold](crate::RecoveryOptions::hold_ticks).
    pub fn held_disk_bytes(&self) -> u64 {
        self.cx.holders.disk_bytes()
    }

    /// Where this poll would find its messages now.
    pub fn poll_source(&self, group: GroupId, query: &PollQuery) -> PollSource {
        let running = self.running(group);
        running.map_or(PollSource::Disk, |running| {
            running.poll_source(query, &self.cx)
        })
    }

    /// The groups that have taken bytes from the disk, or requests and frames that were parked,
    /// since the last call, and how many at most. All other memory comes with an input.
    pub fn take_loaded(&mut self) -> BTreeMap<GroupId, usize> {
        std::mem::take(&mut self.cx.loaded)
    }

    /// Begins to free what a group keeps, if it can now. The host repeats it while memory is short.
    pub fn release(&mut self, group: GroupId, kept: Kept, out: &mut Outputs) {
        self.act(out, |plane| {
            plane.visit(group, |group, cx| group.release(kept, cx));
        });
    }

    /// Frees the oldest prepare of [`MemoryUse::cached`]. Returns its size in bytes and the
    /// timestamp of the prepare after it; `None` when nothing is cached.
    pub fn evict_cached(&mut self, group: GroupId) -> Option<(usize, u64)> {
        match self.slots.get_mut(&group)? {
            Slot::Running(running) => running.evict_cached(&mut self.cx),
            _ => None,
        }
    }
}
