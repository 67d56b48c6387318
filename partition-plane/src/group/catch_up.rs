//! What repair, state transfer and the restart machines ask of each other.

use biplane_state_transfer::{Ended, Flush, PartitionGate};
use biplane_vsr as vsr;
use biplane_wire::{Op, ReplicaId, RequestStateTransferHeader, StateTransferTargetHeader, Typed};

use super::Group;
use crate::clients::requests;
use crate::format::own_request::{self, OWN_TOKEN};
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::reasons::Divergence;
use crate::repair::{Remedy, RepairStep};
use crate::restart::{divergence, probe};
use crate::transfer::install::{InstallEvent, Installed};
use crate::transfer::offers::Offers;
use crate::transfer::pull::{OfferRefusal, Pull};

/// Failures in a row after which a flush that an offer needs counts as failed.
const FLUSH_FAILURES_MAX: u32 = 3;

impl Group {
    pub(super) fn step_repair(&mut self, step: RepairStep<'_>, cx: &mut Context) {
        let beside = (&self.purge, &self.transfer);
        let mut outputs = self.repair.step(step, &self.part, beside, cx);
        for output in outputs.drain(..) {
            let remedy = self.repair.carry_out(output, &self.part, &self.purge, cx);
            self.remedy(remedy, cx);
        }
        cx.scratch.repair = outputs;
    }

    pub(super) fn remedy(&mut self, remedy: Option<Remedy>, cx: &mut Context) {
        match remedy {
            Some(Remedy::Transfer(from)) => self.pull(Pull::Start(from), cx),
            Some(Remedy::Purge) => self.purge.set_stuck(),
            Some(Remedy::Apply) => self.apply_committed(cx),
            Some(Remedy::GiveUp(reason)) => self.give_up(Some(reason), cx),
            None => {}
        }
    }

    /// With a reason, this replica's history is not the group's.
    pub(super) fn give_up(&mut self, reason: Option<Divergence>, cx: &mut Context) {
        if reason.is_some_and(|reason| self.restart.give_up(reason, &self.part, cx)) {
            self.storage.flusher.force();
        }
    }

    pub(super) fn pull(&mut self, command: Pull<'_>, cx: &mut Context) {
        self.transfer.pull(command, &mut self.part, cx);
        self.report_transfers(cx);
        // The prepare log will go on from what is installed: segments that stay must be synced.
        let is_synced = !(self.part.state.persisted && self.part.ledger.has_unsynced);
        if self.are_files_idle()
            && is_synced
            && let Some(verdict) = self
                .transfer
                .judge(self.purge.applied(), &mut self.part, cx)
        {
            if let Err(OfferRefusal::Rewind(theirs)) = verdict
                && !self.purge.is_due()
            {
                self.give_up(divergence::in_transfer(theirs, &self.part), cx);
            }
            self.report_transfers(cx);
            self.advance_install(cx);
        }
    }

    /// Tells the other machines of the transfers that ended.
    fn report_transfers(&mut self, cx: &Context) {
        while let Some((outcome, peer)) = self.transfer.take_ended() {
            let (group, leads) = (self.part.id(), self.part.replica.leads());
            match self.probe.is_pending() {
                true => tracing::debug!(%group, ?outcome, "a probe of a peer ended"),
                false => tracing::info!(%group, ?outcome, "state transfer ended"),
            }
            if let (Ended::Installed, Some(peer)) = (outcome, peer) {
                self.purge.on_installed(peer, &self.part);
            }
            self.probe.on_transfer_ended(outcome, leads, cx.now);
            self.repair.on_transfer_ended(outcome, peer);
        }
    }

    /// The answer to a query, to a probe, or to a request for state.
    pub(super) fn on_target(
        &mut self,
        from: ReplicaId,
        target: &Typed<StateTransferTargetHeader>,
        cx: &mut Context,
    ) {
        let (header, part) = (target.header(), &mut self.part);
        if part.replica.is_answer(header) {
            part.replica
                .take_answer(header, &mut part.state, &mut cx.scratch.vsr);
            return;
        }
        if self.standstill.take_answer(header, part) || self.probe.take_answer(header, part, cx.now)
        {
            return;
        }
        if !self.awaits_digests(from, target) {
            self.judge_target(from, target, cx);
        }
    }

