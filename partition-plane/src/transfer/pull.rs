//! Runs the receiving side of a partition's state transfer, for a replica that journal repair
//! cannot bring up to date (spec chapter 04 sections 3.7 and 3.11).
//!
//! The state transfer crate's `Puller` runs the protocol. This file passes the chunks to the spool,
//! which writes them to staging files and verifies them. This file then checks the state as a
//! whole, and [`super::install`] makes it current.

use std::collections::VecDeque;

use biplane_journal::DiskCompletion;
use biplane_state_transfer::{
    self as transfer, Checkpoint, ConsumerOffsets, Ended, Offer, PartitionInstallFacts,
    PartitionRefusal, PullLimits, PullOutput, PullView, Puller, PullerConfig, TICK_MILLIS,
    artifact_kind,
};
use biplane_vsr as vsr;
use biplane_wire::{
    HEADER_SIZE, Op, ReplicaId, StateChunkHeader, StateTransferTargetHeader, Typed,
};

use super::acceptable_ops::{known_committed, lowest_acceptable_op};
use super::checksum_scheme::{self, ChecksumScheme};
use super::compressor::Compressor;
use super::install::Install;
use super::local_segments::{self, SegmentSource};
use super::pulled::SpoolError;
use super::spool::Spool;
use crate::log::partition::Partition;
use crate::node::context::{Context, while_busy};
use crate::node::problems::reasons::Divergence;
use crate::recovery::Recovered;

/// The number of repair retry intervals (`repair_retry_ticks`) for which a replica must be up to
/// date without a transfer before it removes what an earlier one has staged.
const UNUSED_RETRIES: u64 = 10;

