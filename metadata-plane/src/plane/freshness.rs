//! The read index: proves that the local state includes every op that was acknowledged before a
//! request arrived. Reads and logins on any replica wait for it. In this file, "acknowledged" means
//! that a client got the reply, and not that a replica sent `PrepareOk`.
//!
//! The replica queries its peers after the request arrived. Once a quorum that includes the primary
//! has answered in the replica's view, no later view existed when the request arrived. Every
//! acknowledged op is then at or below the primary's commit point or the local head, and the state
//! is current once that op is applied. Requests that arrive together share one round of queries.
//!
//! A primary that is an Apache Iggy peer builds a state transfer offer for every query, so it is
//! not queried. The local head then replaces its commit point, which can miss an op whose prepare
//! is still in flight.

use std::collections::VecDeque;

use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};
use biplane_vsr::{Membership, PeerQuery, ReplicaSet, TransferStage};
use biplane_wire::{Op, Operation, PrepareHeader, StateTransferTargetHeader, View};

use super::MetadataPlane;
use crate::io::Output;

/// The timeout of a read index round in ticks. A request should not wait longer for one.
pub const FRESHNESS_TICKS: u64 = ticks_from_secs(1);
/// The interval after which an unanswered query is sent again.
const RESEND_TICKS: u64 = ticks_from_millis(100);

/// Whether the local state includes what the cluster had acknowledged at some moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Freshness {
    /// The state includes all of it.
    Current,
    /// The state lacks changes that are, or may be, acknowledged.
    Behind,
    /// No quorum has answered, and nothing shows that the state is behind.
    Unknown,
}

/// One round of queries to the peers.
struct ReadIndexRound {
    query: PeerQuery,
    began: u64,
    sent: Option<u64>,
    /// The peers that have answered as members in status Normal, in this replica's view.
    peers_in_view: ReplicaSet,
    /// The highest commit point among them.
    commit: Op,
    /// The local head when the round began. If this replica is the primary, it had acknowledged no
    /// op above it.
    head: Op,
}

/// The read index rounds of one replica, numbered from 1.
#[derive(Default)]
pub(super) struct ReadIndexRounds {
    /// The random base of the queries' nonces.
    seed: u64,
    view: View,
    /// The number of the last round that began.
    last: u64,
    /// The number of the last round whose op is applied.
    reached: u64,
    /// The round that waits for answers.
    asking: Option<ReadIndexRound>,
    /// Whether a request waits for round `last + 1`.
    is_wanted: bool,
    /// The rounds that a quorum has answered, each with the op that must be applied.
    answered: VecDeque<(u64, Op)>,
    /// The last tick at which the replica was in status Normal, without a state transfer.
    last_normal_tick: u64,
}

impl ReadIndexRounds {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            seed,
            ..Self::default()
        }
    }
}

impl MetadataPlane {
    /// Returns the read index round that a request arriving now must wait for.
    /// [`MetadataPlane::ask_peers`] starts it.
    pub fn next_round(&self) -> u64 {
        self.read_index_rounds.last + 1
    }

    /// Returns the last round that has shown the state to be current, or 0 before the first.
    pub fn confirmed_round(&self) -> u64 {
        self.read_index_rounds.reached
    }

    /// Starts the next read index round, as soon as the current one has ended.
    pub fn ask_peers(&mut self, out: &mut Vec<Output>) {
        if !self.halted {
            self.read_index_rounds.is_wanted = true;
            self.advance_rounds(out);
        }
    }

    /// Returns the result of `round`, or `None` while it may still show the state to be current. A
    /// caller that has waited for [`FRESHNESS_TICKS`] uses the estimate of [`MetadataPlane::doubt`]
    /// instead.
    pub fn freshness(&self, round: u64) -> Option<Freshness> {
        let is_alone = self.config.replica_count == 1 && self.replica.is_caught_up_primary();
        if is_alone || self.read_index_rounds.reached >= round {
            return Some(Freshness::Current);
        }
        let cannot_confirm = self.is_recovering()
            || self.is_cut_off()
            || !self.reaches_quorum()
            || self.ticks - self.read_index_rounds.last_normal_tick > FRESHNESS_TICKS;
        cannot_confirm.then(|| self.doubt())
    }

    /// Estimates the freshness from local knowledge, for when no quorum answers. Never returns
    /// `Current`.
    pub fn doubt(&self) -> Freshness {
        let mut unapplied = self.replica.commit_min().0 + 1..=self.replica.op_head().0;
        // Logins and logouts do not count as changes. An op that the log lacks may be one.
        let is_change = |op| {
            self.replica.log().get(Op(op)).is_none_or(|prepare| {
                let operation = prepare.header::<PrepareHeader>().operation();
                !matches!(operation, Operation::Register | Operation::Logout)
            })
        };
        let lacks_ops = !self.read_index_rounds.answered.is_empty()
            || self.replica.commit_max() > self.replica.op_head()
            || unapplied.any(is_change);
        if lacks_ops && !self.is_cut_off() {
            Freshness::Behind
        } else {
            Freshness::Unknown
        }
    }

    /// Records the frame if it answers the current round. Returns whether it does.
    pub(super) fn on_round_answer(&mut self, header: &StateTransferTargetHeader) -> bool {
        let Some(round) = &mut self.read_index_rounds.asking else {
            return false;
        };
        let Some(answer) = round.query.read(self.replica.config(), header) else {
            return false;
        };
        // At a first boot the primary waits until enough peers are members, and this answer may
        // show that its sender has become one.
        self.first_boot_members
            .on_answer(header.frame.replica(), &answer);
        let is_member = answer.membership == Membership::Member;
        if answer.is_normal && is_member && answer.view == self.read_index_rounds.view {
            round.peers_in_view.insert(header.frame.replica());
            round.commit = round.commit.max(answer.commit_max);
        }
        true
    }

    /// Starts, resends and completes rounds.
    pub(super) fn advance_rounds(&mut self, out: &mut Vec<Output>) {
        let replica = &self.replica;
        let rounds = &mut self.read_index_rounds;
        let now = self.ticks;
        let is_active = replica.is_normal() && replica.transfer_stage() == TransferStage::Idle;
        if !is_active || rounds.view != replica.view() {
            // A view change or a transfer may replace the ops that the rounds wait for, so start
            // over.
            rounds.is_wanted |= rounds.asking.take().is_some() || !rounds.answered.is_empty();
            rounds.answered.clear();
            rounds.view = replica.view();
        }
        if !is_active {
            return;
        }
        rounds.last_normal_tick = now;
        rounds
            .asking
            .take_if(|round| now - round.began > FRESHNESS_TICKS);
        while rounds.asking.is_some() || std::mem::take(&mut rounds.is_wanted) {
            let round = rounds.asking.get_or_insert_with(|| {
                rounds.last += 1;
                ReadIndexRound {
                    query: PeerQuery::new(rounds.seed.wrapping_add(rounds.last << 8)),
                    began: now,
                    sent: None,
                    peers_in_view: ReplicaSet::EMPTY,
                    commit: Op::ZERO,
                    head: replica.op_head(),
                }
            });
            // `missing` has the peers still to query. It is `None` once a quorum that includes the
            // primary has answered.
            if let Some(missing) = self
                .liveness
                .missing_from(round.peers_in_view, replica, now)
            {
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
            let op = if replica.leads() {
                round.head
            } else {
                round.commit.max(replica.op_head())
            };
            // Merge rounds that wait for the same op. The queue of a replica that cannot apply then
            // grows with the ops, and not with the requests.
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
