//! Journal repair of a group: asking for missing operations and answering peers that lack some
//! (chapter 04 sections 2.5, 2.8 and 2.11), and deciding when repair is not enough.
//!
//! A range of the log that connects to the messages here stands in for the ops below it, so
//! `commit_min` may skip those. But messages do not say whether they are from before or after a
//! purge: a replica whose metadata lags would take a batch written after a purge for one before it,
//! and as primary purge it again when its metadata catches up. A purge is committed in the metadata
//! group before any log can follow it, so the skip waits until metadata was confirmed since the
//! range came. When a purge turns up meanwhile, that comes first.

use biplane_repair::{
    self as repair, GroupStatus, GroupView, HeldOp, History, Ingested, PrepareSource, RepairLimits,
    RepairOutput, Requester, RequesterConfig, ServeFacts, TransferState, WindowFacts,
};
use biplane_state_transfer::Ended;
use biplane_vsr as vsr;
use biplane_wire::{
    Message, Op, Operation, PrepareHeader, RepairRangeReplyHeader, ReplicaId,
    RequestPreparesHeader, View, prepare,
};

use crate::format::batch::{self, BatchHeader};
use crate::format::purge_marker;
use crate::log::partition::Partition;
use crate::log::state::StampRefusal;
use crate::node::context::{Context, while_busy};
use crate::node::incarnations::CONFIRMATIONS;
use crate::node::reasons::Divergence;
use crate::purge::Purge;
use crate::restart::divergence;
use crate::transfer::pull::Transfer;

/// Ticks for which repair observes a replica that has just become Normal, idle or not.
const OBSERVED_TICKS: u64 = 2;
/// Ticks after which a backup that gets no confirmation has the whole state sent instead, which
/// names its purge generation.
const CONFIRMATION_TIMEOUT_TICKS: u64 = 400;
/// Ticks for which a backup refuses live batches before it tries another way.
const REFUSING_TICKS: u64 = 150;

/// The repair of one group.
pub(crate) struct Repair {
    stage: Stage,
    requester: Requester,
    /// Tick since which the replica is in status Normal, if it is.
    normal_since: Option<u64>,
    /// Tick since which live batches are refused for their offsets.
    refusing_since: Option<u64>,
    /// How the last attempt to catch up ended, where it did not succeed.
    trouble: Option<String>,
}

#[derive(Debug, Clone, Copy)]
enum Stage {
    /// The requester asks for whatever is missing.
    Requesting,
    /// `commit_min` advances to `to` once metadata has been confirmed `due` times. Asking meanwhile
    /// would bring the same answer as fast as the network carries it.
    Skipping {
        to: Op,
        view: View,
        since: u64,
        due: u64,
    },
}

