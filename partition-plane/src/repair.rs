//! Journal repair for one partition: it requests missing prepares from peers, serves peers that
//! lack some, and decides when repair is not enough (spec chapter 04 sections 2.5 and 2.8). The
//! repair crate has the protocol, and this file connects it to the partition.
//!
//! A replica never skips an op. If its peers no longer have one in their logs (they have *evicted*
//! it), it falls back to a state transfer.
//!
//! A *session* here is one repair exchange with one peer. In the repair crate's names, a *gap* is a
//! hole in the log, and a *held* op is one that the log has.

mod space;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use biplane_repair::{
    self as repair, GroupStatus, GroupView, HeldOp, Ingested, NoHistory, PrepareSource,
    RepairLimits, RepairOutput, Requester, RequesterConfig, ServeFacts, TransferState,
};
use biplane_state_transfer::Ended;
use biplane_vsr as vsr;
use biplane_vsr::constants::ticks_from_millis;
use biplane_wire::{
    Command, Message, Op, Operation, PrepareHeader, RepairRangeReplyHeader, ReplicaId,
    RequestPreparesHeader, prepare,
};

use self::space::CatchUpSpace;
use crate::format::batch;
use crate::format::offset_request::OffsetRequest;
use crate::log::partition::Partition;
use crate::log::state::OffsetMismatch;
use crate::node::context::{Context, while_busy};
use crate::node::problems::reasons::Divergence;
use crate::purge::Purge;
use crate::restart::divergence;
use crate::transfer::pull::Transfer;

/// The number of ticks for which repair runs after a replica becomes Normal, even if it is idle.
const ACTIVE_TICKS: u64 = 2;
/// How long a backup rejects the primary's batches for their offsets before it gives up on repair.
const REFUSING_TICKS: u64 = ticks_from_millis(1_500);

/// The size in bytes at which an answer to a repair request ends. The peer requests the rest at
/// once.
const ANSWER_BYTES_MAX: usize = 8 << 20;

/// The journal repair state machine of one partition.
pub(crate) struct Repair {
    /// The repair crate's state machine, which asks one peer at a time for the missing ops.
    requester: Requester,
    /// The tick of the requester's last step. It is not stepped while nothing is missing.
    stepped_at: u64,
    /// The tick since which the replica has been in status Normal, if it is.
    normal_since: Option<u64>,
    /// The tick since which the replica has been rejecting the primary's batches for their offsets.
    refusing_since: Option<u64>,
    /// Why the last attempt to catch up failed, if it did.
    last_failure: Option<String>,
    space: CatchUpSpace,
}

/// An input of the requester.
pub(crate) enum RepairStep<'a> {
    /// A tick: it advances a repair session, or opens one for a hole in the log that persists.
    Tick,
    /// The log may have changed.
    Advance,
    /// A peer no longer has the first of the requested ops.
    Evicted(&'a RepairRangeReplyHeader),
    /// A peer has sent all that it will send.
    Done(&'a RepairRangeReplyHeader),
}

/// What the group has to do when journal repair is not enough.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Escalation {
    /// Fetch the whole state of this peer.
    Transfer(ReplicaId),
    /// Treat the replica as diverged from its group.
    Diverged(Divergence),
}

impl Repair {
    pub(crate) fn new(part: &Partition, cx: &Context) -> Self {
        let requester = Requester::new(RequesterConfig {
            cluster: cx.identity.cluster,
            group: part.id(),
            replica: cx.identity.replica,
            replica_count: cx.identity.replica_count,
            plane: repair::PlaneKind::Partition,
            limits: RepairLimits {
                retry_ticks: cx.limits.repair_retry_ticks,
                // How long a hole in the log must last before its repair starts.
                gap_debounce_ticks: cx.limits.repair_gap_debounce_ticks,
                ..RepairLimits::default()
            },
            seed: part.replica.config().seed,
        });
        Self {
            requester,
            stepped_at: cx.now,
            normal_since: part.replica.is_normal().then_some(cx.now),
            refusing_since: None,
            last_failure: None,
            space: CatchUpSpace::default(),
        }
    }

    /// Returns the next tick at which repair must run. A dormant or amnesic replica has no log to
    /// repair, whatever its status, and must not be woken: thousands of empty groups may elect at
    /// once. The group itself runs on every tick while its log lacks an op.
    pub(crate) fn wake(&self, part: &Partition, is_dormant: bool, now: u64) -> u64 {
        let replica = &part.replica;
        let is_active = match self.normal_since {
            Some(since) => now <= since + ACTIVE_TICKS,
            None => !is_dormant && !replica.is_amnesic(),
        };
        let lacks_state = part.needs_state_transfer() || part.state.offset_mismatch.is_some();
        while_busy(is_active || lacks_state || self.requester.has_session())
    }

