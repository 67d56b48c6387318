//! How far the messages of the peers reach, by their own word.
//!
//! An offer of state takes a peer as long as hashing its segments does, and a peer that serves
//! others puts the request off. A query is answered at once. So the cold-start probe knows whether
//! an offer is worth waiting for, however long that takes. Older nodes do not say.

use biplane_vsr::{PeerQuery, Replica, ReplicaSet};
use biplane_wire::{ReplicaId, StateTransferTargetHeader};

use super::Group;
use crate::context::Context;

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
    pub(super) fn ask(&mut self, replica: &Replica, peer: ReplicaId, context: &mut Context<'_>) {
        let asked = self.asked.get_or_insert_with(|| {
            Box::new(Asked {
                query: PeerQuery::new(replica.config().seed ^ context.token() << 8),
                longer: ReplicaSet::EMPTY,
                longer_at: 0,
                shorter: ReplicaSet::EMPTY,
            })
        });
        // A link can be up while nothing passes.
        let silence = SILENT_TIMEOUTS * u64::from(context.node.timers.heartbeat);
        if context.now >= asked.longer_at + silence {
            asked.longer = ReplicaSet::EMPTY;
        }
        context.send(peer, asked.query.request(replica.config()));
    }

    /// Takes a peer's answer; `false` when the frame is something else. `own` is the offset after
    /// the last message here.
    pub(super) fn take_answer(
        &mut self,
        replica: &Replica,
        header: &StateTransferTargetHeader,
        own: u64,
        now: u64,
    ) -> bool {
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
        let longer = self
            .asked
            .as_ref()
            .map_or(ReplicaSet::EMPTY, |it| it.longer);
        longer.iter().for_each(|peer| self.note_no_more(peer));
    }

    /// Whether a peer that is connected has more.
    pub(super) fn has_longer(&self, absent: ReplicaSet) -> bool {
        let asked = self.asked.as_ref();
        asked.is_some_and(|asked| !asked.longer.minus(absent).is_empty())
    }

    /// The peers that work in this view and have no more.
    pub(super) fn shorter(&self) -> ReplicaSet {
        let asked = self.asked.as_ref();
        asked.map_or(ReplicaSet::EMPTY, |asked| asked.shorter)
    }
}

impl Group {
    /// Whether a peer that asks for state is put off because it may have more than this primary.
    /// One that was away during the probe is compared now: while the log has no messages, the
    /// primary can still take the longer run.
    pub(super) fn compares_with(&mut self, peer: ReplicaId, context: &mut Context<'_>) -> bool {
        let is_open = self.replica.leads() && self.is_open_ended() && !self.cold.is_looking();
        let extents = &mut self.cold.extents;
        if !is_open || extents.compared.contains(peer) {
            return false;
        }
        match extents.asked.as_ref() {
            Some(asked) if asked.longer.contains(peer) => self.cold.look_again(context.now),
            _ => extents.ask(&self.replica, peer, context),
        }
        true
    }
}