/// An input of the requester.
pub(crate) enum RepairStep<'a> {
    /// A session moves on, a gap that lasts opens one.
    Tick,
    /// The log may have changed.
    Advance,
    /// A peer no longer has the start of what was asked.
    Evicted(&'a RepairRangeReplyHeader),
    /// A peer sent what it was going to send.
    Done(&'a RepairRangeReplyHeader),
}

/// What the group has to do where repair is not enough.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// Fetch the whole state of this peer.
    Transfer(ReplicaId),
    /// Purge without waiting for the marker; a transfer follows.
    Purge,
    /// `commit_min` has skipped ops: apply what follows.
    Apply,
    GiveUp(Divergence),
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
                gap_debounce_ticks: cx.limits.repair_gap_debounce_ticks,
                ..RepairLimits::default()
            },
            seed: part.replica.config().seed,
        });
        Self {
            stage: Stage::Requesting,
            requester,
            normal_since: part.replica.is_normal().then_some(cx.now),
            refusing_since: None,
            trouble: None,
        }
    }

    /// A dormant or amnesic replica has no log to repair, whatever its status: thousands of empty
    /// groups may elect at once.
    pub(crate) fn wake(&self, part: &Partition, is_dormant: bool, now: u64) -> u64 {
        let replica = &part.replica;
        let is_observed = match self.normal_since {
            Some(since) => now <= since + OBSERVED_TICKS,
            None => !is_dormant && !replica.is_amnesic(),
        };
        let is_short = replica.is_partial() || part.state.refused_stamp.is_some();
        while_busy(
            is_observed || is_short || !part.has_applied_log() || self.requester.has_session(),
        )
    }

    pub(crate) fn requester(&self) -> &Requester {
        &self.requester
    }

    pub(crate) fn trouble(&self) -> Option<&str> {
        self.trouble.as_deref()
    }

    pub(crate) fn set_normal_since(&mut self, tick: Option<u64>) {
        self.normal_since = tick;
    }

    pub(crate) fn forget_refusal(&mut self, part: &mut Partition) {
        (self.refusing_since, part.state.refused_stamp) = (None, None);
    }

    pub(crate) fn on_peer_lost(&mut self, peer: ReplicaId) {
        self.requester.on_peer_lost(peer);
    }

    pub(crate) fn on_transfer_ended(&mut self, outcome: Ended, repair_from: Option<ReplicaId>) {
        self.trouble = biplane_state_transfer::trouble(outcome).map(str::to_owned);
        self.requester.prompt(repair_from);
    }

    /// Steps the requester. Each of the outputs goes to [`Self::carry_out`].
    pub(crate) fn step(
        &mut self,
        step: RepairStep<'_>,
        part: &Partition,
        (purge, transfer): (&Purge, &Transfer),
        cx: &mut Context,
    ) -> Vec<RepairOutput> {
        let mut out = std::mem::take(&mut cx.scratch.repair);
        // Something is about to decide anew what is missing.
        let waits = matches!(self.stage, Stage::Skipping { .. }) || purge.is_stuck(part);
        let (view, need) = (
            group_view(part, purge, transfer),
            part.replica.repair_need(),
        );
        let (requester, need, budget) = (&mut self.requester, need.as_ref(), &mut cx.repairs);
        match step {
            RepairStep::Tick | RepairStep::Advance if waits => {}
            RepairStep::Tick => requester.tick(&view, need, budget, &mut out),
            RepairStep::Advance => requester.advance(&view, need, budget, &mut out),
            RepairStep::Evicted(it) => {
                requester.on_range_evicted(&view, need, it, budget, &mut out)
            }
            RepairStep::Done(it) => requester.on_done(&view, need, it, part, budget, &mut out),
        }
        out
    }

    pub(crate) fn carry_out(
        &mut self,
        output: RepairOutput,
        part: &Partition,
        purge: &Purge,
        cx: &mut Context,
    ) -> Option<Remedy> {
        let (group, primary) = (part.id(), part.replica.primary());
        match output {
            RepairOutput::Send { to, message } => cx.send(to, message),
            RepairOutput::ArmTransfer { .. } | RepairOutput::RaiseFloor { .. }
                if purge.precedes_transfer(part) =>
            {
                return Some(Remedy::Purge);
            }
            RepairOutput::ArmTransfer { from } => return Some(Remedy::Transfer(from)),
            // Skipped operations have their messages here, and not their consumer offsets: a
            // replica that knows where it stands has the whole state sent instead. One that
            // restarted without a log does not know.
            RepairOutput::RaiseFloor { .. } if part.replica.commit_min() > Op::ZERO => {
                return Some(Remedy::Transfer(primary));
            }
            // Where the log is on disk a restart tells where it stands. Messages of operations that
            // neither it nor the log has come from an install that was cut short before its
            // consumer offsets were written: it is done again.
            RepairOutput::RaiseFloor { .. } if part.state.persisted => {
                return Some(Remedy::Transfer(part.transfer_source(cx)));
            }
            RepairOutput::RaiseFloor { to } if lacks_evidence(to, part) => {
                return Some(Remedy::Transfer(primary));
            }
            RepairOutput::RaiseFloor { to } => {
                let (view, due) = (
                    part.replica.view(),
                    cx.incarnations.confirmed() + CONFIRMATIONS,
                );
                if !matches!(self.stage, Stage::Skipping { view: waiting, .. } if waiting == view) {
                    self.stage = Stage::Skipping {
                        to,
                        view,
                        since: cx.now,
                        due,
                    };
                }
            }
            RepairOutput::Opened {
                peer,
                from,
                to,
                kind,
            } => tracing::debug!(%group, %peer, %from, %to, ?kind, "repair"),
            RepairOutput::Closed { peer, outcome } => {
                self.trouble = repair::trouble(peer, outcome);
                tracing::debug!(%group, %peer, ?outcome, "repair closed");
            }
        }
        None
    }

    /// Carries out a skip that waited for metadata.
    pub(crate) fn tick_skip(
        &mut self,
        part: &mut Partition,
        (purge, transfer): (&Purge, &Transfer),
        cx: &mut Context,
    ) -> Option<Remedy> {
        let Stage::Skipping {
            to,
            view,
            since,
            due,
        } = self.stage
        else {
            return None;
        };
        let is_confirmed = cx.incarnations.confirmed() >= due;
        let is_void =
            view != part.replica.view() || to <= part.replica.commit_min() || transfer.is_busy();
        if !is_void && !is_confirmed && cx.now - since < CONFIRMATION_TIMEOUT_TICKS {
            return None;
        }
        self.stage = Stage::Requesting;
        if is_void {
            return None;
        }
        if purge.precedes_transfer(part) {
            return Some(Remedy::Purge);
        }
        // A primary has no replica to ask for the state, and leads on what it has.
        if lacks_evidence(to, part) || !is_confirmed && !part.replica.is_primary() {
            return Some(Remedy::Transfer(part.replica.primary()));
        }
        // The segments have the messages of what is in memory, or it was never applied here.
        while part.evict_oldest(cx).is_some() {}
        part.state.forget_through(to);
        part.skip_to(to, None, cx);
        Some(Remedy::Apply)
    }

    /// A backup that refuses the primary's batches can never acknowledge again by itself. When it
    /// lacks messages it asks for the whole state; when it has messages the primary does not know,
    /// which only the loss of a quorum's memory can leave behind, it has diverged.
    pub(crate) fn tick_refusals(
        &mut self,
        part: &mut Partition,
        (purge, transfer): (&Purge, &Transfer),
        cx: &Context,
    ) -> Option<Remedy> {
        let state = &part.state;
        let is_current =
            |it: &StampRefusal| [state.next_offset, state.committed_next].contains(&it.expected);
        let is_stuck = part.replica.is_normal() && !purge.is_wanted() && !transfer.is_busy();
        let refused = state.refused_stamp.filter(|it| is_stuck && is_current(it));
        if refused.is_some() && cx.now - *self.refusing_since.get_or_insert(cx.now) < REFUSING_TICKS
        {
            return None;
        }
        self.forget_refusal(part);
        let (refused, from) = (refused?, refused?.base_offset);
        if purge.is_primary_ahead_at(refused.op, part) {
            // Another transfer would bring the same, and the marker may wait for this backup.
            part.state.is_ahead = true;
            return None;
        }
        if from > refused.expected {
            return Some(Remedy::Transfer(part.transfer_source(cx)));
        }
        let is_applied = part.replica.op_head() <= part.replica.commit_min();
        is_applied.then_some(Remedy::GiveUp(Divergence::UnknownMessages { from }))
    }

    /// A repaired prepare: byte 60 still says so. Unless it `fits` the prepare log it is not taken.
    pub(crate) fn on_prepare(
        &mut self,
        (from, message, fits): (ReplicaId, Message, bool),
        part: &mut Partition,
        (purge, transfer): (&Purge, &Transfer),
        cx: &mut Context,
    ) -> Option<Divergence> {
        let prepare = message.repair_to_prepare();
        let header = prepare.header::<PrepareHeader>();
        let (op, view) = (header.op(), group_view(part, purge, transfer));
        if purge.is_running() || self.requester.admits(&view, header).is_err() {
            return None;
        }
        let content = held_op(op, &prepare, part.state.purge_floor);
        let outcome = match fits.then(|| part.ingest(prepare.clone(), cx)) {
            Some(vsr::Ingest::Journaled) => Ingested::Stored,
            Some(vsr::Ingest::Duplicate) => Ingested::Duplicate,
            _ if !is_sound(&prepare) => return None,
            // The log takes nothing when it is full, or far above what is applied. The offsets of a
            // sound batch still say whether `commit_min` may skip to it, or a transfer is due.
            None | Some(vsr::Ingest::Ignored(vsr::IngestRefusal::OutOfScope)) => {
                Ingested::OutOfReach
            }
            Some(vsr::Ingest::Ignored(reason)) => {
                tracing::debug!(group = %part.id(), %op, ?reason, "repair");
                return divergence::in_repair(from, header, part);
            }
        };
        self.requester.on_ingested(op, outcome, content);
        None
    }
}

