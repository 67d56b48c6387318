//! Decides whether a replica is up to date enough to answer a read.
//!
//! A backup may lag behind acknowledged writes. A *read barrier*, here just "barrier", queries the
//! primary for its commit point and makes the read wait until the backup has applied it, like
//! Raft's read index. This file also has the primary's answer to that query;
//! `plane/read_barriers.rs` tracks the waiting reads.

use biplane_vsr::{ReplicaSet, Status};
use biplane_wire::{Op, ReplicaId, RequestStateTransferHeader};

use super::Group;
use crate::node::context::Context;

/// Which acknowledged writes a read must see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Recency {
    /// The writes from before this replica opened. Once it has them, no read waits.
    Start,
    /// The writes from before the read arrived. A backup asks the primary each time.
    Arrival,
}

/// What a partition's replica has learnt of its lag since it opened.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LagStatus {
    #[default]
    Unknown,
    /// The first heartbeat named this commit point.
    FirstHeartbeat(Op),
    /// The last barrier ended with the replica up to date.
    CaughtUp,
    /// The last barrier ran out of time.
    TimedOut,
}

impl LagStatus {
    pub(super) fn on_heartbeat(&mut self, commit: Op) {
        if *self == Self::Unknown {
            *self = Self::FirstHeartbeat(commit);
        }
    }
}

/// Returns the connected peers that understand peer queries. An Apache Iggy peer would mistake each
/// query for a state transfer request, and build an offer.
fn answering_peers(cx: &Context) -> ReplicaSet {
    // The host names the peers that start a state transfer as soon as repair finds an op gone.
    // Others have shown on their link that their release keeps checkpoints. Either is evidence that
    // a peer is not an Apache Iggy peer.
    let know_queries = cx.peers.quick_to_transfer.union(cx.peers.current_release());
    know_queries.minus(cx.peers.disconnected())
}

impl Group {
    /// Whether a read might miss writes, and waiting could change that.
    pub(crate) fn needs_barrier(&self, recency: Recency, cx: &Context) -> bool {
        let replica = &self.part.replica;
        if !cx.has_peers() || cx.is_cut_off {
            return false;
        }
        match (recency, self.lag_status) {
            // A new primary must first apply the ops that its view inherited.
            _ if replica.is_primary() => recency == Recency::Arrival && !replica.has_applied_view(),
            (Recency::Start, LagStatus::FirstHeartbeat(commit)) => !self.can_read_through(commit),
            (Recency::Start, LagStatus::CaughtUp | LagStatus::TimedOut) => false,
            // After a timeout, do not make every read wait in vain while the cause lasts.
            (_, LagStatus::TimedOut) => {
                self.primary_to_ask(cx).is_some() && !self.has_unreliable_data()
            }
            _ => true,
        }
    }

    /// Whether reads here see `op`, and all that the primaries of earlier views acknowledged.
    pub(crate) fn can_read_through(&self, op: Op) -> bool {
        let replica = &self.part.replica;
        replica.commit_min() >= op && replica.has_applied_view() && !self.has_unreliable_data()
    }

    /// Returns the peers that a read barrier queries. A recovering replica does not know the
    /// primary, so it asks all of them, and the primary answers with a heartbeat. Otherwise the
    /// replica would learn its view only from its first probe, which it sends after a delay as long
    /// as the read's timeout.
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

    pub(crate) fn set_lag_status(&mut self, lag_status: LagStatus) {
        self.lag_status = lag_status;
    }

    /// Tells a backup which op its read must wait for, and sends the commit point so that the
    /// backup can apply it.
    pub(super) fn answer_read_query(
        &mut self,
        from: ReplicaId,
        request: &RequestStateTransferHeader,
        cx: &mut Context,
    ) {
        let replica = &mut self.part.replica;
        // A poll with auto-commit is answered before its offset store commits, so the read must
        // wait for the whole log.
        let op = if self.clients.has_auto_commits() {
            replica.op_head()
        } else {
            replica.commit_max()
        };
        replica.broadcast_commit_now(&mut cx.scratch.vsr);
        if let Some(answer) = replica.answer_read_query(request, op) {
            cx.send(&self.part.spec, from, answer);
        }
    }
}
