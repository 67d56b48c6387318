//! What the host may read of its groups: their state, which are settled, which lag behind, and how
//! far those that catch up have come. Nothing here changes anything.

use biplane_journal::DiskError;
use biplane_state_transfer as transfer;
use biplane_vsr as vsr;
use biplane_wire::GroupId;

use crate::consumer_offsets::ConsumerKey;
use crate::group::Group;
use crate::plane::PartitionPlane;
use crate::reconcile::Slot;
use crate::retention;
use crate::stats::{GroupStatus, PartitionStats, SealedEnd};

impl PartitionPlane {
    /// The state of a group; `None` when it does not run here.
    pub fn status(&self, group: GroupId) -> Option<GroupStatus> {
        self.running(group).map(Group::status)
    }

    /// Statistics of a partition; `None` when it does not run here.
    pub fn stats(&self, group: GroupId) -> Option<PartitionStats> {
        self.running(group).map(Group::stats)
    }

    /// The consensus core of a group, for oracles and metrics.
    pub fn replica(&self, group: GroupId) -> Option<&vsr::Replica> {
        self.running(group).map(Group::replica)
    }

    /// Committed positions of a group, ascending.
    pub fn stored_offsets(&self, group: GroupId) -> Vec<(ConsumerKey, u64)> {
        self.running(group).map_or(Vec::new(), |running| {
            running.state().offsets.committed_all()
        })
    }

    /// Resolves a number of segments to delete into the offset up to which they go.
    pub fn sealed_end(&self, group: GroupId, segments_count: u32) -> SealedEnd {
        let Some(running) = self.running(group) else {
            return SealedEnd::Unknown;
        };
        match retention::sealed_end(running.segments(), segments_count) {
            Some(end) => SealedEnd::UpTo(end),
            None if running.status().caught_up => SealedEnd::Nothing,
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
        let mut restless = self
            .restless
            .iter()
            .filter_map(|group| self.running(*group));
        self.reading.is_empty() && restless.all(|running| running.replica().is_normal())
    }

    /// The groups that run here and have not applied everything they know to be committed, or
    /// are busy with a repair or a transfer. Costs what is under way, not a look at thousands of
    /// groups at rest.
    pub fn lagging(&self) -> impl Iterator<Item = GroupId> + '_ {
        let lags = |group: &GroupId| self.running(*group).is_some_and(Group::is_lagging);
        self.restless.iter().copied().filter(lags)
    }

    /// How far the journal repair of a group is; `None` when there is none.
    pub fn repair_progress(&self, group: GroupId) -> Option<biplane_repair::Progress> {
        self.running(group).and_then(Group::repair_progress)
    }

    /// How far the state transfer to a group here is; `None` when there is none.
    pub fn transfer_progress(&self, group: GroupId) -> Option<transfer::Progress> {
        self.running(group).and_then(Group::transfer_progress)
    }

    /// What the disk has no room for, while the prepare log of a group waits for some: this node
    /// acknowledges nothing of the group meanwhile.
    pub fn no_room(&self, group: GroupId) -> Option<&DiskError> {
        self.running(group).and_then(Group::no_room)
    }

    /// How the last attempt of a group to catch up ended, where it did not succeed.
    pub fn trouble(&self, group: GroupId) -> Option<&str> {
        self.running(group).and_then(Group::trouble)
    }

    /// Whether every committed message and position has reached its file, and after
    /// [`Input::FlushAll`](crate::Input::FlushAll) is synced.
    pub fn is_flushed(&self) -> bool {
        self.slots.values().all(|slot| match slot {
            Slot::Running(group) => group.is_flushed(),
            _ => true,
        })
    }

    /// What holds between any two steps.
    ///
    /// # Panics
    ///
    /// When it does not.
    pub fn check_invariants(&self) {
        for (id, slot) in &self.slots {
            if let Slot::Running(group) = slot {
                assert!(group.spec.group == *id, "a group is filed under its id");
                group.check_invariants();
                assert!(
                    self.restless.contains(id) || !group.is_lagging(),
                    "a group that lags is known to"
                );
                assert!(
                    group.waits_in_line() == self.pace.has_in_line(*id),
                    "whoever waits for a turn is in line"
                );
                assert!(
                    group.waits_in_line() || group.filed_at() > self.now(),
                    "everybody else is called again"
                );
            }
        }
    }
}