    pub(super) fn judge_target(
        &mut self,
        from: ReplicaId,
        target: &Typed<StateTransferTargetHeader>,
        cx: &mut Context,
    ) {
        let (header, part, transfer) = (target.header(), &mut self.part, &mut self.transfer);
        let is_wanted = match transfer.puller().awaits_target(from, header) {
            true => self.probe.judge_offer(target, part, transfer, cx),
            false => Ok(true),
        };
        self.give_up(is_wanted.err(), cx);
        match is_wanted {
            Ok(true) => self.pull(Pull::Target(from, target), cx),
            _ => self.pull(Pull::Cancel, cx),
        }
    }

    pub(super) fn advance_install(&mut self, cx: &mut Context) {
        while let Some(install) = self.transfer.install()
            && let Some(event) = install.advance(&mut self.part, &mut self.storage, cx)
        {
            match event {
                InstallEvent::HistoryDropped => self.polls.abandon(cx),
                InstallEvent::Published(op) => {
                    if op > Op::ZERO {
                        self.probe.end_doubt();
                    }
                    self.purge.skip_through(op);
                    if let Some(step) = self.purge.correct_floor(&self.part) {
                        install.write([step], &self.part);
                    }
                }
                InstallEvent::Purged(generation) => self.purge.advance_to(generation),
                InstallEvent::Advanced(op) => {
                    // While the install waited for the disk, the log came to the marker again.
                    self.purge.skip_through(op);
                    self.translate(cx);
                }
                InstallEvent::Done(end) => return self.finish_install(end, cx),
            }
        }
    }

    fn finish_install(&mut self, end: Installed, cx: &mut Context) {
        let (part, syncer) = (&mut self.part, &mut self.storage.syncer);
        part.end_divergence();
        syncer.hasten(cx);
        for key in part.state.offsets.keys() {
            syncer.note(Some(key), part, cx);
        }
        self.transfer.finish_install(end.op, part, cx);
        self.report_transfers(cx);
        if self.part.replica.commit_min() < end.op {
            if let Some(prepare) = end.prepare {
                self.part.ingest(prepare, cx);
            }
            self.apply_committed(cx);
        }
        if self.part.replica.commit_min() < end.op {
            self.part.skip_to(end.op, end.checksum, cx);
        }
    }

    /// A peer asks where this replica stands, or for the whole state.
    pub(super) fn serve_transfer(
        &mut self,
        from: ReplicaId,
        request: &RequestStateTransferHeader,
        cx: &mut Context,
    ) {
        let Partition { replica, state, .. } = &self.part;
        // Messages that differ from the group's are offered to no peer.
        let extent = if state.is_diverged {
            0
        } else {
            state.committed_next
        };
        if let Some(answer) = replica.answer_query(request, extent) {
            return cx.send(from, answer);
        }
        self.offers.note_peer_behind(cx);
        let is_put_off = self.probe.on_asked(from, &mut self.part, cx);
        if self.lacks_checkpoint() && self.part.has_applied_log() && self.accepts_requests() {
            let no_op = own_request::no_op(self.part.id());
            // Refused, it is proposed again when the peer asks again.
            let _ = requests::propose(OWN_TOKEN, no_op, &mut self.part, cx);
        }
        let mut gate = self.gate();
        if is_put_off {
            (gate.caught_up_primary, gate.has_directory) = (false, true);
        } else if gate.flush == Flush::Pending && self.offers.hold(from, request, cx) {
            return self.release_offers(cx);
        }
        self.offers.answer((from, request), gate, &self.part, cx);
    }

