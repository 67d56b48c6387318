//! Whether the state here holds everything that was acknowledged before a request arrived.
//!
//! This is a read index. The replica queries its peers after the request arrived. Once a quorum
//! that includes the primary has answered in the replica's view, no later view existed when the
//! request arrived, and every acknowledged op is at or below the primary's commit point or the head
//! here. The state is current once that op is applied. Requests that arrive together share a round.
//!
//! An older primary builds an offer for every query, so it is not asked; the head here stands in
//! for its commit point. An op whose prepare is still on its way can then be missed.

use std::collections::VecDeque;

use biplane_vsr::{Membership, PeerQuery, ReplicaSet, TransferStage};
use biplane_wire::{Op, Operation, PrepareHeader, StateTransferTargetHeader, View};

use super::MetadataPlane;
use crate::io::Output;

/// Ticks after which a round is given up, and a request should stop waiting for one.
pub const FRESHNESS_TICKS: u64 = 100;
/// Ticks after which a peer is asked again.
const RESEND_TICKS: u64 = 10;

/// How the state here relates to what the cluster had acknowledged at some moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Freshness {
    /// It holds all of it.
    Current,
    /// It lacks changes that are, or may be, acknowledged.
    Behind,
    /// No quorum can tell.
    Unknown,
}

/// One query of the peers.
struct Round {
    query: PeerQuery,
    began: u64,
    sent: Option<u64>,
    /// Peers that are at work in the view.
    followers: ReplicaSet,
    /// The highest commit point among them.
    commit: Op,
    /// The head here when it began. A primary has acknowledged nothing above.
    head: Op,
}

/// The rounds of one replica, numbered from 1.
#[derive(Default)]
pub(super) struct Rounds {
    seed: u64,
    view: View,
    /// Number of the last round that began, and of the last one whose op is applied.
    last: u64,
    reached: u64,
    asking: Option<Round>,
    /// A request waits for round `last + 1`.
    is_wanted: bool,
    /// Answered rounds and the op that each waits for.
    answered: VecDeque<(u64, Op)>,
    /// The last tick at which the replica was at work in a view.
    worked_at: u64,
}

impl Rounds {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            seed,
            ..Self::default()
        }
    }
}

impl MetadataPlane {
    /// The round that a request arriving now waits for. [`MetadataPlane::ask_peers`] starts it.
    pub fn next_round(&self) -> u64 {
        self.rounds.last + 1
    }

    /// The last round that has shown the state to be current; 0 before the first.
    pub fn confirmed_round(&self) -> u64 {
        self.rounds.reached
    }

    /// Starts the next round, as soon as the present one has ended.
    pub fn ask_peers(&mut self, out: &mut Vec<Output>) {
        if !self.halted {
            self.rounds.is_wanted = true;
            self.advance_rounds(out);
        }
    }

    /// What `round` has shown; `None` while it may still show the state to be current. A caller
    /// that has waited for [`FRESHNESS_TICKS`] takes [`MetadataPlane::doubt`] instead.
    pub fn freshness(&self, round: u64) -> Option<Freshness> {
        let is_alone = self.config.replica_count == 1 && self.replica.is_caught_up_primary();
        if is_alone || self.rounds.reached >= round {
            return Some(Freshness::Current);
        }
        let is_hopeless = self.is_recovering()
            || self.is_cut_off()
            || !self.contact.reaches_quorum(&self.replica)
            || self.ticks - self.rounds.worked_at > FRESHNESS_TICKS;
        is_hopeless.then(|| self.doubt())
    }

    /// What is known without an answer of the peers.
    pub fn doubt(&self) -> Freshness {
        let mut unapplied = self.replica.commit_min().0 + 1..=self.replica.op_head().0;
        let is_change = |op| {
            self.replica.log().get(Op(op)).is_none_or(|prepare| {
                let operation = prepare.header::<PrepareHeader>().operation();
                !matches!(operation, Operation::Register | Operation::Logout)
            })
        };
        let lacks_ops = !self.rounds.answered.is_empty()
            || self.replica.commit_max() > self.replica.op_head()
            || unapplied.any(is_change);
        match lacks_ops && !self.is_cut_off() {
            true => Freshness::Behind,
            false => Freshness::Unknown,
        }
    }

    /// Whether the frame answers the present round.
    pub(super) fn take_round_answer(&mut self, header: &StateTransferTargetHeader) -> bool {
        let Some(round) = &mut self.rounds.asking else {
            return false;
        };
        let Some(standing) = round.query.read(self.replica.config(), header) else {
            return false;
        };
        self.founding.hear(header.frame.replica(), &standing);
        let is_member = standing.membership == Membership::Member;
        if standing.is_normal && is_member && standing.view == self.rounds.view {
            round.followers.insert(header.frame.replica());
            round.commit = round.commit.max(standing.commit_max);
        }
        true
    }

    pub(super) fn advance_rounds(&mut self, out: &mut Vec<Output>) {
        let (replica, rounds, now) = (&self.replica, &mut self.rounds, self.ticks);
        let is_working = replica.is_normal() && replica.transfer_stage() == TransferStage::Idle;
        if !is_working || rounds.view != replica.view() {
            // The ops that rounds wait for may be replaced.
            rounds.is_wanted |= rounds.asking.take().is_some() || !rounds.answered.is_empty();
            rounds.answered.clear();
            rounds.view = replica.view();
        }
        if !is_working {
            return;
        }
        rounds.worked_at = now;
        rounds
            .asking
            .take_if(|round| now - round.began > FRESHNESS_TICKS);
        while rounds.asking.is_some() || std::mem::take(&mut rounds.is_wanted) {
            let round = rounds.asking.get_or_insert_with(|| {
                rounds.last += 1;
                Round {
                    query: PeerQuery::new(rounds.seed.wrapping_add(rounds.last << 8)),
                    began: now,
                    sent: None,
                    followers: ReplicaSet::EMPTY,
                    commit: Op::ZERO,
                    head: replica.op_head(),
                }
            });
            if let Some(missing) = self.contact.missing_from(round.followers, replica, now) {
                if round.sent.is_none_or(|sent| now - sent >= RESEND_TICKS) {
                    round.sent = Some(now);
                    let message = round.query.request(replica.config());
                    let send = |to| Output::Send {
                        to,
                        message: message.clone(),
                    };
                    out.extend(missing.iter().map(send));
                }
                break;
            }
            let op = match replica.leads() {
                true => round.head,
                false => round.commit.max(replica.op_head()),
            };
            // A replica that cannot apply keeps one entry for each op, not for each request.
            if rounds.answered.back().is_some_and(|(_, last)| *last == op) {
                rounds.answered.pop_back();
            }
            rounds.answered.push_back((rounds.last, op));
            rounds.asking = None;
        }
        while let Some(&(round, op)) = rounds.answered.front()
            && op <= replica.commit_min()
        {
            rounds.reached = round;
            rounds.answered.pop_front();
        }
    }
}
