//! Read access to the groups of all shards as if they were in one plane, for readiness, metrics and
//! the graceful stop. It is available only while no shard is lent to another thread. This file also
//! combines the shards' scrub passes into passes of the node.

use biplane_partition_plane::{Damage, PartitionPlane, ScrubTotals, WorkCounts};
use biplane_vsr::Unready;
use biplane_wire::GroupId;

use super::{Shards, index_of};

/// The partition planes of the node as one.
#[derive(Clone, Copy)]
pub(crate) struct Partitions<'a>(&'a Shards);

/// The progress of one shard's scrub.
#[derive(Default)]
pub(super) struct ScrubPasses {
    pub(super) is_scrubbing: bool,
    /// Whether a pass of the node need not wait for this shard: it has no groups, or the previous
    /// process had verified them all.
    needs_no_pass: bool,
    /// The passes that the shard has completed.
    done: u64,
    /// The passes in `done` that a pass of the node has already counted.
    counted: u64,
}

impl ScrubPasses {
    pub(super) fn update(&mut self, plane: &PartitionPlane) {
        self.is_scrubbing = plane.is_scrubbing();
        self.done = plane.scrub_totals().passes;
        // A scrub rests when it has done what was due, and waits for its next pass.
        self.needs_no_pass = !plane.has_groups() || self.done == 0 && plane.is_scrub_resting();
    }
}

impl Shards {
    /// Returns access to all partitions, or `None` while a shard is lent.
    pub(crate) fn partitions(&self) -> Option<Partitions<'_>> {
        let is_whole = self.slots.iter().all(|slot| slot.shard.is_some());
        is_whole.then_some(Partitions(self))
    }

    /// Counts a scrub pass of the node once every shard that needed a pass has completed one.
    /// Returns how many shards are scrubbing now.
    pub(super) fn count_scrub_passes(&mut self) -> u64 {
        for slot in &mut self.slots {
            if let Some(shard) = &slot.shard {
                slot.scrub_passes.update(shard.plane());
            }
        }
        let all = || self.slots.iter().map(|slot| &slot.scrub_passes);
        let scrubbing = all().filter(|shard| shard.is_scrubbing).count();
        let is_ahead = |shard: &ScrubPasses| shard.done > shard.counted;
        if all().any(is_ahead) && all().all(|shard| is_ahead(shard) || shard.needs_no_pass) {
            self.scrub_passes += 1;
            for slot in &mut self.slots {
                slot.scrub_passes.counted = slot.scrub_passes.done;
            }
        }
        scrubbing as u64
    }
}

impl<'a> Partitions<'a> {
    pub(crate) fn planes(self) -> impl Iterator<Item = &'a PartitionPlane> {
        self.0.not_lent().map(|shard| shard.plane())
    }

    /// Whether a stop has synced everything in the files of the partitions.
    pub(crate) fn is_flushed(self) -> bool {
        self.0.commit.is_closed() && self.planes().all(PartitionPlane::is_flushed)
    }

    /// Returns the plane that has this group, or would have it.
    pub(crate) fn of(self, group: GroupId) -> &'a PartitionPlane {
        let slot = &self.0.slots[index_of(group, self.0.slots.len())];
        slot.shard.as_ref().expect("all shards are here").plane()
    }

    /// Returns every group that is running.
    pub(crate) fn groups(self) -> impl Iterator<Item = GroupId> {
        self.planes().flat_map(PartitionPlane::groups)
    }

    /// Returns the groups that are not ready, in ascending order, so that the first few do not
    /// depend on the number of shards.
    pub(crate) fn unready(self) -> impl Iterator<Item = (GroupId, Unready)> {
        let mut all: Vec<_> = self.planes().flat_map(PartitionPlane::unready).collect();
        all.sort_by_key(|(group, _)| *group);
        all.into_iter()
    }

    /// Returns the known damage, in ascending order of groups.
    pub(crate) fn damage(self) -> impl Iterator<Item = Damage> {
        let mut all: Vec<_> = self.planes().flat_map(PartitionPlane::damage).collect();
        all.sort_by_key(|damage| damage.group);
        all.into_iter()
    }

    pub(crate) fn work_counts(self) -> WorkCounts {
        let mut totals = WorkCounts::default();
        for part in self.planes().map(PartitionPlane::work_counts) {
            totals.group_visits += part.group_visits;
            totals.settles += part.settles;
        }
        totals
    }

    /// Returns the node's passes, the bytes read, and the damaged ranges and files that were found
    /// and repaired.
    pub(crate) fn scrub_totals(self) -> ScrubTotals {
        let mut totals = ScrubTotals::default();
        totals.passes = self.0.scrub_passes;
        for part in self.planes().map(PartitionPlane::scrub_totals) {
            totals.bytes += part.bytes;
            totals.found += part.found;
            totals.repaired += part.repaired;
        }
        totals
    }
}