/// A command for the receiving side.
pub(crate) enum PullCommand<'a> {
    /// Fetch the state of this peer, because the log alone cannot bring the replica up to date.
    Start(ReplicaId),
    /// Stop pulling. An install that has begun still runs to its end.
    Cancel,
    Tick,
    /// A peer has answered the request with an offer or a refusal, in a `StateTransferTarget`
    /// frame.
    Target(ReplicaId, &'a Typed<StateTransferTargetHeader>),
    Chunk(ReplicaId, &'a Typed<StateChunkHeader>),
    /// A disk request of the spool or the compressor has completed.
    SpoolCompletion(&'a DiskCompletion),
}

/// The receiving side of a partition's state transfers.
pub(crate) struct Transfer {
    stage: Stage,
    puller: Puller,
    spool: Spool,
    /// `None` unless the node compresses its segments.
    compressor: Option<Box<Compressor>>,
    is_paused: bool,
    /// The tick since which nothing has needed the staged segments.
    unused_since: Option<u64>,
    /// The highest op that was known to be committed, and within the log, when the offer arrived.
    known_at_offer: Op,
    /// The attempts that have ended, each with the peer to repair from next, until the group
    /// collects them.
    ended: VecDeque<(Ended, Option<ReplicaId>)>,
}

#[derive(Debug)]
enum Stage {
    /// Idle or pulling; the puller knows which.
    Pulling,
    /// An offer has arrived, and is yet to be compared with the local segments.
    Offered,
    /// All artifacts have arrived. Their writes may still be in progress.
    Fetched(Box<Offer>),
    Installing(Box<Install>),
}

/// Why a state that was pulled completely is not installed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OfferRefusal {
    #[error("consumer offsets are missing")]
    NoOffsets,
    #[error(transparent)]
    Offsets(#[from] transfer::OffsetsError),
    /// The state ends before an op that is known to be committed, and the local log does not fill
    /// the distance.
    #[error("the local log does not continue from it")]
    Disconnected,
    #[error("it is of another view")]
    OtherView,
    #[error(transparent)]
    Invalid(PartitionRefusal),
    #[error("a segment that was to be kept is gone")]
    SegmentGone,
    /// The replica has diverged: its log has batches that the group's log lacks.
    #[error("the local prepare log is of a fork")]
    Forked,
}

impl Transfer {
    pub(crate) fn new(part: &Partition, cx: &Context) -> Self {
        let retry_millis = u64::from(cx.limits.repair_retry_ticks) * TICK_MILLIS;
        let frame_max = u32::try_from(cx.limits.message_bytes_max).unwrap_or(u32::MAX);
        let artifact_max = cx.limits.transfer_artifact_bytes_max;
        // A chunk consists of pieces of `transfer_chunk_bytes`. Ask for as many as memory allows:
        // the provider joins only as many pieces as the link needs.
        let memory = cx.budgets.transfer_memory(&cx.options);
        let request_bytes = cx
            .limits
            .transfer_chunk_bytes
            .saturating_mul(transfer::CHUNK_PIECES_MAX)
            .min(u32::try_from(memory.unwritten_max()).unwrap_or(u32::MAX));
        let puller = Puller::new(PullerConfig {
            cluster: cx.identity.cluster,
            group: part.id(),
            replica: cx.identity.replica,
            replica_count: cx.identity.replica_count,
            plane: transfer::PlaneKind::Partition,
            limits: PullLimits {
                chunk_bytes: request_bytes.min(frame_max.saturating_sub(HEADER_SIZE as u32)),
                ..PullLimits::new(retry_millis, frame_max, artifact_max)
            },
            seed: part.replica.config().seed.rotate_left(17),
        });
        Self {
            stage: Stage::Pulling,
            puller,
            spool: Spool::default(),
            compressor: None,
            is_paused: false,
            unused_since: None,
            known_at_offer: Op::ZERO,
            ended: VecDeque::new(),
        }
    }

    /// Takes over the staged segments that recovery has `found` in the partition's folder, so that
    /// a transfer can continue them.
    pub(crate) fn resume(mut self, found: &mut Recovered) -> Self {
        let progress_log = std::mem::take(&mut found.progress_log);
        self.spool = Spool::recovered(std::mem::take(&mut found.staged), progress_log);
        self
    }

    /// Returns the next tick at which this state machine must run. While busy, it needs every tick.
    pub(crate) fn wake(&self) -> u64 {
        while_busy(self.is_active() || self.spool.has_files())
    }

    /// Removes the staged segments once the replica has caught up without them. It runs on each
    /// tick.
    pub(crate) fn expire_staged(&mut self, part: &Partition, cx: &mut Context) {
        let replica = &part.replica;
        let is_unused = self.spool.has_files()
            && !self.is_active()
            && !part.needs_state_transfer()
            && replica.is_normal()
            && replica.is_member();
        self.unused_since = is_unused.then(|| self.unused_since.unwrap_or(cx.now));
        let timeout = UNUSED_RETRIES * u64::from(cx.limits.repair_retry_ticks);
        let is_due = self
            .unused_since
            .is_some_and(|since| cx.now - since >= timeout);
        if is_due && replica.commit_min() == replica.commit_max() {
            self.spool.clear(part, cx);
        }
    }

    pub(crate) fn puller(&self) -> &Puller {
        &self.puller
    }

    /// Whether a transfer is wanted, scheduled or in progress.
    pub(crate) fn is_active(&self) -> bool {
        self.puller.stage() != transfer::Stage::Idle || self.puller.is_scheduled()
    }

    /// Whether files are being replaced.
    pub(crate) fn is_installing(&self) -> bool {
        matches!(self.stage, Stage::Installing(_))
    }

    pub(crate) fn install(&mut self) -> Option<&mut Install> {
        match &mut self.stage {
            Stage::Installing(install) => Some(install),
            _ => None,
        }
    }

    pub(crate) fn take_ended(&mut self) -> Option<(Ended, Option<ReplicaId>)> {
        self.ended.pop_front()
    }

    /// Passes a command to the puller, and executes its outputs. Chunk requests pause while the
    /// disk is behind.
    pub(crate) fn pull(
        &mut self,
        command: PullCommand<'_>,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        let mut out = std::mem::take(&mut cx.scratch.pull);
        self.puller.ask_before_segments(cx.disk.compresses);
        self.puller.declare_memory_log(part.state.has_memory_log());
        self.command(command, part, &mut out, cx);
        self.carry_out(out, part, cx);
        self.plan(part, cx);
        self.advance_compressor(part, cx);
    }

    /// Has saved segments compressed, and lets the next ones begin as space allows.
    fn advance_compressor(&mut self, part: &mut Partition, cx: &mut Context) {
        let mut out = Vec::new();
        if !cx.disk.compresses {
            if self.compressor.take().is_none() {
                return;
            }
            self.puller.admit_segments(|_| true, &mut out);
        } else if let (Stage::Pulling | Stage::Fetched(_), Some(offer)) =
            (&self.stage, self.puller.offer())
        {
            let compressor = self.compressor.get_or_insert_default();
            compressor.advance(offer, &self.spool, part, cx);
            let admits = |entry: &_| compressor.admit(entry, &self.spool, cx);
            self.puller.admit_segments(admits, &mut out);
        }
        if !out.is_empty() {
            self.carry_out(out, part, cx);
        }
    }

    /// Returns the first offset of the state that is being pulled, if disk space is short for it.
    pub(crate) fn first_offset_if_short(&self) -> Option<u64> {
        self.compressor.as_ref()?.first_offset_if_short()
    }

    /// Whether no request for a staged file is in progress.
    fn is_staging_idle(&self) -> bool {
        self.spool.is_idle() && self.compressor.as_ref().is_none_or(|it| it.is_idle())
    }

    /// Compares a new offer with the local and staged segments, once those have been verified. The
    /// puller then requests only the missing bytes.
    fn plan(&mut self, part: &mut Partition, cx: &mut Context) {
        let (Stage::Offered, Some(offer)) = (&self.stage, self.puller.offer()) else {
            return;
        };
        let mut out = Vec::new();
        let is_summed = offer.entries.iter().any(checksum_scheme::is_summed);
        if is_summed && (!self.is_staging_idle() || local_segments::awaits_sums(offer, part)) {
            return;
        }
        self.stage = Stage::Pulling;
        self.spool.remove_unlisted(offer, part, cx);
        if is_summed {
            // The *prefix* is the last local segment, with which an offered segment may begin.
            self.spool.refresh_prefix(part);
            if cx.disk.compresses {
                self.spool.avoid_sealed_tail(offer, part, cx);
            }
            self.puller
                .plan(|entry| self.spool.bytes_present(entry, part), &mut out);
        }
        self.carry_out(out, part, cx);
    }

    fn choose_checksum_scheme(&mut self, part: &Partition, cx: &Context) {
        self.puller
            .ask_for_sums(ChecksumScheme::preferred(part, cx) == ChecksumScheme::Sums);
    }

    fn command(
        &mut self,
        command: PullCommand<'_>,
        part: &Partition,
        out: &mut Vec<PullOutput>,
        cx: &mut Context,
    ) {
        let mut view = PullView {
            view: part.replica.view(),
            commit_min: part.replica.commit_min(),
            commit_max: part.replica.commit_max(),
            absent: cx.peers.disconnected(),
        };
        let mut ignored = None;
        // The puller's timeouts allow for the delay of the link to the primary.
        self.puller
            .heed_delays(&cx.peers.delays.behind(part.replica.primary()));
        match command {
            PullCommand::Start(from) => {
                self.choose_checksum_scheme(part, cx);
                self.puller.start(from, &mut cx.budgets.transfer_pulls, out);
            }
            PullCommand::Cancel => self.puller.cancel(out),
            PullCommand::Tick => {
                cx.budgets
                    .unwritten_transfers
                    .add(self.spool.unwritten_bytes());
                self.puller.tick(&view, &mut cx.budgets.transfer_pulls, out);
            }
            PullCommand::Target(from, target) => {
                if self.puller.awaits_target(from, target.header()) {
                    self.known_at_offer = known_committed(&part.replica);
                    // Tell the puller which segments are here already, for an offer with digests.
                    self.spool.announce_digests(&mut self.puller, part);
                    // Such a peer can serve several segments at once.
                    let is_eager = cx.peers.quick_to_transfer.contains(from);
                    self.puller.allow_several_artifacts(is_eager);
                }
                view.commit_max = lowest_acceptable_op(&part.replica);
                ignored = self.puller.on_target(from, target, &view, out).err();
            }
            PullCommand::Chunk(from, chunk) => {
                ignored = self.puller.on_chunk(from, chunk, out).err()
            }
            PullCommand::SpoolCompletion(done) if !self.spool.awaits(done.token) => {
                if let Some(start) = self.compressor.as_mut().and_then(|it| it.complete(done)) {
                    tracing::warn!(group = %part.id(), start, "no space to compress a segment");
                    self.spool.remove(start, part, cx);
                    self.puller.reject(None, out);
                }
            }
            PullCommand::SpoolCompletion(done) => match self.spool.complete(done, part, cx) {
                Ok(()) => {}
                // The pulled rest of a segment does not continue its local prefix.
                Err(SpoolError::PrefixMismatch(entry)) if checksum_scheme::is_summed(&entry) => {
                    self.puller.pull_whole(&entry, out)
                }
                Err(SpoolError::PrefixMismatch(entry) | SpoolError::NoSegment(entry)) => {
                    // The artifact was reported as complete, but its bytes are not the offered
                    // segment. `disprove` makes the puller reject it after all.
                    self.puller.disprove(&entry, out)
                }
                Err(SpoolError::Disk) => self.puller.reject(None, out),
            },
        }
        if let Some(reason) = ignored {
            tracing::debug!(group = %part.id(), %reason, "transfer frame ignored");
        }
    }

    /// Whether a completion is for [`PullCommand::SpoolCompletion`].
    pub(crate) fn awaits(&self, done: &DiskCompletion) -> bool {
        let compressor = self.compressor.as_ref();
        self.spool.awaits(done.token) || compressor.is_some_and(|it| it.awaits(done.token))
    }

    fn carry_out(&mut self, mut out: Vec<PullOutput>, part: &mut Partition, cx: &mut Context) {
        let mut at = 0;
        // Executing an output may produce further ones, which are appended to `out`.
        while let Some(output) = out.get(at).cloned() {
            at += 1;
            self.carry_out_one(output, &mut out, part, cx);
        }
        out.clear();
        let was_paused = self.is_paused;
        self.is_paused = self.spool.is_overloaded(cx);
        if self.is_paused {
            // Repeat this each time, since the puller forgets a pause when an attempt ends.
            self.puller.set_paused(true, &mut out);
        } else if was_paused {
            self.puller.set_paused(false, &mut out);
            return self.carry_out(out, part, cx);
        }
        cx.scratch.pull = out;
    }

    fn carry_out_one(
        &mut self,
        output: PullOutput,
        more: &mut Vec<PullOutput>,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        match output {
            PullOutput::Send { to, message } => cx.send(&part.spec, to, message),
            PullOutput::Stage(stage) => {
                if stage == transfer::Stage::Fetching {
                    self.stage = Stage::Offered;
                }
                part.replica.set_transfer_stage(stage);
            }
            PullOutput::Spool {
                index,
                entry,
                offset,
                chunk,
            } => {
                if self
                    .spool
                    .on_chunk(&entry, offset, chunk, part, cx)
                    .is_none()
                {
                    self.puller.reject(Some(index), more);
                }
            }
            PullOutput::Complete { entry, reused, .. }
                if reused || !artifact_kind::is_segment(entry.kind) => {}
            PullOutput::Complete { index, entry, .. } => {
                if !self.spool.end_segment(&entry, part, cx) {
                    self.puller.reject(Some(index), more);
                }
            }
            PullOutput::Discard { entry } => self.spool.discard(&entry),
            PullOutput::Fetched(offer) => self.stage = Stage::Fetched(Box::new(offer)),
            PullOutput::Ended {
                outcome,
                repair_from,
            } => {
                self.forget_offer();
                self.spool.interrupt(part, cx);
                self.choose_checksum_scheme(part, cx);
                self.ended.push_back((outcome, repair_from));
            }
        }
    }

    fn forget_offer(&mut self) {
        self.compressor.iter_mut().for_each(|it| it.forget_offer());
        if let Stage::Offered | Stage::Fetched(_) = self.stage {
            self.stage = Stage::Pulling;
        }
    }

    /// Once everything is staged, checks the state as a whole, and either begins the install or
    /// ends the attempt. `purged` is the purge generation of the local files.
    pub(crate) fn check_and_install(
        &mut self,
        purged: u64,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        let offer = match &self.stage {
            Stage::Fetched(offer) if self.is_staging_idle() && self.puller.is_fetched() => offer,
            _ => return,
        };
        let checked = self.check(offer, purged, part, cx);
        let mut out = Vec::new();
        match &checked {
            Ok(_) => self.spool.leave_to_install(offer, part, cx),
            Err(OfferRefusal::Forked) => {
                self.spool.clear(part, cx);
                // The plane quarantines the folder and opens the group again.
                cx.findings.ask_reset(part.id(), Divergence::OtherState);
            }
            Err(_) => {}
        }
        self.stage = Stage::Pulling;
        let result = checked.map(|install| self.stage = Stage::Installing(Box::new(install)));
        match &result {
            Ok(()) => self.puller.begin_install(&mut out),
            Err(reason) => {
                tracing::warn!(group = %part.id(), %reason, "transferred state refused");
                self.puller.reject(None, &mut out);
            }
        }
        self.carry_out(out, part, cx);
    }

    fn check(
        &self,
        offer: &Offer,
        purge_applied: u64,
        part: &Partition,
        cx: &Context,
    ) -> Result<Install, OfferRefusal> {
        // Without a prepare log, the state of another view may belong to a diverged log.
        let is_in_view = part.replica.is_normal() && offer.view == part.replica.view();
        // With one, a later view's commits say nothing about the uncommitted ops in the local log.
        if part.state.has_memory_log() && !is_in_view || offer.view > part.replica.view() {
            return Err(OfferRefusal::OtherView);
        }
        let bytes = self.spool.offsets(offer).ok_or(OfferRefusal::NoOffsets)?;
        // Besides the consumer offsets, this artifact has the `checkpoint`: what the peer knows
        // about the prepare at the op of its state.
        let offsets = ConsumerOffsets::decode(bytes)?;
        if !self.preserves_committed_ops(offer.commit_op, &offsets.checkpoint, &part.replica) {
            return Err(OfferRefusal::Disconnected);
        }
        let listed = self
            .spool
            .listed(offer, part)
            .ok_or(OfferRefusal::SegmentGone)?;
        let mut walked: Vec<_> = listed.iter().map(SegmentSource::walked).collect();
        // Allow gaps between segments only if all replicas understand offset jumps. At an Apache
        // Iggy peer, a gap would be messages that it has lost.
        if cx.peers.all_support_jumps {
            for at in 1..walked.len() {
                walked[at - 1].next_offset = walked[at - 1].next_offset.max(walked[at].base_offset);
            }
        }
        // This checks that the segments form a valid log, and that the state is not older than the
        // local one.
        let plan = transfer::check_partition(&PartitionInstallFacts {
            group: part.id(),
            commit_min: part.replica.commit_min(),
            // Compare only by op: the state at a later op has every effect of an earlier one.
            next_offset: 0,
            purge_applied: 0,
            purge_committed: 0,
            persisted: part.state.has_prepare_log(),
            offer,
            segments: &walked,
            offsets: &offsets,
        });
        let plan = plan.map_err(OfferRefusal::Invalid)?;
        let install = Install::new(plan, offsets, listed.into_iter(), purge_applied, part);
        // An install keeps the prepare log, which may have batches of the fork that no segment has
        // yet. So such a replica cannot install over it.
        if part.state.has_prepare_log() && install.shows_divergence(part) {
            Err(OfferRefusal::Forked)
        } else {
            Ok(install)
        }
    }

    /// Whether an install that ends at `commit_op` preserves every op that was known to be
    /// committed when the offer arrived. Either it reaches that far, or the local log continues
    /// from it and stays.
    fn preserves_committed_ops(
        &self,
        commit_op: Op,
        checkpoint: &Checkpoint,
        replica: &vsr::Replica,
    ) -> bool {
        let above = replica.log().header(commit_op.next());
        match checkpoint {
            _ if commit_op >= self.known_at_offer => true,
            Checkpoint::Known { checksum, .. } => {
                lowest_acceptable_op(replica) <= commit_op
                    && above.is_some_and(|above| above.parent() == *checksum)
            }
            Checkpoint::Unknown => false,
        }
    }

    /// Ends the transfer after the last step of the install.
    pub(crate) fn finish_install(&mut self, commit_op: Op, part: &mut Partition, cx: &mut Context) {
        self.stage = Stage::Pulling;
        let group = part.id();
        let pulled = self.puller.progress();
        let bytes = pulled.map_or(0, |pulled| pulled.bytes_received);
        let millis = pulled.map_or(0, |pulled| pulled.ticks * TICK_MILLIS);
        tracing::info!(%group, %commit_op, bytes, millis, "state transfer installed");
        let mut out = Vec::new();
        self.puller.installed(&mut out);
        self.carry_out(out, part, cx);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::partition;

    #[test]
    fn a_pull_needs_every_tick_and_its_end_is_reported_once() {
        let (mut part, mut cx) = partition(3);
        let mut transfer = Transfer::new(&part, &cx);
        let peer = ReplicaId(1);
        transfer.pull(PullCommand::Start(peer), &mut part, &mut cx);
        assert!(transfer.is_active() && transfer.wake() == 0);
        transfer.pull(PullCommand::Cancel, &mut part, &mut cx);
        assert_eq!(transfer.take_ended(), Some((Ended::Cancelled, None)));
        assert_eq!((transfer.take_ended(), transfer.wake()), (None, u64::MAX));
    }
}
