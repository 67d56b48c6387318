//! Calls a running group with an input or a tick, and schedules its next tick afterwards.

use std::collections::BTreeMap;

use biplane_wire::GroupId;

use super::PartitionPlane;
use super::slots::Slot;
use crate::group::Group;
use crate::node::context::{Context, WorkCounts};

/// Fewer groups stay in the CPU cache, so prefetching them would only cost time.
const PREFETCHED_GROUPS_MIN: usize = 32;

/// Looks up the slot for an input, and prefetches its group if that is unlikely to be cached.
pub(super) fn look_up(
    slots: &mut BTreeMap<GroupId, Slot>,
    id: GroupId,
    prefetch: impl FnOnce(&Group),
) -> Option<&mut Slot> {
    let has_many = slots.len() >= PREFETCHED_GROUPS_MIN;
    let slot = slots.get_mut(&id)?;
    if has_many && let Some(group) = slot.running() {
        prefetch(group);
    }
    Some(slot)
}

/// When a group must be called again.
#[must_use = "the plane must reschedule the group"]
pub(super) struct NextCall {
    /// The tick, unless the group is already scheduled early enough.
    wake: Option<u64>,
    is_idle: bool,
}

impl NextCall {
    pub(super) fn of(group: &mut Group, cx: &mut Context) -> Self {
        let wake = group.next_wake(cx);
        let is_idle = group.is_idle();
        Self { wake, is_idle }
    }
}

/// Calls a group that the plane has already looked up. It advances the group's clock first, so
/// every input except a tick must go through here.
pub(super) fn call<T>(
    group: &mut Group,
    cx: &mut Context,
    action: impl FnOnce(&mut Group, &mut Context) -> T,
) -> (T, NextCall) {
    cx.work.group_visits += 1;
    group.advance_missed_ticks(cx);
    group.apply_node_conditions(cx);
    let result = action(group, cx);
    (result, NextCall::of(group, cx))
}

impl PartitionPlane {
    /// Returns how much work the plane has done since its start.
    pub fn work_counts(&self) -> WorkCounts {
        self.cx.work
    }

    /// Looks a group up, [calls](call) it and reschedules it. Returns `None` if it does not run.
    pub(super) fn call_group<T>(
        &mut self,
        id: GroupId,
        action: impl FnOnce(&mut Group, &mut Context) -> T,
    ) -> Option<T> {
        let Some(Slot::Running(group)) = self.slots.get_mut(&id) else {
            return None;
        };
        let (result, next) = call(group, &mut self.cx, action);
        self.reschedule(id, next);
        Some(result)
    }

    pub(super) fn reschedule(&mut self, id: GroupId, NextCall { wake, is_idle }: NextCall) {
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
            let next = NextCall::of(group, &mut self.cx);
            self.reschedule(id, next);
        }
    }
}
