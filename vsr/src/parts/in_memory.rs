//! What only a replica with its log in memory keeps: its position, and whether it is a member.
//!
//! Such a replica restarts at a checkpoint of its owner. It is a *member*, and votes, only while it
//! remembers all that it acknowledged: after a clean stop, or once it holds the head of a view that
//! started since its crash.
//!
//! Its *position* is the last view whose starting head it has held, and the last op before the
//! first hole of its log. It acknowledges only what its position covers, so the highest position of
//! any quorum of members covers every committed op.
//!
//! A replica is *detached* while its plane's state is not the result of its log: the group has
//! continued without ops that it applied, or nothing says which ops made that state. It then takes
//! no prepare until the primary's state is installed.

use biplane_wire::{Op, ReplicaId, View};

use super::commit::Applied;
use super::views::Views;
use crate::log::{Log, chains};
use crate::peer_query::Position;
use crate::quorum::ReplicaSet;

/// How a replica became primary without a quorum of votes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ElectedByPosition {
    /// No quorum remembered its acknowledgements, so acknowledged ops may be lost.
    pub may_have_lost: bool,
    /// Every replica answered.
    pub was_complete: bool,
    /// The plane's state had no position, and is now the result of the applied op.
    pub has_new_base: bool,
}

/// Where a detached replica still stands if it has to lead.
#[derive(Clone, Copy, Debug)]
struct Base {
    view: View,
    applied: Applied,
}

#[derive(Clone, Copy, Debug)]
struct Disconnected {
    peer: ReplicaId,
    since: u64,
}

#[derive(Debug, Default)]
pub(crate) struct InMemory {
    /// The view of the position.
    view: View,
    /// Every op up to here is applied, or held and known to be of this view.
    held: Op,
    /// The view in which the replica started, while it may have forgotten acknowledgements.
    forgot_in: Option<View>,
    detached: Option<Box<Base>>,
    disconnected: Vec<Disconnected>,
    /// Disconnected peers that may still be connected to another replica.
    linked_elsewhere: ReplicaSet,
    /// Peers that stand behind another connected peer, and the tick until which that counts.
    /// They outlast a view whose head the replica did not get: its position does not outrank them.
    outranked: (ReplicaSet, u64),
    /// Tick at which the replica last stopped being normal.
    normal_until: u64,
    /// Tick since which it has had a quorum and no primary.
    quorum_since: Option<u64>,
    /// Tick from which it may pass on its turn as primary-elect again.
    may_pass_at: u64,
    /// Peers that the owner knows to hold positions too.
    pub(crate) current_peers: ReplicaSet,
    /// For [`crate::Replica::take_election`].
    pub(crate) elected: Option<ElectedByPosition>,
}

impl InMemory {
    /// A member whose position is of `view`, with the ops up to `commit_min` applied.
    pub(crate) fn new(view: View, commit_min: Op) -> Self {
        Self {
            view,
            held: commit_min,
            ..Self::default()
        }
    }

    /// The replica may have forgotten what it acknowledged in `view` or before.
    pub(crate) fn forget(&mut self, view: View) {
        self.forgot_in.get_or_insert(view);
    }

    pub(crate) fn is_member(&self) -> bool {
        self.forgot_in.is_none()
    }

    pub(crate) fn may_have_forgotten(&self, view: View) -> bool {
        self.forgot_in.is_some_and(|forgot_in| view <= forgot_in)
    }

    /// The plane's state stays the result of `applied` in `view`, whatever the log says from now.
    pub(crate) fn detach(&mut self, view: View, applied: Applied) {
        self.detached = Some(Box::new(Base { view, applied }));
    }

    /// The log was dropped.
    pub(crate) fn clear_position(&mut self) {
        self.view = View(0);
        self.held = Op::ZERO;
    }

    /// Ends the detachment; what was applied before it.
    pub(crate) fn attach(&mut self) -> Option<Applied> {
        self.detached.take().map(|base| base.applied)
    }

    pub(crate) fn is_detached(&self) -> bool {
        self.detached.is_some()
    }

