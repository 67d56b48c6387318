//! Noticing that a group whose log is in memory cannot go on with what its replicas have.
//!
//! After a quorum has lost its memory, the others may know of committed ops that none of them
//! holds, or hold ops that continue messages that none of them has. Time alone proves neither: an
//! isolated or slow replica would give up the last copy. The proof is a round of view changes in
//! which every replica had its turn and a quorum of votes. One that has everything leads by then.
//! If none does, they all restart in place when the round ends.
//!
//! A replica that has the ops but not the messages would win such a view change. So when no
//! connected peer has those messages it is *starved*: it steps down and declines its turns.

use biplane_state_transfer::Stage;
use biplane_vsr as vsr;
use biplane_wire::{Op, StateTransferTargetHeader};

use super::Group;
use crate::context::Context;
use crate::options::LossCause;

/// View change timeouts that a failed round waits longer for a replica that is down.
const ABSENT_TIMEOUTS: u64 = 12;
/// View change timeouts for which messages are missing before peers are asked for them, and between
/// two such queries.
const HUNGER_TIMEOUTS: u64 = 1;

/// The search for messages that the log continues.
#[derive(Debug, Default)]
pub(super) struct Standstill(Option<Box<Hunger>>);

#[derive(Debug)]
struct Hunger {
    query: vsr::PeerQuery,
    /// Tick at which its answers are judged.
    due: u64,
    is_starved: bool,
}

impl Standstill {
    pub(super) fn is_starved(&self) -> bool {
        self.0.as_ref().is_some_and(|hunger| hunger.is_starved)
    }

    /// Takes a peer's answer; `false` when the frame is something else.
    pub(super) fn take_answer(
        &mut self,
        config: &vsr::Config,
        header: &StateTransferTargetHeader,
    ) -> bool {
        let Some(hunger) = &mut self.0 else {
            return false;
        };
        let standing = hunger.query.read(config, header);
        let note = |standing| hunger.query.note(header.frame.replica(), standing);
        standing.map(note).is_some()
    }
}

impl Group {
    pub(super) fn tick_standstill(&mut self, context: &mut Context<'_>) {
        if self.state.persisted || !context.node.is_replicated() {
            return;
        }
        self.tick_hunger(context);
        let Some(round) = self.replica.failed_round() else {
            return;
        };
        let timeouts = u64::from(context.node.identity.replica_count) + ABSENT_TIMEOUTS;
        let waited = round.ticks >= timeouts * u64::from(context.node.timers.view_change_status);
        let has_log = self.replica.op_head().max(self.replica.commit_max()) > Op::ZERO;
        if (round.is_complete || waited) && (has_log || self.replica.is_partial()) {
            let reason = "no replica could lead in a whole round of view changes".to_owned();
            self.give_up(LossCause::Standstill, reason, context);
        }
    }

    /// Asks the peers, again and again, how far their messages reach while some are missing here.
    fn tick_hunger(&mut self, context: &mut Context<'_>) {
        let was_starved = self.standstill.is_starved();
        if !self.lacks_messages() {
            self.standstill.0 = None;
            if was_starved {
                self.replica.set_partial(false);
            }
            return;
        }
        // A query would make an older node drop the offer that is being pulled from it. A backup
        // has its primary to wait for.
        let follows = self.replica.is_normal() && !self.replica.leads();
        let is_fed = follows || self.puller.stage() == Stage::Fetching || self.files_are_busy();
        let hunger = self.standstill.0.as_deref();
        if is_fed || hunger.is_some_and(|hunger| context.now < hunger.due) {
            return;
        }
        let identity = context.node.identity;
        let peers = vsr::ReplicaSet::all(identity.replica_count).without(identity.replica);
        let peers = peers.minus(context.absent);
        let falls_short = |peer: &vsr::Standing| match peer.extent {
            Some(extent) => self.state.unapplied.begins_beyond(extent),
            // An older node does not say, and gets its turn to lead.
            None => true,
        };
        let is_starved = hunger.is_some_and(|Hunger { query, .. }| {
            let is_complete = peers.minus(query.answered()).is_empty();
            query.answers().all(falls_short) && (is_complete || was_starved) && !peers.is_empty()
        });
        let is_starved = is_starved && (was_starved || !self.replica.is_partial());
        if is_starved != was_starved {
            self.replica.set_partial(is_starved);
        }
        if is_starved {
            self.replica
                .step_down(&mut self.state, &mut context.scratch.vsr);
        }
        let query = vsr::PeerQuery::new(self.replica.config().seed ^ context.token() << 8);
        for peer in peers.iter() {
            context.send(peer, query.request(self.replica.config()));
        }
        let pause = HUNGER_TIMEOUTS * u64::from(context.node.timers.view_change_status);
        self.standstill.0 = Some(Box::new(Hunger {
            query,
            due: context.now + pause,
            is_starved,
        }));
    }
}
