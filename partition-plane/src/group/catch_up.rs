//! Connects the two ways in which a replica catches up: journal repair, which fetches missing
//! prepares, and state transfer, which fetches the segments when no peer has those prepares.
//!
//! Their state machines never call each other. This file passes results between them, installs a
//! fetched state, and decides whether this replica can offer its own state to a peer.

use biplane_state_transfer::{Flush, PartitionGate};
use biplane_vsr::{self as vsr, Plane as _};
use biplane_wire::{Op, ReplicaId, RequestStateTransferHeader, StateTransferTargetHeader, Typed};

use super::Group;
use crate::format::conversion::Notice;
use crate::format::marker::Marker;
use crate::format::own_request::SERVER_REQUEST_TOKEN;
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::repair::{Escalation, RepairStep};
use crate::transfer::checksum_scheme::ChecksumScheme;
use crate::transfer::install::{InstallEvent, Installed};
use crate::transfer::offers::Offers;
use crate::transfer::pull::PullCommand;

/// After this many flush failures in a row, a peer that waits for the flush is told that it failed.
const FLUSH_FAILURES_MAX: u32 = 3;

impl Group {
    pub(super) fn step_repair(&mut self, step: RepairStep<'_>, cx: &mut Context) {
        let others = (&self.purge, &self.transfer);
        let mut outputs = self.repair.step(step, &self.part, others, cx);
        for output in outputs.drain(..) {
            let escalation = self.repair.carry_out(output, &self.part, cx);
            self.escalate(escalation, cx);
        }
        cx.scratch.repair = outputs;
    }

    /// Carries out what journal repair asks for when it cannot continue: a state transfer from a
    /// peer, or the handling of a divergence.
    pub(super) fn escalate(&mut self, escalation: Option<Escalation>, cx: &mut Context) {
        match escalation {
            Some(Escalation::Transfer(from)) => self.step_transfer(PullCommand::Start(from), cx),
            Some(Escalation::Diverged(reason)) => self.on_divergence(Some(reason), cx),
            None => {}
        }
    }

    /// Passes a command to the receiving side of state transfer, and starts the install once it
    /// can.
    pub(super) fn step_transfer(&mut self, command: PullCommand<'_>, cx: &mut Context) {
        self.transfer.pull(command, &mut self.part, cx);
        self.report_transfers();
        // The prepare log will continue from the installed state, so segments that stay must be
        // synced first. Bytes are uncertain if they were found unsynced at startup, or if their
        // sync failed.
        let is_synced =
            !(self.part.state.has_prepare_log() && self.part.manifest.has_uncertain_bytes);
        if self.are_files_idle() && is_synced && self.storage.has_plain_segments(&self.part) {
            self.transfer
                .check_and_install(self.purge.applied(), &mut self.part, cx);
            self.report_transfers();
            self.advance_install(cx);
        }
    }

    /// Tells journal repair about the state transfers that have ended.
    fn report_transfers(&mut self) {
        while let Some((outcome, peer)) = self.transfer.take_ended() {
            tracing::info!(group = %self.part.id(), ?outcome, "state transfer ended");
            self.repair.on_transfer_ended(outcome, peer);
        }
    }

    /// Handles a `StateTransferTarget` frame, which is the notice of a conversion, or answers a
    /// peer query or a request for state.
    pub(super) fn on_transfer_target(
        &mut self,
        from: ReplicaId,
        target: &Typed<StateTransferTargetHeader>,
        cx: &mut Context,
    ) {
        if let Some(notice) = Notice::decode(target.header()) {
            return self.on_notice(from, notice, cx);
        }
        // An offer waits until the local segments that it lists have digests, so that equal
        // segments need not be fetched.
        if !self.on_query_answer(target.header(), cx) && !self.delay_offer_for_digests(from, target)
        {
            self.step_transfer(PullCommand::Target(from, target), cx);
        }
    }

    pub(super) fn advance_install(&mut self, cx: &mut Context) {
        while let Some(install) = self.transfer.install()
            && let Some(event) = install.advance(&mut self.part, &mut self.storage, cx)
        {
            match event {
                InstallEvent::OldMessagesDropped => self.polls.abandon(&self.part, cx),
                InstallEvent::Published(generation) => {
                    self.purge.on_installed(generation, &mut self.part)
                }
                InstallEvent::Advanced => self.handle_outputs(cx),
                InstallEvent::Done(end) => return self.finish_install(end, cx),
            }
        }
    }

    fn finish_install(&mut self, end: Installed, cx: &mut Context) {
        let part = &mut self.part;
        let syncer = &mut self.storage.syncer;
        // The replica now has a primary's state, so it need not ask an Apache Iggy primary for its
        // base: the messages that it already had at op 0.
        self.older_primary.on_base_known();
        syncer.schedule_now(cx);
        for key in part.state.offsets.keys() {
            syncer.on_written(Some(key), part, cx);
        }
        self.transfer.finish_install(end.op, part, cx);
        self.report_transfers();
        // Move the replica to the installed op: by applying ops where possible, else by skipping.
        if self.part.replica.commit_min() < end.op {
            if let Some(prepare) = end.prepare {
                self.part.ingest_repaired(prepare, cx);
            }
            self.apply_committed(cx);
        }
        if self.part.replica.commit_min() < end.op {
            self.part.skip_to_op(end.op, end.checksum, cx);
        }
        // Tell the host how much the install has loaded into memory.
        self.report_loaded_memory(cx);
    }

