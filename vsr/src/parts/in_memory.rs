//! The extra state of a replica whose log is only in memory: its position, whether it is a member,
//! and what it knows about absent peers. An election by position needs it, because a crash loses
//! acknowledged ops.
//!
//! Such a replica restarts at a checkpoint that its caller saved. It is a *member*, and votes, only
//! while it remembers all that it acknowledged: after a clean stop, or once its log reaches the
//! head of a `StartView` that is newer than its crash.
//!
//! Its *position* is a view and an op. The view is the last one in which its log reached the head
//! with which that view started. The op is the last one before the first hole. It acknowledges only
//! ops that its position covers, so the highest position in any quorum of members covers every
//! committed op.
//!
//! A replica is *detached* while its plane's state is not the result of its log: the group has
//! continued without ops that it applied, or it is unknown which ops produced that state. It then
//! accepts no prepare until the primary's state is installed.

use biplane_wire::{Op, PrepareHeader, ReplicaId, View};

use super::commit::Applied;
use super::views::Views;
use crate::log::{Log, has_parent};
use crate::mutation::mutated;
use crate::peer_query::Position;
use crate::quorum::ReplicaSet;

/// The result of an election by position or of a forced lead, in which a replica became primary
/// without merging `DoViewChange` messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ElectedByPosition {
    /// Whether acknowledged ops may be lost, because too few replicas remembered their
    /// acknowledgements.
    pub may_have_lost: bool,
    /// Whether every replica answered.
    pub was_complete: bool,
    /// Whether it was unknown which ops had produced the plane's state. The replica has then
    /// invented an applied op, its *base*, and treats the state as the result of that op.
    pub has_new_base: bool,
}

/// The view and applied op that a replica had when it detached. They are its position in an
/// election.
#[derive(Clone, Copy, Debug)]
struct DetachedState {
    view: View,
    applied: Applied,
}

/// A disconnected peer, and the tick from which its absence counts.
#[derive(Clone, Copy, Debug)]
struct Disconnected {
    peer: ReplicaId,
    since: u64,
}

#[derive(Debug, Default)]
pub(crate) struct InMemory {
    /// The view of the position.
    view: View,
    /// Every op up to here is applied, or is in the log and verified in this view.
    contiguous_op: Op,
    /// The view in which the replica restarted or detached, while it may have forgotten
    /// acknowledgements. It is `None` for a member.
    forgot_in: Option<View>,
    detached: Option<Box<DetachedState>>,
    disconnected: Vec<Disconnected>,
    /// The disconnected peers that may still be connected to another replica.
    linked_elsewhere: ReplicaSet,
    /// The *outranked* peers: those whose position is below that of another connected peer, so that
    /// this replica must not help to elect them. The number is the tick until which that applies.
    /// They stay outranked after a view whose head this replica did not reach, because its own
    /// position does not yet show that they are behind.
    outranked: (ReplicaSet, u64),
    /// The tick at which the replica last left status Normal.
    normal_until: u64,
    /// The tick since which the replica has had a quorum of answers and no primary.
    quorum_since: Option<u64>,
    /// The tick from which the replica may again give up its turn as primary-elect, by moving to a
    /// view whose primary has a higher position.
    may_pass_at: u64,
    /// The peers that the caller knows to track positions too.
    pub(crate) peers_with_positions: ReplicaSet,
    /// See [`Resume::is_last`](crate::Resume::is_last).
    pub(crate) is_last: Option<fn(&PrepareHeader) -> bool>,
}

impl InMemory {
    /// Creates the state of a member whose position is in `view`, with the ops up to `commit_min`
    /// applied.
    pub(crate) fn new(view: View, commit_min: Op) -> Self {
        Self {
            view,
            contiguous_op: commit_min,
            ..Self::default()
        }
    }

    /// Ends membership: the replica may have forgotten what it acknowledged in `view` or before.
    pub(crate) fn end_membership(&mut self, view: View) {
        self.forgot_in.get_or_insert(view);
    }

    pub(crate) fn is_member(&self) -> bool {
        self.forgot_in.is_none()
    }

    pub(crate) fn may_have_forgotten(&self, view: View) -> bool {
        self.forgot_in.is_some_and(|forgot_in| view <= forgot_in)
    }

    /// Detaches the replica. The plane's state stays the result of `applied` in `view`, whatever
    /// happens to the log.
    pub(crate) fn detach(&mut self, view: View, applied: Applied) {
        self.detached = Some(Box::new(DetachedState { view, applied }));
    }

    /// Resets the position after the log was dropped.
    pub(crate) fn clear_position(&mut self) {
        self.view = View(0);
        self.contiguous_op = Op::ZERO;
    }

    /// Ends the detachment. Returns the op that was applied when it began.
    pub(crate) fn attach(&mut self) -> Option<Applied> {
        self.detached.take().map(|base| base.applied)
    }

    pub(crate) fn is_detached(&self) -> bool {
        self.detached.is_some()
    }

    pub(crate) fn position(&self, log: &Log, applied: &Applied) -> Position {
        match &self.detached {
            Some(base) => Position::new(base.view, base.applied.op),
            None => Position::new(self.view, log.hash_chain_end(applied.op, applied.identity)),
        }
    }