    pub(crate) fn requester(&self) -> &Requester {
        &self.requester
    }

    pub(crate) fn last_failure(&self) -> Option<&str> {
        self.last_failure.as_deref()
    }

    pub(crate) fn set_normal_since(&mut self, tick: Option<u64>) {
        self.normal_since = tick;
    }

    /// Forgets that a batch was rejected for its offsets.
    pub(crate) fn forget_refusal(&mut self, part: &mut Partition) {
        self.refusing_since = None;
        part.state.offset_mismatch = None;
    }

    pub(crate) fn on_peer_lost(&mut self, peer: ReplicaId) {
        self.requester.on_peer_lost(peer);
        self.space = CatchUpSpace::default();
    }

    pub(crate) fn on_transfer_ended(&mut self, outcome: Ended, repair_from: Option<ReplicaId>) {
        self.last_failure = biplane_state_transfer::trouble(outcome).map(str::to_owned);
        self.requester.prompt(repair_from);
    }

    /// Gives the requester one input. Each output must be passed to [`Self::carry_out`].
    pub(crate) fn step(
        &mut self,
        step: RepairStep<'_>,
        part: &Partition,
        (purge, transfer): (&Purge, &Transfer),
        cx: &mut Context,
    ) -> Vec<RepairOutput> {
        let mut out = std::mem::take(&mut cx.scratch.repair);
        let view = group_view(part, purge, transfer);
        let need = part.replica.repair_need();
        let requester = &mut self.requester;
        let need = need.as_ref();
        let budget = &mut cx.budgets.repairs;
        let last_step = std::mem::replace(&mut self.stepped_at, cx.now);
        requester.skip_ticks((cx.now - last_step).saturating_sub(1));
        // Lengthen the timeouts by the measured delays of the link to the primary.
        requester.heed_delays(&cx.peers.delays.behind(part.replica.primary()));
        match step {
            RepairStep::Tick => requester.tick(&view, need, budget, &mut out),
            RepairStep::Advance => requester.advance(&view, need, budget, &mut out),
            RepairStep::Evicted(it) => {
                requester.on_range_evicted(&view, need, it, budget, &mut out)
            }
            RepairStep::Done(it) => {
                requester.on_done(&view, need, it, &NoHistory, budget, &mut out)
            }
        }
        if !requester.has_session() || transfer.is_active() {
            self.space = CatchUpSpace::default();
        }
        out
    }

    /// Executes one output of the requester.
    pub(crate) fn carry_out(
        &mut self,
        output: RepairOutput,
        part: &Partition,
        cx: &mut Context,
    ) -> Option<Escalation> {
        let group = part.id();
        match output {
            RepairOutput::Send { to, message } => cx.send(&part.spec, to, message),
            // Repair cannot complete the log, so the requester asks for a state transfer.
            RepairOutput::ArmTransfer { from } => return Some(Escalation::Transfer(from)),
            RepairOutput::Opened {
                peer,
                from,
                to,
                kind,
            } => tracing::debug!(%group, %peer, %from, %to, ?kind, "repair"),
            RepairOutput::Closed { peer, outcome } => {
                self.last_failure = repair::trouble(peer, outcome);
                tracing::debug!(%group, %peer, ?outcome, "repair closed");
            }
        }
        None
    }

    /// Escalates when a backup keeps rejecting the primary's batches for their offsets, because it
    /// could never acknowledge again by itself. If it lacks messages, it requests a state transfer.
    /// If it has messages that the primary does not know, it has diverged. Only damage, or an
    /// Apache Iggy peer as primary, causes either case.
    pub(crate) fn check_refused_batches(
        &mut self,
        part: &mut Partition,
        transfer: &Transfer,
        cx: &Context,
    ) -> Option<Escalation> {
        let state = &part.state;
        let is_current =
            |it: &OffsetMismatch| [state.next_offset, state.committed_next].contains(&it.expected);
        let is_stuck = part.replica.is_normal() && !transfer.is_active();
        let refused = state
            .offset_mismatch
            .filter(|it| is_stuck && is_current(it));
        // Allow time for a repair that may be fetching the ops below the batch.
        let timeout = REFUSING_TICKS + u64::from(cx.peers.delays.catch_up);
        if refused.is_some() && cx.now - *self.refusing_since.get_or_insert(cx.now) < timeout {
            return None;
        }
        self.forget_refusal(part);
        let (refused, from) = (refused?, refused?.base_offset);
        if from > refused.expected && !(part.state.has_memory_log() && part.replica.leads()) {
            return Some(Escalation::Transfer(part.transfer_source(cx)));
        }
        // A purge that metadata has just committed explains a batch at offset 0.
        let is_explained = from == 0 && part.state.has_pending_purge;
        // A missing op below the batch may be a purge marker.
        let is_next = refused.op == part.replica.commit_min().next();
        (!is_explained && is_next)
            .then_some(Escalation::Diverged(Divergence::UnknownMessages { from }))
    }

