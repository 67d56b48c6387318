//! Connects the plane to journal repair: requests missing prepares from peers, passes the received
//! ones to the consensus core, and serves the requests of peers. `biplane_repair` decides what to
//! request and when (protocol specification, chapter 04, section 2).

use biplane_repair::{
    Budget, GroupView, HeldOp, Ingested, NoHistory, PlaneKind, PrepareSource, RepairOutput,
    Requester, ServeFacts, serve,
};
use biplane_vsr::{Ingest, IngestRefusal, Log, RepairNeed, TransferStage};
use biplane_wire::{
    Command, GroupId, Message, Op, PrepareHeader, RepairRangeReplyHeader, RequestPreparesHeader,
    Typed,
};

use super::{MetadataPlane, conflict};
use crate::io::Output;

type RepairOutputs = Vec<RepairOutput>;

/// Adapts the core's log as the source of the prepares that peers request.
struct LogSource<'a>(&'a Log);

impl PrepareSource for LogSource<'_> {
    fn prepare(&self, op: Op) -> Option<Message> {
        self.0.get(op).cloned()
    }

    /// Returns the first op in the range that the log has.
    fn next_held(&self, from: Op, to: Op) -> Option<Op> {
        self.0.next_held(from, to)
    }
}

impl MetadataPlane {
    /// Returns the replica's status in the form that the repair crate reads. The last argument says
    /// that no purge waits to be applied, since only partitions are purged.
    fn group_view(&self) -> GroupView {
        GroupView::of(
            &self.replica.status(),
            self.transfer_puller.is_scheduled(),
            false,
        )
    }

    pub(super) fn tick_repair(&mut self, out: &mut Vec<Output>) {
        self.repair_budget.begin_tick();
        self.repair(out, Requester::tick);
    }

    /// Re-evaluates the repair after a change of the log, commit point, view or state transfer.
    pub(super) fn advance_repair(&mut self, out: &mut Vec<Output>) {
        self.repair(out, Requester::advance);
    }

    /// Runs `act` on the requester with the ops that the replica lacks now, and processes the
    /// outputs.
    fn repair(
        &mut self,
        out: &mut Vec<Output>,
        act: impl FnOnce(
            &mut Requester,
            &GroupView,
            Option<&RepairNeed>,
            &mut Budget,
            &mut RepairOutputs,
        ),
    ) {
        let view = self.group_view();
        let need = self.replica.repair_need();
        let mut outputs = RepairOutputs::new();
        let budget = &mut self.repair_budget;
        act(
            &mut self.repair_requester,
            &view,
            need.as_ref(),
            budget,
            &mut outputs,
        );
        for output in outputs {
            match output {
                RepairOutput::Send { to, message } => out.push(Output::Send { to, message }),
                RepairOutput::ArmTransfer { from } => self.start_transfer(from, out),
                // The repair from this peer has ended.
                RepairOutput::Closed { peer, outcome } => {
                    self.last_catch_up_error = biplane_repair::trouble(peer, outcome);
                }
                RepairOutput::Opened { .. } => {}
            }
        }
    }

    /// Handles a prepare that a peer sent for repair. The core verifies it against the hash chain
    /// and against the headers of the view's log.
    pub(super) fn on_repair_prepare(&mut self, frame: Typed<PrepareHeader>, out: &mut Vec<Output>) {
        let view = self.group_view();
        // The prepare must belong to the running repair, unless the core has asked for it by its
        // identity.
        if self.repair_requester.admits(&view, frame.header()).is_err()
            && !self.replica.has_asked_for(frame.header())
        {
            return;
        }
        let op = frame.header().op();
        let message = frame.into_message();
        if message.command() != Command::RepairPrepare {
            return;
        }
        let prepare = message.repair_to_prepare();
        let header = *prepare.header::<PrepareHeader>();
        let state_machine = &mut self.state_machine;
        let outputs = &mut self.core_outputs;
        let outcome = match self
            .replica
            .ingest_repaired(prepare, state_machine, outputs)
        {
            Ingest::Journaled => Ingested::Stored,
            Ingest::Duplicate => Ingested::Duplicate,
            // The prepare is part of the cluster's log, but does not chain to the local one. If its
            // parent is an op applied here, the two logs conflict, and the plane halts.
            Ingest::Ignored(IngestRefusal::Unchained) if self.is_in_cluster_log(&header) => {
                self.halt_on_conflict(conflict::in_prepare(&self.replica, &header), out);
                return;
            }
            Ingest::Ignored(_) => return,
        };
        self.repair_requester
            .on_ingested(op, outcome, HeldOp::Other);
    }

    /// Whether a repaired prepare is known to be part of the cluster's log: the view's headers list
    /// it, or the primary serves it as committed.
    fn is_in_cluster_log(&self, header: &PrepareHeader) -> bool {
        let replica = &self.replica;
        let op = header.op();
        let server = self
            .repair_requester
            .progress()
            .map(|progress| progress.peer);
        let is_served = replica.is_normal() && server == Some(replica.primary());
        replica.expected_identity(op) == Some(header.frame.checksum())
            || is_served && op <= replica.commit_max() && header.frame.view() == replica.view()
    }

    /// Handles the end of a chunk of repaired prepares.
    pub(super) fn on_repair_done(&mut self, reply: &RepairRangeReplyHeader, out: &mut Vec<Output>) {
        if reply.frame.cluster() != self.config.cluster {
            return;
        }
        // Apply the chunk's prepares first, because the requester counts only applied ops as
        // progress.
        self.process_outputs(out);
        self.commit(out);
        if self.halted {
            return;
        }
        self.repair(out, |requester, view, need, budget, outputs| {
            requester.on_done(view, need, reply, &NoHistory, budget, outputs);
        });
    }

    /// Handles a peer's answer that its log no longer has the requested ops.
    pub(super) fn on_range_evicted(
        &mut self,
        reply: &RepairRangeReplyHeader,
        out: &mut Vec<Output>,
    ) {
        if reply.frame.cluster() != self.config.cluster {
            return;
        }
        self.replica.take_range_evicted(reply);
        self.repair(out, |requester, view, need, budget, outputs| {
            requester.on_range_evicted(view, need, reply, budget, outputs);
        });
    }

    /// Serves a peer's request for prepares from the log in memory.
    pub(super) fn on_request_prepares(
        &mut self,
        frame: &Typed<RequestPreparesHeader>,
        out: &mut Vec<Output>,
    ) {
        let request = frame.header();
        let to = request.frame.replica();
        if request.frame.cluster() != self.config.cluster || !self.is_peer(to) {
            return;
        }
        // A request whose nonce is the identity of a prepare asks for just that prepare.
        if let Some(message) = self.replica.answer_by_identity(request) {
            return out.push(Output::Send { to, message });
        }
        let status = self.replica.status();
        let facts = ServeFacts {
            cluster: self.config.cluster,
            replica: self.config.replica,
            group: GroupId::METADATA,
            plane: PlaneKind::Metadata,
            status: status.status,
            transferring: status.transfer_stage != TransferStage::Idle,
            installing: status.transfer_stage == TransferStage::Installing,
            // No purge waits to be applied.
            purge_deferred: false,
            primary: status.primary,
            retained_from: self.evicted_through.next(),
            commit_max: status.commit_max,
            head: status.op_head,
            chunk_max: self.config.limits.repair_chunk_max,
        };
        serve(request, &facts, &LogSource(self.replica.log()), |message| {
            out.push(Output::Send { to, message });
            true
        });
    }
}
