//! Calls a running group with an input or a tick, and schedules its next tick afterwards.

use biplane_wire::GroupId;

use super::PartitionPlane;
use super::slots::Slot;
use crate::group::Group;
use crate::node::context::{Context, WorkCounts};

impl PartitionPlane {
    /// Returns how much work the plane has done since its start.
    pub fn work_counts(&self) -> WorkCounts {
        self.cx.work
    }

    /// Calls a running group. It advances the group's clock before, and schedules its next tick
    /// afterwards, so every input except a tick must go through here. Returns `None` if the group
    /// does not run.
    pub(super) fn call_group<T>(
        &mut self,
        id: GroupId,
        action: impl FnOnce(&mut Group, &mut Context) -> T,
    ) -> Option<T> {
        let Some(Slot::Running(group)) = self.slots.get_mut(&id) else {
            return None;
        };
        self.cx.work.group_visits += 1;
        group.advance_missed_ticks(&mut self.cx);
        group.apply_node_conditions(&self.cx);
        let result = action(group, &mut self.cx);
        let (wake, is_idle) = (group.next_wake(&mut self.cx), group.is_idle());
        self.reschedule(id, wake, is_idle);
        Some(result)
    }

    pub(super) fn reschedule(&mut self, id: GroupId, wake: Option<u64>, is_idle: bool) {
        if let Some(wake) = wake {
            self.schedule.set(id, wake);
        }
        if is_idle {
            self.active.remove(&id)
        } else {
            self.active.insert(id)
        };
        self.update_watches(id);
        self.read_barriers
            .end_finished(id, &mut self.slots, &self.cx);
    }

    /// Ticks a group if it is in the election queue, or is still scheduled for this tick.
    pub(super) fn tick_group(&mut self, id: GroupId) {
        if let Some(Slot::Running(group)) = self.slots.get_mut(&id)
            && (group.is_in_election_queue() || group.scheduled_at() == self.cx.now)
        {
            #[cfg(test)]
            {
                self.group_ticks += 1;
            }
            self.cx.work.group_visits += 1;
            group.tick(&mut self.cx);
            let (wake, is_idle) = (group.next_wake(&mut self.cx), group.is_idle());
            self.reschedule(id, wake, is_idle);
        }
    }
}