    /// Handles a `RepairPrepare`, the frame in which a peer sends a requested prepare. The replica
    /// *ingests* it, that is, verifies it and adds it to its log, only if it `fits` into the
    /// prepare log.
    pub(crate) fn on_prepare(
        &mut self,
        (from, message, fits): (ReplicaId, Message, bool),
        part: &mut Partition,
        (purge, transfer): (&Purge, &Transfer),
        cx: &mut Context,
    ) -> Option<Escalation> {
        let prepare = message.repair_to_prepare();
        let header = prepare.header::<PrepareHeader>();
        let op = header.op();
        let view = group_view(part, purge, transfer);
        // The prepare must belong to the open session, or have been requested by its identity.
        let is_wanted =
            self.requester.admits(&view, header).is_ok() || part.replica.has_asked_for(header);
        if purge.is_running() || !is_wanted {
            return None;
        }
        // Only a session claims space, because its end is what returns the claim.
        if self.requester.has_session() && !self.space.admits(op, prepare.size(), part, cx) {
            return (!transfer.is_active()).then_some(Escalation::Transfer(from));
        }
        let outcome = match fits.then(|| part.ingest_repaired(prepare.clone(), cx)) {
            Some(vsr::Ingest::Journaled) => Ingested::Stored,
            Some(vsr::Ingest::Duplicate) => Ingested::Duplicate,
            _ if !is_intact(&prepare) => return None,
            // The log accepts nothing when it is full, or when the op is far above the applied one.
            None | Some(vsr::Ingest::Ignored(vsr::IngestRefusal::OutOfScope)) => {
                Ingested::OutOfReach
            }
            // A forced leader that has lost the record of its applied op names no parent. Only its
            // state shows whether this replica's log is the same.
            Some(vsr::Ingest::Ignored(vsr::IngestRefusal::Unchained))
                if header.parent().is_zero() && op == part.replica.commit_min().next() =>
            {
                return (!transfer.is_active()).then_some(Escalation::Transfer(from));
            }
            Some(vsr::Ingest::Ignored(reason)) => {
                tracing::debug!(group = %part.id(), %op, ?reason, "repair");
                return divergence::in_repair(from, header, part).map(Escalation::Diverged);
            }
        };
        // The requester ignores the last argument, which would describe the op's content.
        self.requester.on_ingested(op, outcome, HeldOp::Other);
        None
    }
}

