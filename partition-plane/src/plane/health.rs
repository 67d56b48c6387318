//! The health of the node, in both directions. The plane reports unready groups, data loss and its
//! write backlog to the host. And it passes changes in what the host knows of the peers on to the
//! groups, because an idle group gets no ticks and would not notice them.

use biplane_vsr::{ReplicaSet, Unready};
use biplane_wire::{GroupId, ReplicaId};

use super::PartitionPlane;
use super::coordinator::Coordinator;
use crate::config::options::Loss;
use crate::group::Group;
use crate::node::disk::write_backlog::Arrears;
use crate::node::io::Outputs;

impl PartitionPlane {
    /// Returns the groups that lack their data or a primary, each with the reason. It does not
    /// visit idle groups. A host that [coordinates](crate::Coordination::ByHost) adds what it knows
    /// of its disk and its links.
    pub fn unready(&self) -> impl Iterator<Item = (GroupId, Unready)> + '_ {
        let of_node = self.coordinator.as_ref().and_then(Coordinator::unready);
        let all = of_node.map(|reason| self.groups().map(move |id| (id, reason)));
        let groups = [
            &self.refused_groups,
            &self.opening_or_closing,
            &self.reading_folders,
        ]
        .into_iter();
        let groups = groups.chain(of_node.is_none().then_some(&self.active));
        let reason = |id: &GroupId| Some((*id, self.slots.get(id)?.unready(&self.cx)?));
        let each = groups.flatten().filter_map(reason);
        each.chain(all.into_iter().flatten())
    }

    /// Returns the losses since the last call, for the host to log and count.
    #[inline]
    pub fn take_losses(&mut self) -> Vec<Loss> {
        self.cx.findings.take_losses()
    }

    pub(super) fn change_cut_off(&mut self, is_cut_off: bool) {
        if std::mem::replace(&mut self.cx.is_cut_off, is_cut_off) != is_cut_off {
            for group in self.led_groups() {
                self.call_group(group, Group::on_cut_off);
            }
        }
    }

    /// Returns the write backlog: the data that the plane has acknowledged and a crash would lose.
    pub fn arrears(&self) -> Arrears {
        self.cx.disk.backlog.snapshot(self.cx.now)
    }

    /// Sets the nodes that send coalesced heartbeats. The groups led by a node that has stopped
    /// doing so return to their own heartbeats, and count `age` ticks as already passed.
    pub(super) fn change_coalesced_heartbeats(&mut self, nodes: ReplicaSet, age: u32) {
        let stopped =
            std::mem::replace(&mut self.cx.peers.coalescing_heartbeats, nodes).minus(nodes);
        if stopped.is_empty() {
            return;
        }
        let running = self
            .slots
            .values()
            .filter_map(|it| Some(it.running()?.part()));
        let led = running.filter(|it| stopped.contains(it.replica.primary()));
        for group in led.map(|it| it.id()).collect::<Vec<_>>() {
            self.call_group(group, |group, _| group.resume_heartbeats(age));
        }
    }

    /// Sets the disconnected peers that may have a link to another node. They may still take part
    /// in commits, so an election that could lose ops waits longer for them.
    pub(super) fn change_linked_elsewhere(&mut self, peers: ReplicaSet) {
        if std::mem::replace(&mut self.cx.peers.linked_elsewhere, peers) != peers {
            for group in self.groups().collect::<Vec<_>>() {
                self.call_group(group, Group::on_linked_elsewhere);
            }
        }
    }

    /// Sets the measured link delays, to which timeouts and chunk sizes adapt.
    pub(super) fn change_delays(&mut self, delays: &biplane_vsr::Delays) {
        self.cx.peers.delays = *delays;
        self.cx.transfer_provider.heed_delays(delays);
    }

    /// Limits the pipeline of every group to `depth` prepares.
    pub(super) fn change_pipelines(&mut self, depth: u16) {
        if std::mem::replace(&mut self.cx.peers.pipeline_depth_max, depth) != depth {
            for group in self.groups().collect::<Vec<_>>() {
                self.call_group(group, |group, _| group.limit_pipeline(depth));
            }
        }
    }

    /// Sets the tick counter of a plane without groups, so that a simulation can start with the
    /// value that a real node has after years.
    pub fn set_first_tick(&mut self, tick: u64) {
        self.cx.now = tick;
        self.schedule.take(tick);
    }

    /// Turns offset jumps on or off. That changes how a state transfer sends gaps, so the offers of
    /// groups with gaps are dropped.
    pub(super) fn change_jumps(&mut self, is_known_to_all: bool) {
        if std::mem::replace(&mut self.cx.peers.all_support_jumps, is_known_to_all)
            == is_known_to_all
        {
            return;
        }
        for group in self.slots.values().filter_map(|slot| slot.running()) {
            if group.part().gaps().next().is_some() {
                self.cx.transfer_provider.forget(group.part().id());
            }
        }
    }

    /// Sets whether a group has "prompt" retention: it seals segments by age and by the topic's
    /// size limit, before they are full.
    pub(super) fn record_early_rolls(&mut self, group: GroupId, is_prompt: bool) {
        self.cx.retention.set_rolls_early(group, is_prompt);
    }

    /// Allows only groups created up to `revision` to exchange frames with `peer`; `None` allows
    /// all. Both nodes must have announced that revision on this link, after their last frames for
    /// the partitions that were deleted by then.
    pub fn set_shared_revision(
        &mut self,
        peer: ReplicaId,
        revision: Option<u64>,
        out: &mut Outputs,
    ) {
        // Only a coordinating host calls this, and it may do so before its first tick.
        self.coordinator = None;
        self.cx.barriers.set(peer, revision, out);
    }
}
