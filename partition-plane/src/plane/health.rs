//! What the host needs to run a node safely: which groups cannot be relied on, what was lost, and
//! what the host knows of the other nodes.

use biplane_vsr::{ReplicaSet, Unready};
use biplane_wire::{GroupId, ReplicaId};

use super::PartitionPlane;
use super::coordinator::Coordinator;
use crate::config::options::Loss;
use crate::group::Group;
use crate::node::arrears::Arrears;
use crate::node::io::Outputs;

impl PartitionPlane {
    /// The groups that do not have their data and a primary now, and why. Costs what is under way,
    /// not a visit to thousands of idle groups. A host that
    /// [coordinates](crate::Coordination::ByHost) adds what it knows of its disk and its links.
    pub fn unready(&self) -> impl Iterator<Item = (GroupId, Unready)> + '_ {
        let of_node = self.coordinator.as_ref().and_then(Coordinator::unready);
        let all = of_node.map(|reason| self.groups().map(move |id| (id, reason)));
        let groups = [&self.refused, &self.unsettled, &self.reading].into_iter();
        let groups = groups.chain(of_node.is_none().then_some(&self.active));
        let reason = |id: &GroupId| Some((*id, self.slots.get(id)?.unready(&self.cx)?));
        let each = groups.flatten().filter_map(reason);
        each.chain(all.into_iter().flatten())
    }

    /// The losses since the last call, for the host to log and count.
    #[inline]
    pub fn take_losses(&mut self) -> Vec<Loss> {
        self.cx.findings.take_losses()
    }

    pub(super) fn change_cut_off(&mut self, is_cut_off: bool) {
        if std::mem::replace(&mut self.cx.is_cut_off, is_cut_off) != is_cut_off {
            for group in self.led_groups() {
                self.visit(group, Group::on_cut_off);
            }
        }
    }

    /// What the plane has acknowledged and a crash would take.
    pub fn arrears(&self) -> Arrears {
        self.cx.disk.debts.arrears(self.cx.now)
    }

    pub(super) fn change_vouching(&mut self, nodes: ReplicaSet, age: u32) {
        let lapsed = std::mem::replace(&mut self.cx.peers.vouching, nodes).minus(nodes);
        if lapsed.is_empty() {
            return;
        }
        let running = self
            .slots
            .values()
            .filter_map(|it| Some(it.running()?.part()));
        let led = running.filter(|it| lapsed.contains(it.replica.primary()));
        for group in led.map(|it| it.id()).collect::<Vec<_>>() {
            self.visit(group, |group, _| group.resume_heartbeats(age));
        }
    }

    pub(super) fn change_linked_elsewhere(&mut self, peers: ReplicaSet) {
        if std::mem::replace(&mut self.cx.peers.linked_elsewhere, peers) != peers {
            for group in self.groups().collect::<Vec<_>>() {
                self.visit(group, Group::on_linked_elsewhere);
            }
        }
    }

    pub(super) fn change_delays(&mut self, delays: &biplane_vsr::Delays) {
        self.cx.peers.delays = *delays;
        self.cx.provider.heed_delays(delays);
    }

    pub(super) fn change_pipelines(&mut self, depth: u16) {
        if std::mem::replace(&mut self.cx.peers.depth_max, depth) != depth {
            for group in self.groups().collect::<Vec<_>>() {
                self.visit(group, |group, _| group.limit_pipeline(depth));
            }
        }
    }

    /// Lets a simulated plane without groups begin where a real one is after years.
    #[doc(hidden)]
    pub fn set_first_tick(&mut self, tick: u64) {
        self.cx.now = tick;
        self.schedule.take(tick);
    }

    pub(super) fn change_jumps(&mut self, is_known_to_all: bool) {
        if std::mem::replace(&mut self.cx.peers.know_jumps, is_known_to_all) == is_known_to_all {
            return;
        }
        for group in self.slots.values().filter_map(|slot| slot.running()) {
            if group.part().gaps().next().is_some() {
                self.cx.provider.forget(group.part().id());
            }
        }
    }

    pub(super) fn mark_prompt(&mut self, group: GroupId, is_prompt: bool) {
        self.cx.retention.set_prompt(group, is_prompt);
    }

    /// Only groups created up to `revision` exchange frames with `peer`; with `None` all do. The
    /// host names a revision that each end has announced on this link behind all frames of the
    /// partitions that were deleted by then.
    pub fn set_shared_revision(
        &mut self,
        peer: ReplicaId,
        revision: Option<u64>,
        out: &mut Outputs,
    ) {
        // This host coordinates, though it may not have said so by a tick yet.
        self.coordinator = None;
        self.cx.barriers.set(peer, revision, out);
    }
}
