//! Whether a replica is recent enough for a read, and the primary's side of a read barrier.

use biplane_vsr::{ReplicaSet, Status};
use biplane_wire::{Op, ReplicaId, RequestStateTransferHeader};

use super::Group;
use crate::node::context::Context;

/// Which acknowledged writes a read must see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Recency {
    /// Those from before this replica opened. Once it has them, no read waits.
    Start,
    /// Those from before the read arrived. A backup asks the primary each time.
    Arrival,
}

/// What a replica has learnt of its lag since it opened.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contact {
    #[default]
    None,
    /// The first heartbeat named this commit point.
    Heard(Op),
    /// The last barrier ended with the replica up to date.
    CaughtUp,
    /// The last barrier ran out of time.
    TimedOut,
}

impl Contact {
    pub(super) fn hear(&mut self, commit: Op) {
        if *self == Self::None {
            *self = Self::Heard(commit);
        }
    }
}

/// A peer that knows no queries is never asked, because it would build an offer each time.
fn answering_peers(cx: &Context) -> ReplicaSet {
    let know_queries = cx.peers.eager.union(cx.peers.current());
    know_queries.minus(cx.peers.absent())
}

impl Group {
    /// Whether a read lacks writes, or may, and waiting can help it.
    pub(crate) fn needs_barrier(&self, recency: Recency, cx: &Context) -> bool {
        let replica = &self.part.replica;
        if !cx.is_replicated() || cx.is_cut_off {
            return false;
        }
        match (recency, self.contact) {
            _ if replica.is_primary() => recency == Recency::Arrival && !replica.has_applied_view(),
            (Recency::Start, Contact::Heard(commit)) => !self.has_reached(commit),
            (Recency::Start, Contact::CaughtUp | Contact::TimedOut) => false,
            // While the cause lasts, every further read would wait in vain too.
            (_, Contact::TimedOut) => self.primary_to_ask(cx).is_some() && !self.is_unreliable(),
            _ => true,
        }
    }

    /// Whether reads here see `op`, and all that the primaries of earlier views acknowledged.
    pub(crate) fn has_reached(&self, op: Op) -> bool {
        let replica = &self.part.replica;
        replica.commit_min() >= op && replica.has_applied_view() && !self.is_unreliable()
    }

    /// A recovering replica asks every peer. The primary answers with a heartbeat, without which
    /// the first probe would wait for as long as the read does.
    pub(crate) fn peers_to_ask(&self, cx: &Context) -> ReplicaSet {
        let replica = &self.part.replica;
        match replica.status().status {
            Status::Recovering => answering_peers(cx).without(replica.config().replica),
            _ => self.primary_to_ask(cx).into_iter().collect(),
        }
    }

    fn primary_to_ask(&self, cx: &Context) -> Option<ReplicaId> {
        let replica = &self.part.replica;
        let reachable = answering_peers(cx);
        let is_backup = replica.is_normal() && !replica.leads();
        Some(replica.primary()).filter(|primary| is_backup && reachable.contains(*primary))
    }

    pub(crate) fn note_contact(&mut self, contact: Contact) {
        self.contact = contact;
    }

    /// Names the op that a backup's read waits for, and sends the heartbeat that lets it apply.
    pub(super) fn answer_read_query(
        &mut self,
        from: ReplicaId,
        request: &RequestStateTransferHeader,
        cx: &mut Context,
    ) {
        let replica = &mut self.part.replica;
        // A poll with auto-commit is answered before its store commits.
        let op = match self.clients.has_auto_commits() {
            true => replica.op_head(),
            false => replica.commit_max(),
        };
        replica.broadcast_commit_now(&mut cx.scratch.vsr);
        if let Some(answer) = replica.answer_read_query(request, op) {
            cx.send(&self.part.spec, from, answer);
        }
    }
}