    /// Advances the position of a Normal replica along its log. The replica becomes a member when
    /// it reaches the head with which the view started.
    pub(crate) fn advance(&mut self, log: &Log, applied: &Applied, views: &Views) {
        if self.is_detached() {
            return;
        }
        let mut contiguous_op = self.contiguous_op.max(applied.op);
        while let Some(next) = log.header(contiguous_op.next())
            && (contiguous_op > applied.op
                || applied.identity.is_none_or(|it| has_parent(next, it)))
            && (!self.ends_at(contiguous_op, log, applied) || mutated!(MemoryPassesSwitch))
        {
            contiguous_op = contiguous_op.next();
        }
        self.contiguous_op = contiguous_op;
        if views
            .head_at_view_start()
            .is_some_and(|head| contiguous_op >= head)
        {
            self.view = views.view();
            self.forgot_in = None;
            self.outranked = Default::default();
        }
    }

    /// Whether `op` is the last one that a log in memory may have.
    pub(crate) fn ends_at(&self, op: Op, log: &Log, applied: &Applied) -> bool {
        let of_applied = applied.header.as_ref().filter(|_| op == applied.op);
        let header = log.header(op).or(of_applied);
        header
            .zip(self.is_last)
            .is_some_and(|(it, is_last)| is_last(it))
    }

    /// Whether the position includes `op` of `view`, so that the replica may acknowledge it.
    pub(crate) fn position_covers(&self, view: View, op: Op) -> bool {
        !self.is_detached() && self.view == view && op <= self.contiguous_op
    }

    /// Records that the entries from `op` on were removed from the log, or are no longer verified.
    pub(crate) fn on_truncated(&mut self, op: Op) {
        self.contiguous_op = self.contiguous_op.min(Op(op.0 - 1));
    }

    /// Records that a view starts. The entries above `commit_min` have yet to be verified in it.
    pub(crate) fn begin_normal(&mut self, commit_min: Op) {
        self.on_truncated(commit_min.next());
        self.quorum_since = None;
    }

    /// Records that the replica leaves status Normal. Outranked peers stay so for another
    /// `ranking_ticks`, in which the replica compares their positions again.
    pub(crate) fn end_normal(&mut self, now: u64, ranking_ticks: u64) {
        self.normal_until = now;
        self.outranked.1 = now + ranking_ticks;
    }

    pub(crate) fn record_link(&mut self, peer: ReplicaId, is_connected: bool, now: u64) {
        self.disconnected.retain(|it| it.peer != peer);
        if !is_connected {
            self.disconnected.push(Disconnected { peer, since: now });
        }
    }

    pub(crate) fn set_linked_elsewhere(&mut self, peers: ReplicaSet, now: u64) {
        let before = std::mem::replace(&mut self.linked_elsewhere, peers);
        // A peer that was linked to another replica until now may have acknowledged ops, so its
        // absence counts only from now.
        for link in self
            .disconnected
            .iter_mut()
            .filter(|link| before.contains(link.peer))
        {
            link.since = now;
        }
    }

    /// Returns for how many ticks, at the end of its last period in status Normal, neither the
    /// replica nor a connected peer had a link to any of `peers`. Those peers acknowledged none of
    /// the ops committed then.
    pub(crate) fn ticks_normal_without(&self, peers: ReplicaSet) -> u64 {
        let without = |peer| {
            let link = self.disconnected.iter().find(|link| link.peer == peer);
            let link = link.filter(|_| !self.linked_elsewhere.contains(peer));
            link.map_or(0, |link| self.normal_until.saturating_sub(link.since))
        };
        peers.iter().map(without).min().unwrap_or(0)
    }

    /// Returns the ticks since the replica was last Normal, or since its start.
    pub(crate) fn ticks_without_primary(&self, now: u64) -> u64 {
        now.saturating_sub(self.normal_until)
    }

    pub(crate) fn set_outranked(&mut self, peers: ReplicaSet, until: u64) {
        self.outranked = (peers, until);
    }

    pub(crate) fn has_outranked(&self) -> bool {
        !self.outranked.0.is_empty()
    }

    pub(crate) fn is_outranked(&self, peer: ReplicaId, now: u64) -> bool {
        let (peers, until) = self.outranked;
        peers.contains(peer) && now < until
    }

    /// Records that the replica has a quorum of answers and no primary. Returns for how many ticks
    /// that has been so.
    pub(crate) fn wait_with_quorum(&mut self, now: u64) -> u64 {
        now - *self.quorum_since.get_or_insert(now)
    }

    /// Whether the primary-elect may give up its turn now. It may do so once in `interval` ticks.
    pub(crate) fn try_pass_turn(&mut self, now: u64, interval: u64) -> bool {
        let may_pass = now >= self.may_pass_at;
        if may_pass {
            self.may_pass_at = now + interval;
        }
        may_pass
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_stays_outranked_after_a_view_that_ended_before_its_head_came() {
        let behind = ReplicaId(1);
        let mut peers = ReplicaSet::EMPTY;
        peers.insert(behind);
        let mut log = InMemory::new(View(0), Op(1));
        log.end_membership(View(0));
        log.set_outranked(peers, 600);
        log.begin_normal(Op(1));
        log.end_normal(1_000, 600);
        assert!(log.is_outranked(behind, 1_599) && !log.is_outranked(behind, 1_600));
    }
}
