//! What the host needs to run a node safely: which groups cannot be relied on, what was lost, and
//! what the host knows of the other nodes.

use biplane_vsr::{ReplicaSet, Unready};
use biplane_wire::GroupId;

use super::PartitionPlane;
use crate::config::options::Loss;
use crate::group::Group;
use crate::node::io::Outputs;

/// Losses kept for a host that does not take them, beyond one per group.
const LOSSES_SURPLUS: usize = 1024;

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

    /// The nodes whose primaries the host knows to work; idle groups that they lead need few
    /// heartbeats. This node may be among them only if its peers are told so too. The nodes that
    /// are no longer among them last vouched `age` ticks ago.
    pub fn set_vouching(&mut self, nodes: ReplicaSet, age: u32) {
        let lapsed = std::mem::replace(&mut self.cx.vouching, nodes).minus(nodes);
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

    /// The time by which messages expire, in microseconds since the epoch, in place of the wall
    /// clock. A host of several nodes gives the latest time that a majority of them has reached.
    pub fn set_retention_clock(&mut self, micros: u64) {
        self.cx.retention_micros = Some(micros);
    }

    pub(super) fn bound_losses(&mut self) {
        self.cx.losses.truncate(self.slots.len() + LOSSES_SURPLUS);
    }
}
