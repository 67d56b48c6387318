//! Whether a group can be relied on, and the end of its recovery after a loss of data.

use biplane_vsr::Unready;
use biplane_wire::{ReplicaId, RequestStateTransferHeader, StateTransferTargetHeader};

use super::Group;
use crate::context::Context;
use crate::options::{Loss, LossCause};
use crate::registry::Known;

/// What the registry says of this replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Entry {
    /// It may have forgotten.
    Amnesic,
    /// It is refilled, and that is being recorded.
    Refilled,
    /// It remembers. Without peers it has reserved the offsets below this one.
    Member { reserved: u64 },
}

impl Entry {
    pub(super) fn of(known: Option<Known>) -> Self {
        match known {
            Some(known) if known.is_amnesic => Self::Amnesic,
            _ => Self::Member {
                reserved: known.map_or(0, |known| known.reserved),
            },
        }
    }

    pub(super) fn is_member(self) -> bool {
        matches!(self, Self::Member { .. })
    }
}

impl Group {
    /// Why this replica does not have its data and a primary now.
    pub(crate) fn unready(&self) -> Option<Unready> {
        let is_short = self.lag.is_behind() || self.lacks_messages();
        let reasons = [
            (self.log.no_room().is_some(), Unready::DiskFull),
            (self.state.is_diverged, Unready::Diverged),
            (!self.entry.is_member(), Unready::Refilling),
            (self.restart.is_some(), Unready::Opening),
            (self.waits_in_line, Unready::NoPrimary),
            (self.replica.is_partial(), Unready::Transferring),
            (is_short || self.is_comparing(), Unready::Lagging),
        ];
        let own = reasons.into_iter().find(|(holds, _)| *holds);
        // A cold-start probe is a transfer to the core, and nothing is missing for all it knows.
        let is_probe =
            |reason: &Unready| *reason == Unready::Transferring && self.puller.is_looking();
        let core = self.replica.unready().filter(|reason| !is_probe(reason));
        core.or(own.map(|(_, reason)| reason))
    }

    /// Whether what is stored here may be incomplete or wrong, so that no read is answered from it.
    pub(super) fn is_unreliable(&self) -> bool {
        self.transfer.is_installing()
            || self.replica.is_partial()
            || !self.entry.is_member()
            || self.restart.is_some()
    }

    /// Keeps the registry up to date, after every step.
    pub(super) fn maintain_entry(&mut self, context: &mut Context<'_>) {
        let next_offset = (!context.node.is_replicated()).then_some(self.state.next_offset);
        let known = Known::member(&self.spec, next_offset);
        let entry = self.entry;
        self.entry = match entry {
            Entry::Amnesic if self.is_refilled(context) => Entry::Refilled,
            Entry::Member { reserved }
                if next_offset.is_some_and(|next| Known::runs_out(reserved, next)) =>
            {
                Entry::of(Some(known))
            }
            _ => return,
        };
        context.known.push(known.change(self.spec.group));
    }

    /// Whether an amnesic replica has its log, and the messages that the log continues; or was told
    /// to lead with what it has.
    fn is_refilled(&mut self, context: &mut Context<'_>) -> bool {
        if !self.replica.is_refilled() {
            return self.replica.is_caught_up_primary();
        }
        self.look_now(context);
        !self.is_comparing() && !self.lacks_messages()
    }

    /// Whether a peer said that it has more messages than this amnesic replica has by now.
    pub(super) fn lacks_messages_of_peers(&self) -> bool {
        self.state.committed_next < self.replica.extent_of_peers()
    }

    /// The registry has an entry of a member.
    pub(crate) fn on_registered(&mut self, context: &mut Context<'_>) {
        if self.entry == Entry::Refilled {
            self.entry = Entry::of(None);
            self.replica
                .end_amnesia(&mut self.state, &mut context.scratch.vsr);
            self.settle(context);
        }
    }

    /// Answers a peer's query; `false` when the frame asks for a transfer.
    pub(super) fn answer_query(
        &self,
        from: ReplicaId,
        request: &RequestStateTransferHeader,
        context: &mut Context<'_>,
    ) -> bool {
        // What differs from the group's messages is offered to nobody.
        let extent = match self.state.is_diverged {
            true => 0,
            false => self.state.committed_next,
        };
        let answer = self.replica.answer_query(request, extent);
        answer.map(|answer| context.send(from, answer)).is_some()
    }

    /// Whether a frame answers a query of the consensus core.
    pub(crate) fn is_answer(&self, header: &StateTransferTargetHeader) -> bool {
        self.replica.is_answer(header)
    }

    /// Passes on whether the node is cut off.
    pub(crate) fn heed_contact(&mut self, context: &mut Context<'_>) {
        let (is_cut_off, out) = (context.node.is_cut_off, &mut context.scratch.vsr);
        self.replica.set_cut_off(is_cut_off, &mut self.state, out);
        self.settle(context);
    }

    /// Passes the lead on; with `is_final` the replica takes it no more.
    pub(crate) fn hand_over(&mut self, is_final: bool, context: &mut Context<'_>) {
        let out = &mut context.scratch.vsr;
        match is_final {
            true => self.replica.retire(&mut self.state, out),
            false => self.replica.hand_over(&mut self.state, out),
        }
        self.settle(context);
    }

    pub(super) fn report_loss(&self, cause: LossCause, context: &mut Context<'_>) {
        context.losses.push(Loss {
            group: self.spec.group,
            cause,
            next_offset: self.state.committed_next,
        });
    }
}
