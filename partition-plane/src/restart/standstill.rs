//! Noticing that a group whose log is in memory cannot go on with what its replicas have.
//!
//! After a quorum has lost its memory, the others may know of committed ops that none of them
//! holds, or hold ops that continue messages that none of them has. Time alone proves neither: an
//! isolated or slow replica would give up the last copy. The proof is a round of view changes in
//! which every replica had its turn and a quorum of `DoViewChange` messages. One that has
//! everything leads by then. If none does, they all restart in place when the round ends.
//!
//! A replica that has the ops but not the messages would win such a view change. So when no
//! connected peer has those messages it is *starved*: it steps down and declines its turns.

use biplane_vsr as vsr;
use biplane_wire::{Op, StateTransferTargetHeader};

use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::reasons::Divergence;

/// View change timeouts that a failed round waits longer for a replica that is down.
const ABSENT_TIMEOUTS: u64 = 12;

/// The search for messages that the log continues.
#[derive(Debug, Default)]
pub(crate) struct Standstill(Stage);

/// A query is judged at the tick that it carries, a view change timeout after it was sent.
#[derive(Debug, Default)]
enum Stage {
    /// No messages are missing, or no peer was asked for them yet.
    #[default]
    Idle,
    Asking(Box<(vsr::PeerQuery, u64)>),
    Starved(Box<(vsr::PeerQuery, u64)>),
}

impl Standstill {
    /// Takes a peer's answer; `false` when the frame is something else.
    pub(crate) fn take_answer(
        &mut self,
        header: &StateTransferTargetHeader,
        part: &Partition,
    ) -> bool {
        let (Stage::Asking(asked) | Stage::Starved(asked)) = &mut self.0 else {
            return false;
        };
        let standing = asked.0.read(part.replica.config(), header);
        let note = |standing| asked.0.note(header.frame.replica(), standing);
        standing.map(note).is_some()
    }

    /// `is_receiving` while a transfer is being fetched, or a purge or an install moves files.
    pub(crate) fn tick(
        &mut self,
        part: &mut Partition,
        is_receiving: bool,
        cx: &mut Context,
    ) -> Option<Divergence> {
        if part.state.persisted || !cx.is_replicated() {
            return None;
        }
        // A query would make an older node drop the offer that is being pulled from it. A backup
        // has its primary to wait for.
        let follows = part.replica.is_normal() && !part.replica.leads();
        if !part.state.lacks_messages() {
            if let Stage::Starved(_) = std::mem::take(&mut self.0) {
                part.replica.set_partial(false);
            }
        } else if !follows && !is_receiving {
            self.ask_peers(part, cx);
        }
        let (replica, round) = (&part.replica, part.replica.failed_round()?);
        let timeouts = u64::from(cx.identity.replica_count) + ABSENT_TIMEOUTS;
        let waited = round.ticks >= timeouts * u64::from(cx.timers.view_change_status);
        let has_log = replica.op_head().max(replica.commit_max()) > Op::ZERO;
        let is_stuck = (round.is_complete || waited) && (has_log || replica.is_partial());
        is_stuck.then_some(Divergence::Standstill)
    }

    /// Asks the peers, again and again, how far their messages reach.
    fn ask_peers(&mut self, part: &mut Partition, cx: &mut Context) {
        let peers = vsr::ReplicaSet::all(cx.identity.replica_count).without(cx.identity.replica);
        let peers = peers.minus(cx.absent);
        // An older node does not say, and gets its turn to lead.
        let is_short = |extent| part.state.unapplied.begins_beyond(extent);
        let all_short = |query: &vsr::PeerQuery| {
            !peers.is_empty() && query.answers().all(|it| it.extent.is_none_or(is_short))
        };
        let is_starved = match &self.0 {
            Stage::Idle => false,
            Stage::Asking(asked) | Stage::Starved(asked) if cx.now < asked.1 => return,
            Stage::Asking(asked) => {
                let is_complete = peers.minus(asked.0.answered()).is_empty();
                is_complete && all_short(&asked.0) && !part.replica.is_partial()
            }
            Stage::Starved(asked) => all_short(&asked.0),
        };
        if is_starved != matches!(self.0, Stage::Starved(_)) {
            part.replica.set_partial(is_starved);
        }
        if is_starved {
            part.replica.step_down(&mut part.state, &mut cx.scratch.vsr);
        }
        let query = part.new_query(cx);
        for peer in peers.iter() {
            cx.send(peer, query.request(part.replica.config()));
        }
        let asked = Box::new((query, cx.now + u64::from(cx.timers.view_change_status)));
        self.0 = if is_starved {
            Stage::Starved(asked)
        } else {
            Stage::Asking(asked)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::partition;

    #[test]
    fn silent_peers_are_asked_again_and_prove_nothing() {
        let ((mut part, mut cx), mut standstill) = (partition(3), Standstill::default());
        part.state.unapplied.batch(Op(1), 5, 6);
        for (ticks, frames) in [(0, 2), (0, 2), (cx.timers.view_change_status, 4)] {
            cx.now += u64::from(ticks);
            assert_eq!(standstill.tick(&mut part, false, &mut cx), None);
            assert!(cx.out.len() == frames && !part.replica.is_partial());
        }
    }
}
