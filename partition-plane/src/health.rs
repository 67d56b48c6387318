//! What the host needs to run a node safely: which groups cannot be relied on, what was lost, and
//! giving up the lead when the node stops, is cut off or has no disk space.

use std::collections::VecDeque;

use biplane_vsr::Unready;
use biplane_wire::GroupId;

use crate::io::Outputs;
use crate::options::Loss;
use crate::plane::PartitionPlane;
use crate::reconcile::Slot;
use crate::recovery_job::Deferred;

/// Handovers under way at once: their frames must fit the queues to the peers. The other groups go
/// on serving until their turn.
const HANDOVER_WINDOW: usize = 512;
/// Ticks between two rounds of handovers for a full disk.
const FULL_HANDOVER_TICKS: u64 = 6_000;
/// Losses kept for a host that does not take them, beyond one per group.
const LOSSES_SURPLUS: usize = 1024;

/// Groups whose lead is being passed on.
#[derive(Debug, Default)]
pub(crate) struct Handovers {
    waiting: VecDeque<GroupId>,
    under_way: Vec<GroupId>,
    is_stopping: bool,
    /// Tick before which a full disk causes no further round.
    rest_until: u64,
}

impl PartitionPlane {
    /// The groups that do not have their data and a primary now, and why. Costs what is under way,
    /// not a visit to thousands of idle groups. Whether the node is in contact with a quorum is
    /// the metadata plane's to say.
    pub fn unready(&self) -> impl Iterator<Item = (GroupId, Unready)> + '_ {
        let groups = self
            .refused
            .iter()
            .chain(&self.unsettled)
            .chain(&self.reading);
        groups.chain(&self.restless).filter_map(|id| {
            let reason = match self.slots.get(id)? {
                Slot::Running(group) => group.unready(),
                Slot::Refused { reason, .. } => Some(*reason),
                // Creating or deleting a topic does not make a node unready.
                Slot::Opening(opening) if opening.spec.is_new && !opening.is_failing() => None,
                Slot::Closing(closing) if closing.is_removal() => None,
                Slot::Reading(it) if it.spec.is_none() || it.is_new && !it.is_closed => None,
                _ => Some(Unready::Opening),
            };
            Some((*id, reason?))
        })
    }

    /// The losses since the last call, for the host to log and count.
    pub fn take_losses(&mut self) -> Vec<Loss> {
        std::mem::take(&mut self.losses)
    }

    /// Whether the node has heard no quorum for the heartbeat timeout: its primaries then fall
    /// silent and refuse requests, so that the other nodes elect and clients move.
    pub fn set_cut_off(&mut self, is_cut_off: bool, out: &mut Outputs) {
        if std::mem::replace(&mut self.node.is_cut_off, is_cut_off) != is_cut_off {
            self.act(out, |plane, out| {
                for group in plane.led_groups() {
                    plane.visit(group, out, |group, context| group.heed_contact(context));
                }
            });
        }
    }

    /// Whether the disk is too full for messages: they are refused, and the groups led here are
    /// handed over, at most once a minute.
    pub fn set_disk_full(&mut self, is_full: bool, out: &mut Outputs) {
        if std::mem::replace(&mut self.node.is_disk_full, is_full) != is_full {
            self.act(out, Self::tick_handovers);
        }
    }

    /// The node is about to stop: it hands over the groups it leads, and takes no others.
    pub fn begin_stop(&mut self, out: &mut Outputs) {
        self.act(out, |plane, out| {
            plane.handovers.is_stopping = true;
            plane.handovers.waiting.clear();
            plane.defer_for_all(Deferred::Stop);
            for group in plane.groups().collect::<Vec<GroupId>>() {
                match plane.replica(group).is_some_and(|it| it.leads()) {
                    true => plane.handovers.waiting.push_back(group),
                    false => plane.hand_over(group, out),
                }
            }
            plane.tick_handovers(out);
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

    pub(crate) fn tick_handovers(&mut self, out: &mut Outputs) {
        self.losses.truncate(self.slots.len() + LOSSES_SURPLUS);
        let is_due = self.node.is_disk_full && self.now() >= self.handovers.rest_until;
        if is_due && !self.handovers.is_stopping {
            self.handovers.rest_until = self.now() + FULL_HANDOVER_TICKS;
            self.handovers.waiting = self.led_groups().into();
        }
        let mut under_way = std::mem::take(&mut self.handovers.under_way);
        under_way.retain(|group| self.is_handing_over(*group));
        self.handovers.under_way = under_way;
        while self.handovers.under_way.len() < HANDOVER_WINDOW
            && let Some(group) = self.handovers.waiting.pop_front()
        {
            self.hand_over(group, out);
        }
    }

    pub(crate) fn hand_over(&mut self, group: GroupId, out: &mut Outputs) {
        let is_final = self.handovers.is_stopping;
        self.visit(group, out, |group, context| {
            group.hand_over(is_final, context)
        });
        if self.is_handing_over(group) {
            self.handovers.under_way.push(group);
        }
    }

    fn is_handing_over(&self, group: GroupId) -> bool {
        self.replica(group).is_some_and(|it| it.is_handing_over())
    }
}