    /// Answers the peers that waited for a flush, then the clients that waited with them.
    pub(super) fn release_offers(&mut self, cx: &mut Context) {
        if let Some(held) = self.offers.release(&self.part, cx) {
            for (from, request) in &held.peers {
                self.offers
                    .answer((*from, request), self.gate(), &self.part, cx);
            }
            for (token, request) in held.requests {
                self.submit(token, request, cx);
            }
        } else if self.offers.is_holding() {
            self.storage.flusher.force();
        }
    }

    /// Whether this primary cannot offer the prepare from which a peer's prepare log goes on: its
    /// record of the last applied op is damaged or gone. It then commits one more op.
    fn lacks_checkpoint(&self) -> bool {
        let (replica, applied) = (&self.part.replica, self.part.replica.commit_min());
        self.part.state.persisted
            && replica.is_primary()
            && applied > Op::ZERO
            && !replica.log().contains(applied)
    }

    /// What decides whether a peer gets an offer.
    fn gate(&self) -> PartitionGate {
        let (part, frontier) = (&self.part, self.storage.superblock.frontier());
        let (replica, end) = (&part.replica, part.segments.next_offset());
        // What a primary would offer while it probes is perhaps not what it will lead with.
        let may_find_more = replica.leads() && self.probe.is_pending();
        // A backup offers its segments to a primary that has no log either.
        let is_cold_backup = !replica.leads()
            && self.probe.is_open_ended(part)
            && !self.transfer.is_busy()
            && end > 0;
        // Replicas that restarted together probe each other at the same moments.
        let is_probing = self.transfer.is_probing() && !replica.leads();
        // That is enough for a peer that knows no more: a primary that lost its memory has no
        // caught-up primary to ask.
        let has_applied_all = replica.is_normal()
            && replica.commit_min() == replica.commit_max()
            && (replica.status().transfer_stage == vsr::TransferStage::Idle || is_probing)
            && !replica.is_partial();
        // After a restart of all replicas nothing is committed yet in the new log, but what the
        // segments hold is state that a replica without it must get.
        let frontier_installed = frontier > 0 || part.state.rewind_floor > 0;
        let is_empty = probe::has_empty_log(part) && end == 0 && !frontier_installed;
        let may_offer = replica.is_caught_up_primary() || is_cold_backup || has_applied_all;
        // To leave a damaged segment out would look like retention.
        let lacks_digest = |start: &u64| {
            part.segments
                .get(*start)
                .is_some_and(|it| it.digest.is_none())
        };
        let is_damaged =
            !part.faults.lost_offsets.is_empty() || part.faults.segments().iter().any(lacks_digest);
        PartitionGate {
            view: replica.view(),
            commit_max: replica.commit_max(),
            caught_up_primary: may_offer && !may_find_more && !is_damaged,
            // Otherwise there is nothing that a peer could wait for, neither now nor later.
            has_directory: !is_empty || self.purge.is_due() || may_find_more,
            repairing: self.repair.requester().has_session(),
            purge_deferred: self.purge.is_wanted() || self.is_moving_files(),
            frontier_installed,
            segments: u32::try_from(part.stored_segments().count()).unwrap_or(u32::MAX),
            next_offset: part.state.committed_next.max(frontier),
            purge_generation: self.purge.applied(),
            flush: match self.storage.flusher.failures() {
                _ if self.lacks_checkpoint() => Flush::Pending,
                _ if part.is_flushed() => Flush::Clean,
                FLUSH_FAILURES_MAX.. => Flush::Failed,
                _ => Flush::Pending,
            },
        }
    }

    /// The serving side, for work that the node starts by itself.
    pub(crate) fn serve(&mut self, serve: impl FnOnce(&mut Offers, &Partition)) {
        serve(&mut self.offers, &self.part);
    }

    /// Whether an amnesic replica has its log, and the messages that the log continues; or was told
    /// to lead with what it has.
    pub(super) fn is_refilled(&mut self, cx: &Context) -> bool {
        if !self.part.replica.is_refilled() {
            return self.part.replica.is_caught_up_primary();
        }
        self.probe.hasten(&self.part, cx.now);
        !self.may_lack_messages()
    }
}
