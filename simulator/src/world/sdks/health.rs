//! Which primaries have no reason to refuse a request. It follows from the faults that the world
//! has inflicted, and not from what a node believes of them.

use std::collections::BTreeMap;

use biplane_vsr::Status;
use biplane_wire::{GroupId, View};

use crate::oracle::replication_quorum;
use crate::planes::Mishap;
use crate::time::{Nanos, TICK};
use crate::world::World;

/// A backup that pauses for less than the heartbeat timeout divided by this is only slow.
const PAUSE_DIVISOR: u64 = 4;

#[derive(Default)]
pub(crate) struct Health {
    /// From an order to freeze until an order to thaw.
    is_frozen: bool,
    /// By node, when it was last seen neither paused nor down.
    last_awake: BTreeMap<u8, Nanos>,
    /// By node and group, the view that the node leads without a fault, and since when.
    healthy: BTreeMap<(u8, GroupId), (View, Nanos)>,
}

impl Health {
    pub(crate) fn on_node_fault(&mut self, mishap: Mishap) {
        self.is_frozen = mishap == Mishap::Freeze || self.is_frozen && mishap != Mishap::Thaw;
    }
}

impl World {
    pub(super) fn review_health(&mut self) {
        let now = self.queue.now();
        let mut healthy = BTreeMap::new();
        for node in 0..self.options.replicas {
            if self.is_running(node) && !self.nodes[usize::from(node)].paused {
                self.sdks.health.last_awake.insert(node, now);
            }
            for group in self.groups(node) {
                if let Some(view) = self.healthy_view(node, group) {
                    let since = self.healthy_since(node, group).unwrap_or(now);
                    healthy.insert((node, group), (view, since));
                }
            }
        }
        self.sdks.health.healthy = healthy;
    }

    pub(super) fn healthy_since(&mut self, node: u8, group: GroupId) -> Option<Nanos> {
        let &(view, since) = self.sdks.health.healthy.get(&(node, group))?;
        (self.healthy_view(node, group) == Some(view)).then_some(since)
    }

    /// The view in which a node leads a group.
    pub(super) fn led_view(&self, node: u8, group: GroupId) -> Option<View> {
        let replica = self.replica(node, group)?;
        replica.is_primary().then(|| replica.view())
    }

    fn healthy_view(&mut self, node: u8, group: GroupId) -> Option<View> {
        let view = self.led_view(node, group)?;
        let has_order = self.has_node_fault() || self.sdks.health.is_frozen;
        let primary = &self.nodes[usize::from(node)];
        // The order of a handover is over long before a busy group has followed it.
        let gives_up_lead = self.replica(node, group)?.is_handing_over();
        let has_fault = has_order || gives_up_lead || primary.paused || primary.stopping;
        let nodes = self.options.replicas;
        let backups = (0..nodes).filter(|&peer| peer != node && self.follows(peer, node, group));
        (!has_fault && backups.count() + 1 >= replication_quorum(nodes)).then_some(view)
    }

    fn follows(&self, backup: u8, primary: u8, group: GroupId) -> bool {
        let pause_max = u64::from(self.options.timers.heartbeat) * TICK / PAUSE_DIVISOR;
        let last_awake = self.sdks.health.last_awake.get(&backup);
        last_awake.is_some_and(|awake| self.queue.now() < awake + pause_max)
            && self.network.passes(primary, backup)
            && self.network.passes(backup, primary)
            && self.nodes[usize::from(primary)].links.contains(&backup)
            && self.replica(backup, group).is_some_and(|replica| {
                replica.status().status == Status::Normal
                    && Some(replica.view()) == self.led_view(primary, group)
            })
    }
}