/// A peer lacks operations.
pub(crate) fn serve(
    from: ReplicaId,
    request: &RequestPreparesHeader,
    part: &Partition,
    purge: &Purge,
    cx: &mut Context,
) {
    let (status, log, floor) = (
        part.replica.status(),
        part.replica.log(),
        part.state.purge_floor,
    );
    // The first op of use after a purge is its marker, which says which purge that was, or else
    // what follows.
    let is_marker = |it: &Message| purge_marker::is_marker(it.header(), it.body());
    let useful = Op(floor.0 + u64::from(!log.get(floor).is_some_and(is_marker)));
    let facts = ServeFacts {
        cluster: cx.identity.cluster,
        replica: cx.identity.replica,
        group: part.id(),
        plane: repair::PlaneKind::Partition,
        status: group_status(status.status),
        transferring: status.transfer_stage != vsr::TransferStage::Idle,
        installing: status.transfer_stage == vsr::TransferStage::Installing,
        purge_deferred: purge.is_imminent(cx.now),
        primary: status.primary,
        retained_from: useful.max(log.first().unwrap_or(status.commit_min.next())),
        commit_max: status.commit_max,
        head: status.op_head,
        chunk_max: u32::try_from(cx.limits.repair_chunk_max).unwrap_or(u32::MAX),
    };
    repair::serve(request, &facts, &LogSource(log), |message| {
        cx.send(from, message);
        true
    });
}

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