/// Answers a peer's `RequestPrepares`.
pub(crate) fn serve(
    from: ReplicaId,
    request: &RequestPreparesHeader,
    part: &Partition,
    purge: &Purge,
    cx: &mut Context,
) {
    // A request may name one prepare by its identity, instead of a range of ops.
    if let Some(message) = part.replica.answer_by_identity(request) {
        return cx.send(&part.spec, from, message);
    }
    let status = part.replica.status();
    let log = part.replica.log();
    let mut retained_from = log.first().unwrap_or(status.commit_min.next());
    if request.from_op().max(retained_from) == Op(1) && !is_whole_history(part, purge) {
        // A peer without any op then uses a state transfer.
        retained_from = Op(2);
    }
    let has_batch = |ops: RangeInclusive<Op>| batches(log).any(|(op, _)| ops.contains(&op));
    let (frames_max, mut bytes_left) = if request.from_op() >= retained_from {
        (cx.limits.repair_chunk_max, ANSWER_BYTES_MAX)
    } else if cx.peers.quick_to_transfer.contains(from) {
        // Such a peer starts a state transfer as soon as it hears that an op is evicted
        // (`RangeEvicted`), and would drop any prepares.
        (0, 0)
    } else if has_batch(retained_from..=request.to_op()) {
        // Apache Iggy starts a state transfer only once it has all retained prepares, and never
        // requests the rest of a partial answer (spec chapter 04 section 2.11). The size of the log
        // in memory bounds this answer.
        (usize::MAX, usize::MAX)
    } else {
        // Only a batch shows Apache Iggy that it lacks messages. After other prepares it would skip
        // the evicted ops, but an empty answer makes it start a state transfer.
        retained_from = retained_from.max(request.to_op().min(status.op_head).next());
        (0, 0)
    };
    let facts = ServeFacts {
        cluster: cx.identity.cluster,
        replica: cx.identity.replica,
        group: part.id(),
        plane: repair::PlaneKind::Partition,
        status: group_status(status.status),
        transferring: status.transfer_stage != vsr::TransferStage::Idle
            || part.replica.is_detached(),
        installing: status.transfer_stage == vsr::TransferStage::Installing,
        purge_deferred: false,
        primary: status.primary,
        retained_from,
        commit_max: status.commit_max,
        head: status.op_head,
        chunk_max: u32::try_from(frames_max).unwrap_or(u32::MAX),
    };
    repair::serve(request, &facts, &LogSource(log), |message| {
        match message.command() {
            Command::RepairPrepare if bytes_left == 0 => return false,
            _ => bytes_left = bytes_left.saturating_sub(message.size()),
        }
        cx.send(&part.spec, from, message);
        true
    });
}

/// Whether the ops from 1 on lead from an empty partition to this one. Apache Iggy restarts its log
/// on top of its messages and consumer offsets, and purges and removes segments without a marker.
fn is_whole_history(part: &Partition, purge: &Purge) -> bool {
    let log = part.replica.log();
    let first_offset = batches(log).next().map(|(_, offset)| offset);
    let began_empty = part.state.committed_next == 0 || first_offset == Some(0);
    let written = BTreeSet::from_iter(log.iter().filter_map(|prepare| {
        let operation = prepare.header::<PrepareHeader>().operation();
        (operation == Operation::StoreConsumerOffset)
            .then(|| Some(OffsetRequest::decode(operation, prepare.body()).ok()?.key))?
    }));
    purge.applied() == 0
        && (began_empty || vsr::mutated!(OpOneServedOnBase))
        && part.segments.iter().take(1).all(|first| first.start == 0)
        && written.is_superset(&BTreeSet::from_iter(part.state.offsets.keys()))
}

/// Returns the op and the first offset of each batch in the log.
fn batches(log: &vsr::Log) -> impl Iterator<Item = (Op, u64)> {
    log.iter().filter_map(|prepare| {
        let offset = batch::BatchHeader::of_prepare(prepare)?.base_offset;
        Some((prepare.header::<PrepareHeader>().op(), offset))
    })
}

/// Returns the replica's state in the form that the repair crate expects.
fn group_view(part: &Partition, purge: &Purge, transfer: &Transfer) -> GroupView {
    let status = part.replica.status();
    GroupView {
        status: group_status(status.status),
        view: status.view,
        commit_min: status.commit_min,
        commit_max: status.commit_max,
        head: status.op_head,
        transfer: match status.transfer_stage {
            vsr::TransferStage::Idle if transfer.puller().is_scheduled() => {
                TransferState::Scheduled
            }
            vsr::TransferStage::Idle => TransferState::Idle,
            _ => TransferState::Active,
        },
        purge_deferred: purge.is_running(),
    }
}

/// Adapts the log to the repair crate's interface for reading prepares.
struct LogSource<'a>(&'a vsr::Log);

impl PrepareSource for LogSource<'_> {
    fn prepare(&self, op: Op) -> Option<Message> {
        self.0.get(op).cloned()
    }

    /// Returns the first op in `from..=to` that the log has.
    fn next_held(&self, from: Op, to: Op) -> Option<Op> {
        self.0.next_held(from, to)
    }
}

/// Whether a repaired prepare that was not journaled matches its checksums.
fn is_intact(prepare: &Message) -> bool {
    let header = prepare.header::<PrepareHeader>();
    let is_batch = header.operation() == Operation::SendMessages;
    prepare::verify_ingest(header, prepare.body()).is_ok()
        && (!is_batch || batch::verify(prepare.body()).is_ok())
}

fn group_status(status: vsr::Status) -> GroupStatus {
    match status {
        vsr::Status::Normal => GroupStatus::Normal,
        vsr::Status::ViewChange => GroupStatus::ViewChange,
        vsr::Status::Recovering => GroupStatus::Recovering,
    }
}