    /// Answers a `RequestStateTransfer`, which is either a query for this replica's status or a
    /// request for its whole state.
    pub(super) fn serve_transfer(
        &mut self,
        from: ReplicaId,
        request: &RequestStateTransferHeader,
        cx: &mut Context,
    ) {
        let Partition { replica, state, .. } = &self.part;
        // An Apache Iggy peer never sends a query for positions.
        if vsr::PeerQuery::is_for_positions(request) {
            cx.peers.mark_current_release(from);
            if self.older_primary.is_unsure(&self.part, cx) {
                return;
            }
        }
        if self.refuses_memory_log(from, request, cx) {
            return;
        }
        // Before a handover, the primary queries for replicas that could take over. One that lacks
        // data or a primary (`unready`) does not answer, so that it is not chosen.
        if vsr::PeerQuery::is_for_handover(request) && self.unready().is_some() {
            return;
        }
        if let Some(answer) = replica.answer_query(request, state.extent()) {
            return cx.send(&self.part.spec, from, answer);
        }
        // Keep applied prepares in memory for longer, because the peer will request them next.
        self.offers.on_peer_behind(cx);
        // An offer lists segments, so deferred ops must be flushed first.
        self.storage.deferred.release();
        if self.lacks_applied_prepare()
            && self.part.has_applied_whole_log()
            && self.accepts_requests()
        {
            let no_op = Marker::NoOp.request_frame(self.part.id());
            // If the no-op is refused, it is proposed again when the peer repeats its request.
            let _ = self.part.propose(SERVER_REQUEST_TOKEN, no_op, cx);
        }
        // The offer identifies segments by sums or by digests. Missing sums are computed now.
        ChecksumScheme::for_peer(request, &self.part, cx).schedule_missing_sums(&mut self.part);
        let gate = self.offer_conditions(from, request, cx);
        if gate.flush == Flush::Pending && self.offers.queue_peer(from, request, cx) {
            return self.answer_waiting_peers(cx);
        }
        self.offers.answer((from, request), gate, &self.part, cx);
    }

    /// Once the flush is done, answers the peers that waited for an offer, and then submits the
    /// client requests that were queued meanwhile.
    pub(super) fn answer_waiting_peers(&mut self, cx: &mut Context) {
        if let Some(queued) = self.offers.release(&self.part, cx) {
            for (from, request) in &queued.peers {
                self.offers.answer(
                    (*from, request),
                    self.offer_conditions(*from, request, cx),
                    &self.part,
                    cx,
                );
            }
            for (token, request, terms) in queued.requests {
                self.submit(token, request, terms, cx);
            }
        } else if self.offers.is_queueing_writes() {
            self.storage.flusher.force();
        }
    }

    /// Whether this primary lacks the prepare of its last applied op, because that record is
    /// damaged or gone. A peer's prepare log must continue from that prepare, so the primary
    /// commits one more op.
    fn lacks_applied_prepare(&self) -> bool {
        let replica = &self.part.replica;
        let applied = self.part.replica.commit_min();
        self.part.state.has_prepare_log()
            && replica.is_primary()
            && applied > Op::ZERO
            && !replica.log().contains(applied)
    }

    /// Collects the facts from which the provider decides whether a peer gets an offer.
    fn offer_conditions(
        &self,
        peer: ReplicaId,
        request: &RequestStateTransferHeader,
        cx: &Context,
    ) -> PartitionGate {
        let part = &self.part;
        let replica = &self.part.replica;
        // Despite the name `caught_up_primary`, any replica that has applied all committed ops may
        // offer, unless its own state must be replaced. That includes a primary that cannot commit,
        // and a backup that serves a primary whose files are damaged.
        let may_offer = replica.is_normal()
            && replica.commit_min() == replica.commit_max()
            && replica.transfer_stage() == vsr::TransferStage::Idle
            && !part.needs_state_transfer();
        let is_empty = replica.commit_max() == Op::ZERO && part.state.committed_next == 0;
        let has_offerable_files = part.faults.lost_consumer_offsets.is_empty()
            && ChecksumScheme::for_peer(request, part, cx).can_offer(part);
        PartitionGate {
            view: replica.view(),
            commit_max: replica.commit_max(),
            caught_up_primary: may_offer && has_offerable_files,
            // An Apache Iggy peer keeps asking a primary with an empty log until it gets a
            // permanent refusal, which is the answer for a partition without a directory.
            has_directory: !is_empty || cx.peers.current_release().contains(peer),
            repairing: self.repair.requester().has_session(),
            // The provider refuses for now while a purge, an install or a split uses the files. The
            // next offset (the frontier) is always known here.
            purge_deferred: self.are_files_locked(),
            frontier_installed: true,
            segments: u32::try_from(part.stored_segments().count()).unwrap_or(u32::MAX),
            next_offset: part.state.committed_next,
            purge_generation: self.purge.applied(),
            flush: match self.storage.flusher.failures() {
                _ if self.lacks_applied_prepare() => Flush::Pending,
                _ if part.is_flushed() => Flush::Clean,
                FLUSH_FAILURES_MAX.. => Flush::Failed,
                _ => Flush::Pending,
            },
        }
    }

    /// Runs `serve` on the serving side of state transfer, for work that no frame has triggered.
    pub(crate) fn with_offers(&mut self, serve: impl FnOnce(&mut Offers, &Partition)) {
        serve(&mut self.offers, &self.part);
    }

    /// Whether an amnesic replica has recovered: it has the log and the messages before it, or an
    /// operator has made it lead with what it has.
    pub(super) fn is_refilled(&self) -> bool {
        let replica = &self.part.replica;
        // Outside status Normal, `replica.is_refilled()` holds only if all replicas are empty, so
        // no message can be missing.
        let is_complete = || !self.may_lack_messages() && !self.awaits_refill_command();
        replica.is_refilled() && (!replica.is_normal() || is_complete())
            || replica.is_caught_up_primary()
    }
}