/// The log as repair reads it.
struct LogSource<'a>(&'a vsr::Log);

impl PrepareSource for LogSource<'_> {
    fn prepare(&self, op: Op) -> Option<Message> {
        self.0.get(op).cloned()
    }

    fn next_held(&self, from: Op, to: Op) -> Option<Op> {
        self.0.next_held(from, to)
    }
}

/// The history of a partition: what its segments reach, what its log holds.
impl History for Partition {
    fn stand_in(&self) -> u64 {
        let reached = self.segments.next_offset().max(self.state.committed_next);
        if reached > self.state.unbacked {
            reached
        } else {
            0
        }
    }

    fn window(&self, floor: Op, to: Op) -> WindowFacts {
        let log = self.replica.log();
        WindowFacts::scan(floor, to, log.last().unwrap_or(Op::ZERO), |op| {
            match log.get(op) {
                None => HeldOp::Missing,
                Some(prepare) => held_op(op, prepare, self.state.purge_floor),
            }
        })
    }
}

/// Whether the log above `floor` has no messages, and so says nothing about those below. More may
/// have been committed since a session asked: what is missing of it is no evidence either.
fn lacks_evidence(floor: Op, part: &Partition) -> bool {
    let to = part.replica.commit_max();
    floor < to && part.window(floor, to).base_min.is_none()
}

/// A prepare as the connect test sees it.
fn held_op(op: Op, prepare: &Message, purge_floor: Op) -> HeldOp {
    if prepare.header::<PrepareHeader>().operation() != Operation::SendMessages {
        return HeldOp::Other;
    }
    match BatchHeader::read(prepare.body()) {
        Some(batch) if op > purge_floor => HeldOp::Batch {
            base_offset: batch.base_offset,
        },
        _ => HeldOp::PurgedBatch,
    }
}

/// Whether a repaired prepare that is not journaled holds what its checksums say.
fn is_sound(prepare: &Message) -> bool {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::partition;

    #[test]
    fn a_skip_waits_for_metadata_to_be_confirmed() {
        let (mut part, mut cx) = partition(3);
        let (purge, transfer) = (Purge::default(), Transfer::new(&part, &cx));
        let (mut repair, to) = (Repair::new(&part, &cx), Op(5));
        repair.carry_out(RepairOutput::RaiseFloor { to }, &part, &purge, &mut cx);
        for _ in 0..CONFIRMATIONS {
            assert_eq!(
                repair.tick_skip(&mut part, (&purge, &transfer), &mut cx),
                None
            );
            cx.incarnations.confirm();
        }
        let remedy = repair.tick_skip(&mut part, (&purge, &transfer), &mut cx);
        assert_eq!(
            (remedy, part.replica.commit_min()),
            (Some(Remedy::Apply), to)
        );
    }
}
