//! Keeps the frames of a deleted partition away from a new partition with the same id.
//!
//! Partition ids are reused, and a frame does not name its incarnation. Two mechanisms separate
//! them. `barriers` lets a partition use a link only once both ends have announced, in a barrier,
//! that they know of its creation. `view_floor` lets a new partition start at a view far above
//! those of its predecessors, which also works with Apache Iggy peers, which send no barriers.

mod barriers;
mod view_floor;

use biplane_journal::DiskCompletion;
use biplane_metadata_plane::state::topology::TopologyChange;
use biplane_vsr::Config;
use biplane_wire::View;

use self::barriers::Barriers;
pub(crate) use self::view_floor::ViewFloor;
use super::peers::{Peer, Peers};
use super::report::Condition;
use crate::{Output, shard};

/// The state of both mechanisms.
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

    /// Handles a change of the set of partitions (the *topology*). The queued frames of a deleted
    /// partition must be dropped before the next barrier.
    pub(super) fn on_topology_change(&mut self, change: &TopologyChange) {
        self.barriers.on_topology_change(change);
    }

    /// Records that all shards have reached this topology revision, and returns whether it is new.
    pub(super) fn on_revision(&mut self, revision: u64, out: &mut Vec<Output>) -> bool {
        self.barriers.set_own(revision, out)
    }

    /// Handles the completion of a write of the file that stores the view floor.
    pub(super) fn on_completion(&mut self, done: &DiskCompletion, now: u64) {
        self.view_floor.on_completion(done, now);
    }

    /// Sends the barriers that are due, and returns the messages that tell the shards which
    /// partitions may now use each link.
    pub(super) fn exchange_barriers(
        &mut self,
        peers: &mut Peers,
        config: &Config,
        now: u64,
        out: &mut Vec<Output>,
    ) -> Vec<shard::Input> {
        self.barriers.advance(peers, config, now, out)
    }

    /// Stores and reports `known`, the highest view that this node knows of any partition. Returns
    /// a higher view if a peer has reported one.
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
