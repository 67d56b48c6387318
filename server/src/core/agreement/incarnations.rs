//! Keeps the incarnations of a partition apart.

mod barriers;
mod view_floor;

use biplane_journal::DiskCompletion;
use biplane_metadata_plane::state::topology::TopologyChange;
use biplane_vsr::Config;
use biplane_wire::View;

use self::barriers::Barriers;
pub(in crate::core) use self::view_floor::ViewFloor;
use super::peers::{Peer, Peers};
use super::report::Condition;
use crate::core::{Output, shard};

pub(super) struct Incarnations {
    barriers: Barriers,
    view_floor: ViewFloor,
}

impl Incarnations {
    pub(super) fn new(view_floor: ViewFloor) -> Self {
        Self {
            barriers: Barriers::default(),
            view_floor,
        }
    }

    pub(super) fn on_topology_change(&mut self, change: &TopologyChange) {
        self.barriers.on_topology_change(change);
    }

    pub(super) fn on_revision(&mut self, revision: u64, out: &mut Vec<Output>) -> bool {
        self.barriers.set_own(revision, out)
    }

    pub(super) fn on_completion(&mut self, done: &DiskCompletion, now: u64) {
        self.view_floor.on_completion(done, now);
    }

    pub(super) fn exchange_barriers(
        &mut self,
        peers: &mut Peers,
        config: &Config,
        now: u64,
        out: &mut Vec<Output>,
    ) -> Vec<shard::Input> {
        self.barriers.advance(peers, config, now, out)
    }

    pub(super) fn share_view_floor(
        &mut self,
        known: View,
        peers: &Peers,
        own: &mut Condition,
        now: u64,
        out: &mut Vec<Output>,
    ) -> Option<View> {
        out.extend(self.view_floor.raise(known, now).map(Output::Disk));
        own.view_floor = self.view_floor.stored().0;
        let conditions = peers.iter().filter_map(Peer::condition);
        let reported = conditions.map(|condition| View(condition.view_floor)).max();
        reported.filter(|reported| *reported > known)
    }

    pub(super) fn check_invariants(&self, own: Condition) {
        assert!(
            own.view_floor <= self.view_floor.stored().0,
            "a reported view floor is durable"
        );
    }
}
