//! How far the messages of the peers reach, by their own word.
//!
//! An offer of state takes a peer as long as hashing its segments does, and a peer that serves
//! others puts the request off. A query is answered at once. So the cold-start probe knows whether
//! an offer is worth waiting for, however long that takes. Older nodes do not say.

use biplane_vsr::{PeerQuery, ReplicaSet};
use biplane_wire::{ReplicaId, StateTransferTargetHeader};

use crate::log::partition::Partition;
use crate::node::context::Context;

/// Heartbeat timeouts after which a peer that has fallen silent is not waited for.
const SILENT_TIMEOUTS: u64 = 2;

/// The latest answers of the peers in this view.
#[derive(Debug, Default)]
pub(super) struct Extents {
    asked: Option<Box<Asked>>,
    /// Peers that have no more, in whatever view, or cannot say.
    compared: ReplicaSet,
}

#[derive(Debug)]
struct Asked {
    query: PeerQuery,
    /// Peers that have more messages than this replica had when they answered.
    longer: ReplicaSet,
    /// Tick at which one of them last said so.
    longer_at: u64,
    /// Peers that work in this view and have no more.
    shorter: ReplicaSet,
}

impl Extents {
    pub(super) fn ask(&mut self, part: &Partition, peer: ReplicaId, cx: &mut Context) {
        let asked = self.asked.get_or_insert_with(|| {
            Box::new(Asked {
                query: part.new_query(cx),
                longer: ReplicaSet::EMPTY,
                longer_at: 0,
                shorter: ReplicaSet::EMPTY,
            })
        });
        // A link can be up while nothing passes.
        let silence = SILENT_TIMEOUTS * u64::from(cx.timers.heartbeat);
        if cx.now >= asked.longer_at + silence {
            asked.longer = ReplicaSet::EMPTY;
        }
        cx.send(peer, asked.query.request(part.replica.config()));
    }

    /// Takes a peer's answer; `false` when the frame is something else.
    pub(super) fn take_answer(
        &mut self,
        header: &StateTransferTargetHeader,
        part: &Partition,
        now: u64,
    ) -> bool {
        let (replica, own) = (&part.replica, part.state.committed_next);
        let Some(asked) = &mut self.asked else {
            return false;
        };
        let Some(standing) = asked.query.read(replica.config(), header) else {
            return false;
        };
        let peer = header.frame.replica();
        asked.longer.remove(peer);
        asked.shorter.remove(peer);
        if standing.extent.is_some_and(|extent| extent > own) {
            asked.longer.insert(peer);
            asked.longer_at = now;
            return true;
        }
        if standing.extent.is_some() && standing.is_normal && standing.view == replica.view() {
            asked.shorter.insert(peer);
        }
        self.compared.insert(peer);
        true
    }

    /// A peer has offered nothing worth taking, or refused for good.
    pub(super) fn note_no_more(&mut self, peer: ReplicaId) {
        self.compared.insert(peer);
        if let Some(asked) = &mut self.asked {
            asked.longer.remove(peer);
        }
    }

    /// The primary goes on without the messages of those that have more.
    pub(super) fn pass_over_all(&mut self) {
        self.longer().iter().for_each(|it| self.note_no_more(it));
    }

    /// The peers that have more.
    pub(super) fn longer(&self) -> ReplicaSet {
        let asked = self.asked.as_ref();
        asked.map_or(ReplicaSet::EMPTY, |asked| asked.longer)
    }

    /// The peers that work in this view and have no more.
    pub(super) fn shorter(&self) -> ReplicaSet {
        let asked = self.asked.as_ref();
        asked.map_or(ReplicaSet::EMPTY, |asked| asked.shorter)
    }

    /// Whether a peer has no more, or cannot say.
    pub(super) fn is_compared(&self, peer: ReplicaId) -> bool {
        self.compared.contains(peer)
    }
}
