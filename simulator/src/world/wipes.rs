//! Lost disks. Any replica may lose its disk at any moment, the primary too, as long as fewer than
//! a replication quorum have forgotten at once.

use biplane_wire::GroupId;

use super::World;
use super::nodes::Node;
use crate::disk::CrashMode;
use crate::machine::commit_min;
use crate::options::MachineKind;
use crate::oracle::losses::Forgetting;
use crate::oracle::replication_quorum;

impl Node {
    /// Whether it may have forgotten something, and is not refilled yet.
    pub(super) fn is_refilling(&self) -> bool {
        let machine = self.machine.as_ref();
        machine.map_or(self.has_forgotten, |machine| machine.is_refilling())
    }
}

impl World {
    pub(super) fn fault_wipe(&mut self) -> bool {
        let Some(node) = self.draw_running().filter(|node| self.may_wipe(*node)) else {
            return false;
        };
        self.wipe(node);
        self.start_later(node);
        true
    }

    /// A node goes down and loses its disk.
    pub(crate) fn wipe(&mut self, node: u8) {
        let primary = self.replica(node, GroupId::METADATA);
        let leads = primary.is_some_and(|replica| replica.leads());
        self.counters.add("primaries wiped", u64::from(leads));
        self.crash(node, CrashMode::LoseAll);
        self.log(|| format!("n{node} loses its disk"));
        self.nodes[usize::from(node)].disk.wipe();
        self.nodes[usize::from(node)].has_forgotten = true;
        self.nodes[usize::from(node)].must_refill = false;
        self.release_promises(node);
    }

    /// A node is not held to what its former disk had.
    pub(super) fn release_promises(&mut self, node: u8) {
        self.losses.down(node, Some(Forgetting::Everything));
        self.healed.harm(node);
        self.oracles.promises.wipe(node);
        self.oracles.files.forget(node);
    }

    /// Whether a copy of everything that was acknowledged is left without this node's disk.
    pub(crate) fn may_wipe(&self, node: u8) -> bool {
        let others = || self.nodes.iter().filter(|other| other.id != node);
        let forgets = |other: &&Node| other.is_refilling() || self.operator.takes_disk_of(other.id);
        let forgotten = others().filter(forgets).count();
        // If records are corrupted in this run, one of the counted copies may be gone already.
        let is_level = |other: &Node| self.nodes.iter().all(|it| self.has_all_of(other, it.id));
        self.options.machine == MachineKind::Planes
            && self.options.replicas >= 3
            && forgotten + 1 < replication_quorum(self.options.replicas)
            && (!self.is_decayed() || others().all(is_level))
            && !self.has_damage_elsewhere(node)
    }

    /// Whether `other` has applied everything that `node` holds.
    fn has_all_of(&self, other: &Node, node: u8) -> bool {
        let own = self.nodes[usize::from(node)].machine.as_deref();
        let Some((own, theirs)) = own.zip(other.machine.as_deref()) else {
            return false;
        };
        let mut groups = own.groups().into_iter().chain(theirs.groups());
        groups.all(|group| {
            let head = own.replica(group).map(|replica| replica.op_head());
            head.is_some_and(|head| commit_min(theirs, group) >= head)
        })
    }
}
