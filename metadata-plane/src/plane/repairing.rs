//! Journal repair: asking for missing prepares, taking them in, and serving those of others
//! (protocol specification, chapter 04, section 2).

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

type Said = Vec<RepairOutput>;

/// The log of the core as a source of prepares.
struct Held<'a>(&'a Log);

impl PrepareSource for Held<'_> {
    fn prepare(&self, op: Op) -> Option<Message> {
        self.0.get(op).cloned()
    }

    fn next_held(&self, from: Op, to: Op) -> Option<Op> {
        self.0.next_held(from, to)
    }
}

impl MetadataPlane {
    fn group_view(&self) -> GroupView {
        GroupView::of(&self.replica.status(), self.puller.is_scheduled(), false)
    }

    pub(super) fn tick_repair(&mut self, out: &mut Vec<Output>) {
        self.repair_budget.begin_tick();
        self.repair(out, Requester::tick);
    }

    /// Looks again after anything that changed log, commit point, view or transfer.
    pub(super) fn advance_repair(&mut self, out: &mut Vec<Output>) {
        self.repair(out, Requester::advance);
    }

    /// Lets the requester act on what the replica needs, and carries out what it says.
    fn repair(
        &mut self,
        out: &mut Vec<Output>,
        act: impl FnOnce(&mut Requester, &GroupView, Option<&RepairNeed>, &mut Budget, &mut Said),
    ) {
        let (view, need, mut said) = (self.group_view(), self.replica.repair_need(), Said::new());
        let budget = &mut self.repair_budget;
        act(&mut self.requester, &view, need.as_ref(), budget, &mut said);
        for output in said {
            match output {
                RepairOutput::Send { to, message } => out.push(Output::Send { to, message }),
                RepairOutput::ArmTransfer { from } => self.start_transfer(from, out),
                #[allow(deprecated)]
                RepairOutput::RaiseFloor { .. } => unreachable!("no op is skipped"),
                RepairOutput::Closed { peer, outcome } => {
                    self.trouble = biplane_repair::trouble(peer, outcome);
                }
                RepairOutput::Opened { .. } => {}
            }
        }
    }

    /// A prepare of somebody else's log. The core checks its content against the chain and
    /// against what the view's log names.
    pub(super) fn on_repair_prepare(&mut self, frame: Typed<PrepareHeader>, out: &mut Vec<Output>) {
        let view = self.group_view();
        if self.requester.admits(&view, frame.header()).is_err()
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
        let (machine, said) = (&mut self.machine, &mut self.core_outputs);
        let outcome = match self.replica.ingest_repaired(prepare, machine, said) {
            Ingest::Journaled => Ingested::Stored,
            Ingest::Duplicate => Ingested::Duplicate,
            // Of two prepares that are both known to be committed, one stands on the other.
            Ingest::Ignored(IngestRefusal::Unchained) if self.is_of_cluster(&header) => {
                self.stop_at(conflict::in_prepare(&self.replica, &header), out);
                return;
            }
            Ingest::Ignored(_) => return,
        };
        self.requester.on_ingested(op, outcome, HeldOp::Other);
    }

    /// Whether a repaired prepare is known to be part of the cluster's log: the view names it, or
    /// the primary serves it as committed.
    fn is_of_cluster(&self, header: &PrepareHeader) -> bool {
        let (replica, op) = (&self.replica, header.op());
        let server = self.requester.progress().map(|progress| progress.peer);
        let is_served = replica.is_normal() && server == Some(replica.primary());
        replica.expected_identity(op) == Some(header.frame.checksum())
            || is_served && op <= replica.commit_max() && header.frame.view() == replica.view()
    }

    pub(super) fn on_repair_done(&mut self, reply: &RepairRangeReplyHeader, out: &mut Vec<Output>) {
        if reply.frame.cluster() != self.config.cluster {
            return;
        }
        // What the chunk brought counts as progress only once it is applied.
        self.carry(out);
        self.commit(out);
        if self.halted {
            return;
        }
        self.repair(out, |requester, view, need, budget, said| {
            requester.on_done(view, need, reply, &NoHistory, budget, said);
        });
    }

    pub(super) fn on_range_evicted(
        &mut self,
        reply: &RepairRangeReplyHeader,
        out: &mut Vec<Output>,
    ) {
        if reply.frame.cluster() != self.config.cluster {
            return;
        }
        self.replica.take_range_evicted(reply);
        self.repair(out, |requester, view, need, budget, said| {
            requester.on_range_evicted(view, need, reply, budget, said);
        });
    }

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
            purge_deferred: false,
            primary: status.primary,
            retained_from: self.watermark.next(),
            commit_max: status.commit_max,
            head: status.op_head,
            chunk_max: self.config.limits.repair_chunk_max,
        };
        serve(request, &facts, &Held(self.replica.log()), |message| {
            out.push(Output::Send { to, message });
            true
        });
    }
}