    pub(crate) fn position(&self, log: &Log, applied: &Applied) -> Position {
        match &self.detached {
            Some(base) => Position::new(base.view, base.applied.op),
            None => Position::new(self.view, log.last_chained(applied.op, applied.identity)),
        }
    }

    /// Makes position and membership follow the log of a normal replica.
    pub(crate) fn advance(&mut self, log: &Log, applied: &Applied, views: &Views) {
        if self.is_detached() {
            return;
        }
        let mut held = self.held.max(applied.op);
        while let Some(next) = log.header(held.next())
            && (held > applied.op || applied.identity.is_none_or(|it| chains(next, it)))
        {
            held = held.next();
        }
        self.held = held;
        if views.start_head().is_some_and(|head| held >= head) {
            self.view = views.view();
            self.forgot_in = None;
            self.outranked = Default::default();
        }
    }

    pub(crate) fn covers(&self, view: View, op: Op) -> bool {
        !self.is_detached() && self.view == view && op <= self.held
    }

    /// Entries from `op` on have left the log, or are in doubt.
    pub(crate) fn cut(&mut self, op: Op) {
        self.held = self.held.min(Op(op.0 - 1));
    }

    /// A view starts, which has yet to confirm the entries above `commit_min`.
    pub(crate) fn begin_normal(&mut self, commit_min: Op) {
        self.cut(commit_min.next());
        self.quorum_since = None;
    }

    /// Outranked peers stay so for the `comparing_ticks` in which the replica compares them again.
    pub(crate) fn end_normal(&mut self, now: u64, comparing_ticks: u64) {
        self.normal_until = now;
        self.outranked.1 = now + comparing_ticks;
    }

    pub(crate) fn note_link(&mut self, peer: ReplicaId, is_connected: bool, now: u64) {
        self.disconnected.retain(|it| it.peer != peer);
        if !is_connected {
            self.disconnected.push(Disconnected { peer, since: now });
        }
    }

    pub(crate) fn set_linked_elsewhere(&mut self, peers: ReplicaSet, now: u64) {
        let before = std::mem::replace(&mut self.linked_elsewhere, peers);
        for link in self
            .disconnected
            .iter_mut()
            .filter(|link| before.contains(link.peer))
        {
            link.since = now;
        }
    }

    /// For how many ticks the replica was last normal while neither it nor a connected peer had a
    /// link to any of `peers`. They had no part in what was committed then.
    pub(crate) fn normal_without(&self, peers: ReplicaSet) -> u64 {
        let without = |peer| {
            let link = self.disconnected.iter().find(|link| link.peer == peer);
            let link = link.filter(|_| !self.linked_elsewhere.contains(peer));
            link.map_or(0, |link| self.normal_until.saturating_sub(link.since))
        };
        peers.iter().map(without).min().unwrap_or(0)
    }

    /// Ticks since a replica that is not normal last was, or since its start.
    pub(crate) fn without_primary(&self, now: u64) -> u64 {
        now.saturating_sub(self.normal_until)
    }

    pub(crate) fn note_outranked(&mut self, peers: ReplicaSet, until: u64) {
        self.outranked = (peers, until);
    }

    pub(crate) fn has_outranked(&self) -> bool {
        !self.outranked.0.is_empty()
    }

    pub(crate) fn is_outranked(&self, peer: ReplicaId, now: u64) -> bool {
        let (peers, until) = self.outranked;
        peers.contains(peer) && now < until
    }

    /// The replica has a quorum and no primary; for how many ticks that has been so.
    pub(crate) fn wait_with_quorum(&mut self, now: u64) -> u64 {
        now - *self.quorum_since.get_or_insert(now)
    }

    /// Whether the primary-elect may pass on its turn now, which it may once in `interval` ticks.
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
        log.forget(View(0));
        log.note_outranked(peers, 600);
        log.begin_normal(Op(1));
        log.end_normal(1_000, 600);
        assert!(log.is_outranked(behind, 1_599) && !log.is_outranked(behind, 1_600));
    }
}
