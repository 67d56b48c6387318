//! The methods for a host with a memory budget. The plane reports what each group keeps in memory,
//! and the host chooses which group has to free some.
//!
//! *Cached* prepares are flushed ones that stay in memory, so that repair and polls near the end of
//! the partition need no disk read. They can be *evicted* (dropped from memory) at once.

use std::collections::BTreeMap;

use biplane_wire::GroupId;

use super::PartitionPlane;
use super::slots::Slot;
use crate::group::{Kept, MemoryUse, PollSource, QueueUse};
use crate::node::io::{Outputs, PollQuery};

impl PartitionPlane {
    /// Returns the memory that a running group uses.
    pub fn memory_use(&self, group: GroupId) -> Option<MemoryUse> {
        Some(self.running(group)?.memory_use())
    }

    /// Returns the counts of unanswered writes for each running group.
    pub fn queue_uses(&self) -> impl Iterator<Item = (GroupId, QueueUse)> {
        self.slots
            .iter()
            .filter_map(|(id, slot)| Some((*id, slot.running()?.queue_use(self.cx.now))))
    }

    /// Returns the disk space that all [deferred flushes](crate::RecoveryOptions::hold_ticks) will
    /// need.
    pub fn held_disk_bytes(&self) -> u64 {
        self.cx.deferrals.disk_bytes()
    }

    /// Returns where this poll would find its first message now: in memory, on disk, or nowhere.
    pub fn poll_source(&self, group: GroupId, query: &PollQuery) -> PollSource {
        let running = self.running(group);
        running.map_or(PollSource::Disk, |running| {
            running.poll_source(query, &self.cx)
        })
    }

    /// Returns the groups whose memory has grown since the last call by disk reads or by parked
    /// requests and frames, with an upper bound in bytes. All other memory arrives with an input,
    /// where the host can count it.
    pub fn take_loaded(&mut self) -> BTreeMap<GroupId, usize> {
        std::mem::take(&mut self.cx.loaded_bytes)
    }

    /// Starts to free the kind of a group's memory that `kept` names, if that is possible now. The
    /// host repeats the call while memory is short.
    pub fn release(&mut self, group: GroupId, kept: Kept, out: &mut Outputs) {
        self.with_outputs(out, |plane| {
            plane.call_group(group, |group, cx| group.free_memory(kept, cx));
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
