//! What the host needs to run a node safely: which groups cannot be relied on, what was lost, and
//! giving up the lead when the node stops, is cut off or has no disk space.

use std::collections::VecDeque;

use biplane_vsr::Unready;
use biplane_wire::GroupId;

use super::PartitionPlane;
use super::recovery_job::Deferred;
use crate::config::options::Loss;
use crate::group::Group;
use crate::node::io::Outputs;

/// Handovers under way at once: their frames must fit the queues to the peers. The other groups go
/// on serving until their turn.
const HANDOVER_WINDOW: usize = 512;
/// Ticks between two rounds of handovers for a full disk.
const FULL_HANDOVER_TICKS: u64 = 6_000;
/// Losses kept for a host that does not take them, beyond one per group.
const LOSSES_SURPLUS: usize = 1024;

/// Groups whose lead is being passed on.
#[derive(Debug, Default)]
pub(super) struct Handovers {
    waiting: VecDeque<GroupId>,
    under_way: Vec<GroupId>,
    pub(super) is_stopping: bool,
    /// Tick before which a full disk causes no further round.
    rest_until: u64,
}

impl PartitionPlane {
    /// The groups that do not have their data and a primary now, and why. Costs what is under way,
    /// not a visit to thousands of idle groups. Whether the node is in contact with a quorum is
    /// the metadata plane's to say.
    pub fn unready(&self) -> impl Iterator<Item = (GroupId, Unready)> + '_ {
        let groups = [&self.refused, &self.unsettled, &self.reading, &self.active];
        let reason = |id: &GroupId| Some((*id, self.slots.get(id)?.unready(&self.cx)?));
        groups.into_iter().flatten().filter_map(reason)
    }

    /// The losses since the last call, for the host to log and count.
    pub fn take_losses(&mut self) -> Vec<Loss> {
        std::mem::take(&mut self.cx.losses)
    }

    /// Whether the node has heard no quorum for the heartbeat timeout: its primaries then fall
    /// silent and refuse requests, so that the other nodes elect and clients move.
    pub fn set_cut_off(&mut self, is_cut_off: bool, out: &mut Outputs) {
        if std::mem::replace(&mut self.cx.is_cut_off, is_cut_off) != is_cut_off {
            self.act(out, |plane| {
                for group in plane.led_groups() {
                    plane.visit(group, Group::on_cut_off);
                }
            });
        }
    }

    /// Whether the disk is too full for messages: they are refused, and the groups led here are
    /// handed over, at most once a minute.
    pub fn set_disk_full(&mut self, is_full: bool, out: &mut Outputs) {
        if std::mem::replace(&mut self.cx.is_disk_full, is_full) != is_full {
            self.act(out, Self::tick_handovers);
        }
    }

    /// The node is about to stop: it hands over the groups it leads, and takes no others.
    pub fn begin_stop(&mut self, out: &mut Outputs) {
        self.act(out, |plane| {
            plane.handovers.is_stopping = true;
            plane.handovers.waiting.clear();
            for group in plane.slots.keys().copied().collect::<Vec<_>>() {
                match plane.replica(group).is_some_and(|it| it.leads()) {
                    true => plane.handovers.waiting.push_back(group),
                    false => plane.command(group, Deferred::Stop),
                }
            }
            plane.tick_handovers();
        });
    }

    /// Whether all groups can do without this node, after [`PartitionPlane::begin_stop`].
    pub fn is_handed_over(&self) -> bool {
        self.handovers.waiting.is_empty() && self.handovers.under_way.is_empty()
    }

    fn led_groups(&self) -> Vec<GroupId> {
        let leads = |group: &GroupId| self.replica(*group).is_some_and(|it| it.leads());
        self.groups().filter(leads).collect()
    }

    pub(super) fn tick_handovers(&mut self) {
        self.cx.losses.truncate(self.slots.len() + LOSSES_SURPLUS);
        let is_due = self.cx.is_disk_full && self.cx.now >= self.handovers.rest_until;
        if is_due && !self.handovers.is_stopping {
            self.handovers.rest_until = self.cx.now + FULL_HANDOVER_TICKS;
            self.handovers.waiting = self.led_groups().into();
        }
        let mut under_way = std::mem::take(&mut self.handovers.under_way);
        under_way.retain(|group| self.is_handing_over(*group));
        self.handovers.under_way = under_way;
        while self.handovers.under_way.len() < HANDOVER_WINDOW.div_ceil(self.cx.planes)
            && let Some(group) = self.handovers.waiting.pop_front()
        {
            self.hand_over(group);
        }
    }

    pub(super) fn hand_over(&mut self, group: GroupId) {
        let is_final = self.handovers.is_stopping;
        self.visit(group, |group, cx| group.hand_over(is_final, cx));
        if self.is_handing_over(group) {
            self.handovers.under_way.push(group);
        }
    }

    fn is_handing_over(&self, group: GroupId) -> bool {
        self.replica(group).is_some_and(|it| it.is_handing_over())
    }
}
