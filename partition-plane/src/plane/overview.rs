//! What the host may read of its groups: their state, which are settled, which lag behind, and how
//! far those that catch up have come. Nothing here changes anything.

use biplane_journal::DiskError;
use biplane_state_transfer as transfer;
use biplane_vsr as vsr;
use biplane_wire::GroupId;

use super::PartitionPlane;
use super::slots::Slot;
use crate::format::consumer_offsets::ConsumerKey;
use crate::group::Group;
use crate::log::stats::{GroupStatus, PartitionStats, SealedEnd};

impl PartitionPlane {
    /// Every group that runs here.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        let slots = self.slots.iter();
        slots.filter_map(|(group, slot)| slot.running().map(|_| *group))
    }

    /// Every group that was opened and not closed: those that run, those that wait for a recovery
    /// job or whose files are still being brought in order, and those that were refused. What
    /// metadata no longer names of them is to be closed.
    pub fn opened_groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        let slots = self.slots.iter();
        slots.filter_map(|(group, slot)| slot.spec().map(|_| *group))
    }

    /// The state of a group; `None` when it does not run here.
    pub fn status(&self, group: GroupId) -> Option<GroupStatus> {
        self.running(group).map(Group::status)
    }

    /// Statistics of a partition; `None` when it does not run here.
    pub fn stats(&self, group: GroupId) -> Option<PartitionStats> {
        Some(self.running(group)?.stats(&self.cx))
    }

    /// The consensus core of a group, for oracles and metrics.
    pub fn replica(&self, group: GroupId) -> Option<&vsr::Replica> {
        Some(&self.running(group)?.part().replica)
    }

    /// Committed consumer offsets of a group, ascending.
    pub fn stored_offsets(&self, group: GroupId) -> Vec<(ConsumerKey, u64)> {
        self.running(group).map_or(Vec::new(), |running| {
            running.part().state.offsets.committed_all()
        })
    }

    /// The committed offset of one consumer or consumer group, unless a purge is about to take it.
    pub fn stored_offset(&self, group: GroupId, key: ConsumerKey) -> Option<u64> {
        self.running(group)?.stored_offset(key)
    }

    /// Whether this node does not know yet that the last purge has its place in the group's log.
    /// Until then a primary may take a send that the purge will remove.
    pub fn awaits_purge_marker(&self, group: GroupId) -> bool {
        self.running(group).is_none_or(Group::awaits_purge_marker)
    }

    /// Resolves a number of segments to delete into the offset up to which they go.
    pub fn sealed_end(&self, group: GroupId, segments_count: u32) -> SealedEnd {
        let Some(running) = self.running(group) else {
            return SealedEnd::Unknown;
        };
        let ends = running.sealed_ends().into_iter();
        match ends.take(segments_count as usize).next_back() {
            Some(end) => SealedEnd::UpTo(end),
            None if running.status().caught_up => SealedEnd::Nothing,
            // The request comes to the metadata primary, which may never lead this partition.
            None if self.preferred_primary(group).is_some()
                && running.part().has_applied_log()
                && running.unready().is_none() =>
            {
                SealedEnd::Nothing
            }
            None => SealedEnd::Lagging,
        }
    }

    /// Whether a consumer group has committed everything it was served here.
    pub fn drained(&self, group: GroupId, consumer_group: u32) -> bool {
        self.running(group)
            .is_none_or(|running| running.is_drained(consumer_group))
    }

    /// Whether every group that runs here knows who leads, and none waits for a recovery job.
    pub fn is_settled(&self) -> bool {
        let mut active = self.active.iter().filter_map(|group| self.replica(*group));
        self.reading.is_empty() && active.all(vsr::Replica::is_normal)
    }

    /// The groups that run here and have not applied everything they know to be committed, or
    /// are busy with a repair or a transfer. Costs what is under way, not a visit to thousands of
    /// idle groups.
    pub fn lagging(&self) -> impl Iterator<Item = GroupId> + '_ {
        let lags = |group: &GroupId| self.running(*group).is_some_and(Group::is_lagging);
        self.active.iter().copied().filter(lags)
    }

    /// How far the journal repair of a group is; `None` when there is none.
    pub fn repair_progress(&self, group: GroupId) -> Option<biplane_repair::Progress> {
        self.running(group)?.repair().requester().progress()
    }

    /// How far the state transfer to a group here is; `None` when there is none.
    pub fn transfer_progress(&self, group: GroupId) -> Option<transfer::Progress> {
        self.running(group)?.transfer().puller().progress()
    }

    /// What the disk has no room for, while the prepare log of a group waits for some: this node
    /// acknowledges nothing of the group meanwhile.
    pub fn no_room(&self, group: GroupId) -> Option<&DiskError> {
        self.running(group)?.storage().log.no_room()
    }

    /// How the last attempt of a group to catch up ended, where it did not succeed.
    pub fn trouble(&self, group: GroupId) -> Option<&str> {
        self.running(group)?.repair().trouble()
    }

    /// Whether every committed message and offset has reached its file, and after
    /// [`Input::FlushAll`](crate::Input::FlushAll) is synced.
    pub fn is_flushed(&self) -> bool {
        let mut groups = self.slots.values().filter_map(Slot::running);
        groups.all(Group::is_flushed) && self.cx.files.tail.is_settled()
    }

    /// How many groups keep [`Self::is_flushed`] false.
    pub fn unflushed_groups(&self) -> usize {
        let groups = self.slots.values().filter_map(Slot::running);
        groups.filter(|group| !group.is_flushed()).count()
    }

    /// What holds between any two steps.
    ///
    /// # Panics
    ///
    /// When it does not.
    pub fn check_invariants(&self) {
        for (id, slot) in &self.slots {
            if let Slot::Running(group) = slot {
                assert!(group.part().id() == *id, "a group is stored under its id");
                group.check_invariants();
                group.check_skipped_ticks(&self.cx);
                assert!(
                    self.active.contains(id) || !group.is_lagging(),
                    "a group that lags is known to"
                );
                assert!(
                    group.is_queued() == self.cx.budgets.elections.is_queued(*id),
                    "a group that waits for its turn is queued"
                );
                assert!(
                    group.is_queued() || group.scheduled_at() > self.cx.now,
                    "every other group is scheduled"
                );
            }
        }
    }
}
