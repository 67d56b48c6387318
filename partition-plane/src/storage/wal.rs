//! Drives the prepare log of a partition whose topic has a `persisted` policy: every prepare is on
//! disk before this replica acknowledges it (chapter 06 sections 3.3 and 7.2).
//!
//! The journal crate implements the log. This file connects it to the replica, and takes the
//! checkpoints that let the log *drain*, that is, drop the prepares whose effects are in synced
//! files.
//!
//! A checkpoint is taken when the log is half full. *Compaction* takes one earlier, to free memory,
//! to shrink the file, or to remove messages that retention or a purge has deleted.

mod compaction;
mod references;

use biplane_journal::{AppendRefusal, DiskCompletion, DiskError, Wal, WalOutput};
use biplane_vsr as vsr;
use biplane_wire::{Message, Op, PrepareHeader};

pub(crate) use self::compaction::FULL_DISK_BYTES;
use self::compaction::{CheckpointTarget, Compaction, CompactionReason};
use self::references::Release;
use super::offsets::OffsetWriter;
use super::superblock::Superblock;
use super::sync::Syncer;
use crate::config::limits::RECORD_OVERHEAD;
use crate::log::acks::WithholdReason;
use crate::log::admission::LogSpace;
use crate::log::partition::Partition;
use crate::node::context::{Context, while_busy};
use crate::node::io::Output;
use crate::node::problems::reasons::Halt;
use crate::recovery::prepare_log;

/// The prepare log of a group, if it has one, and the progress of its checkpoints.
pub(crate) struct PrepareLog {
    /// `None` also while the group is dormant.
    wal: Option<Box<Wal>>,
    /// The op through which the log was last drained.
    drained: Op,
    compaction: Compaction,
    /// The checkpoint that a compaction is taking.
    early: Option<EarlyCheckpoint>,
    release: Release,
}

/// A checkpoint in progress that compaction has started before the log is half full.
#[derive(Debug, Clone, Copy)]
struct EarlyCheckpoint {
    reason: CompactionReason,
    /// The op at which the checkpoint is taken.
    target: CheckpointTarget,
    /// The sync round that records the checkpoint's messages as synced. The checkpoint waits for
    /// it, because a restart truncates the segments at any defect beyond the end that is recorded
    /// as synced, and needs the log to restore what it has removed.
    round: u64,
}

impl PrepareLog {
    pub(crate) fn new(wal: Option<Wal>, part: &Partition) -> Self {
        let compaction = wal.as_ref().map(|wal| Compaction::open(wal, part));
        Self {
            wal: wal.map(Box::new),
            drained: Op::ZERO,
            compaction: compaction.unwrap_or_default(),
            early: None,
            release: Release::default(),
        }
    }

    /// Creates the log of a group that was dormant, and appends the ops that have waited for it.
    pub(crate) fn create(&mut self, part: &mut Partition, cx: &mut Context) {
        self.open(None, part, cx);
        for prepare in Vec::from_iter(part.replica.log().iter().cloned()) {
            self.append(prepare, part, cx);
        }
    }

    /// Opens the log that a conversion has written, with `switch` as its only record.
    pub(crate) fn open_with(&mut self, switch: &Message, part: &mut Partition, cx: &mut Context) {
        self.open(Some(switch), part, cx);
    }

    fn open(&mut self, only: Option<&Message>, part: &mut Partition, cx: &mut Context) {
        let mut opening = Vec::new();
        let queue = part.queues.prepare_log();
        let wal = prepare_log::config(cx.identity, &cx.limits, &part.spec, queue)
            .and_then(|config| prepare_log::open_new(config, only, &cx.options, &mut opening))
            .expect("a partition's path leaves space for the log's, and a new log reads no file");
        *self = Self::new(Some(wal), part);
        self.call(part, cx, |_, outputs| outputs.append(&mut opening));
    }

    pub(crate) fn wake(&self) -> u64 {
        while_busy(self.needs_tick()).min(self.compaction.wake())
    }

    /// Returns the bytes of memory that a checkpoint would free.
    pub(crate) fn memory(&self, part: &Partition) -> usize {
        self.wal
            .as_ref()
            .map_or(0, |wal| compaction::memory(wal, part) as usize)
    }

    pub(crate) fn want_memory(&mut self) {
        self.compaction.want_memory();
    }

    fn needs_tick(&self) -> bool {
        self.wal.as_deref().is_some_and(Wal::needs_tick)
    }

    /// Returns the failed request while the log waits for free disk space.
    pub(crate) fn no_space_error(&self) -> Option<&DiskError> {
        self.wal.as_deref().and_then(Wal::no_room)
    }

    /// Whether another file may record `op` as applied. A restart assumes that the log's record at
    /// that op is the applied one, so a replaced record must have left the disk first.
    pub(crate) fn may_restart_at(&self, op: Op) -> bool {
        // The deliberate bug `IdentityFromStaleRecord` trusts a record that has been replaced.
        !self.wal.as_ref().is_some_and(|wal| wal.is_outdated(op))
            || vsr::mutated!(IdentityFromStaleRecord)
    }

    /// Returns the limits of the log that the admission of a request must check.
    pub(crate) fn space(&self, cx: &Context) -> Option<LogSpace> {
        self.wal.as_ref().map(|wal| LogSpace {
            frame_bytes_max: cx
                .limits
                .message_bytes_max
                .min(cx.peers.prepare_bytes_max()),
            free_bytes: wal.free_bytes().saturating_sub(RECORD_OVERHEAD),
        })
    }

    /// Whether the log has capacity for a prepare.
    ///
    /// A prepare above a hole must leave capacity for the prepare that fills the hole. Until the
    /// hole is filled nothing is applied, so nothing leaves the log.
    pub(crate) fn fits(&self, prepare: &PrepareHeader, part: &Partition, cx: &Context) -> bool {
        let Some(space) = self.space(cx) else {
            return true;
        };
        let log = part.replica.log();
        let size = u64::from(prepare.frame.size());
        let reserve = space.frame_bytes_max as u64 + RECORD_OVERHEAD;
        if space.free_bytes >= size + reserve
            || log.checksum(prepare.op()) == Some(prepare.frame.checksum())
        {
            return true;
        }
        let op = prepare.op();
        op > part.replica.commit_min()
            && part.first_missing_op(op) == op
            && space.free_bytes >= size
    }

    /// Calls the log, and forwards its outputs to the disk and the replica.
    fn call<T>(
        &mut self,
        part: &mut Partition,
        cx: &mut Context,
        call: impl FnOnce(&mut Wal, &mut Vec<WalOutput>) -> T,
    ) -> Option<T> {
        let mut outputs = Vec::new();
        let wal = self.wal.as_mut()?;
        let result = call(wal, &mut outputs);
        // The replica acknowledges nothing until the log's files are open.
        part.state
            .withheld_acks
            .withhold_if(WithholdReason::OpeningLog, !wal.is_open());
        self.release.end_inlining(wal, part);
        for output in outputs {
            match output {
                WalOutput::Disk(request) => cx.out.push(Output::Disk(request)),
                WalOutput::Durable { op, checksum } => {
                    part.step(vsr::Input::Appended { op, checksum }, cx)
                }
                WalOutput::Truncated { from } => part.step(vsr::Input::Truncated { from }, cx),
                WalOutput::Drained { .. } => {}
            }
        }
        Some(result)
    }

    pub(crate) fn append(&mut self, prepare: Message, part: &mut Partition, cx: &mut Context) {
        let header = prepare.header::<PrepareHeader>();
        let op = header.op();
        let checksum = header.frame.checksum();
        match self.call(part, cx, |wal, out| wal.append(prepare, out)) {
            // The op of a dormant group waits in the replica's log for `create`.
            Some(Ok(())) | None => {}
            // A checkpoint covers the op, so its effect is already in synced files.
            Some(Err(AppendRefusal::Drained)) => {
                part.step(vsr::Input::Appended { op, checksum }, cx)
            }
            Some(Err(_)) => part.step(vsr::Input::AppendFailed { op, checksum }, cx),
        }
    }

    pub(crate) fn truncate(&mut self, from: Op, part: &mut Partition, cx: &mut Context) {
        self.call(part, cx, |wal, out| wal.truncate(from, out))
            .unwrap_or_else(|| part.step(vsr::Input::Truncated { from }, cx));
    }

    /// Whether a checkpoint waits for the partition's files.
    pub(super) fn awaits_files(&self, cx: &Context) -> bool {
        self.early.is_some() || self.is_half_full(cx)
    }

    /// Whether the log is large enough to be rewritten on a full disk.
    pub(crate) fn can_give_space(&self) -> bool {
        let wal = self.wal.as_deref();
        wal.is_some_and(|wal| wal.file_len() >= FULL_DISK_BYTES)
    }

    /// Whether the log needs a checkpoint to stop taking the reserve of a full disk.
    pub(super) fn has_grown_on_full_disk(&self) -> bool {
        let wal = self.wal.as_deref();
        wal.is_some_and(|wal| self.compaction.has_grown_on_full_disk(wal))
    }

    fn is_half_full(&self, cx: &Context) -> bool {
        self.wal
            .as_ref()
            .is_some_and(|wal| wal.free_bytes() < cx.limits.prepare_log_bytes_max() / 2)
    }

    /// Drains the log up to `checkpoint`, which must be durable in the superblock.
    pub(crate) fn drain(&mut self, checkpoint: Op, part: &mut Partition, cx: &mut Context) {
        let early = self.early.take_if(|early| early.target.op <= checkpoint);
        if let Some(wal) = &self.wal
            && (checkpoint > self.drained || early.is_some())
        {
            self.drained = checkpoint;
            part.references.forget_below(checkpoint);
            // The file is rewritten only if it has at least `drained_bytes_min` of drained records.
            let usual = cx.limits.prepare_log_bytes_max() / 4;
            let mut drained_bytes_min = early.map_or(usual, |early| {
                self.compaction
                    .finish(early.reason, early.target, wal, part)
            });
            if self.is_half_full(cx) {
                drained_bytes_min = drained_bytes_min.min(usual);
            }
            self.call(part, cx, |wal, out| {
                wal.drain_with(checkpoint, drained_bytes_min, out)
            });
            // The log never completes an append that it drains. The synced files have its effect,
            // so report it as durable here.
            let log = part.replica.log();
            let headers = log.iter().map(Message::header::<PrepareHeader>);
            let drained = headers.take_while(|it| it.op() < checkpoint);
            let unfinished = drained.filter(|it| !log.is_durable(it.op()));
            let unfinished: Vec<_> = unfinished
                .map(|it| (it.op(), it.frame.checksum()))
                .collect();
            for (op, checksum) in unfinished {
                part.step(vsr::Input::Appended { op, checksum }, cx);
            }
            // Prepares normally leave memory through `resident`. The prepare from which the replica
            // restarted was never in that list, so it is dropped here.
            if let Some(oldest) = part.state.resident.front()
                && let Some(below) = oldest.op.min(checkpoint).previous()
            {
                part.replica.log_mut().evict_through(below);
            }
        }
    }

    /// Continues the log from `prepare`, to which a state transfer has brought this replica.
    /// Returns `false` if that is not possible yet, and the call must be repeated.
    pub(crate) fn restart_at(
        &mut self,
        prepare: Message,
        superblock: &mut Superblock,
        part: &mut Partition,
        cx: &mut Context,
    ) -> bool {
        let op = prepare.header::<PrepareHeader>().op();
        // The result does not matter: a failed log stops the group, and a full one has no record of
        // this op.
        self.call(part, cx, |wal, out| wal.append_checkpoint(prepare, out));
        let is_ready = self.may_restart_at(op);
        if is_ready {
            superblock.advance_checkpoint(op);
        }
        is_ready
    }

    /// See [`Wal::can_skip`].
    pub(crate) fn can_skip(&self, done: &DiskCompletion) -> bool {
        self.wal.as_ref().is_some_and(|wal| wal.can_skip(done))
    }

    /// Handles a completion of the prepare log's queue. An error that the log cannot retry halts
    /// the node.
    pub(crate) fn on_write(
        &mut self,
        done: DiskCompletion,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        if let Some(Err(error)) = self.call(part, cx, |wal, out| wal.complete(done, out)) {
            cx.halt(part.id(), Halt::PrepareLog(error));
        }
    }

    /// Advances the checkpoint to an op whose effects, with all earlier ones, are in synced files.
    ///
    /// The superblock records the op first, and only then is the log drained. This runs after every
    /// step, because the last missing write may be that of a segment or of a consumer offset.
    pub(super) fn checkpoint(
        &mut self,
        part: &mut Partition,
        superblock: &mut Superblock,
        offsets: &OffsetWriter,
        syncer: &mut Syncer,
        cx: &mut Context,
    ) {
        let checkpoint = superblock.checkpoint();
        self.compaction.end_retry();
        // A purge or an install cancels an early checkpoint.
        self.early
            .take_if(|early| early.target.epoch != Some(part.manifest.epoch));
        let releasing = self.advance_release(checkpoint, part, cx);
        let Some(wal) = &self.wal else {
            return;
        };
        if self.early.is_none()
            && let Some(reason) = releasing.or_else(|| self.compaction.reason(wal, part, cx))
        {
            let target = CheckpointTarget::newest(part)
                .unwrap_or_else(|| CheckpointTarget::initial(checkpoint, part))
                .before_unfinished_drop(part);
            let round = syncer.request_round_now(cx);
            self.early = Some(EarlyCheckpoint {
                reason,
                target,
                round,
            });
        }
        let through = match self.early {
            _ if self.is_half_full(cx) => {
                let newest = CheckpointTarget::newest_without_round(part).unwrap_or(checkpoint);
                let early = self.early.filter(|it| syncer.has_completed(it.round));
                early.map_or(newest, |early| newest.max(early.target.op))
            }
            Some(early) if syncer.has_completed(early.round) => early.target.op,
            _ => return,
        };
        if self.drained < checkpoint
            || self
                .early
                .is_some_and(|early| early.target.op <= checkpoint)
        {
            // The log lags the checkpoint: the process ended before the drain, a purge has moved
            // the checkpoint, or the superblock is still being written.
            let durable = superblock.durable().record;
            if durable.is_some_and(|record| record.checkpoint_op >= checkpoint) {
                self.drain(checkpoint, part, cx);
            } else if superblock.is_idle() {
                superblock.write(superblock.frontier(), part, cx);
            }
        }
        if self.drained >= checkpoint
            && through > checkpoint
            && offsets.has_written(through, part)
            && self.may_restart_at(through)
            && !part.manifest.has_uncertain_bytes
        {
            superblock.advance_checkpoint(through);
            superblock.write(superblock.frontier(), part, cx);
        }
    }

    /// Retries the log's failed requests.
    pub(crate) fn tick(&mut self, part: &mut Partition, cx: &mut Context) {
        if self.needs_tick() {
            self.call(part, cx, Wal::tick);
        }
    }
}

#[cfg(test)]
mod tests {
    use biplane_journal::DiskErrorKind;

    use super::*;
    use crate::log::state::LogStorage;
    use crate::log::testing::{batch_request, complete, partition};

    /// Returns a primary's new log, whose files are still being created.
    fn opened(has_group_commit: bool) -> (PrepareLog, Partition, Context) {
        let (mut part, mut cx) = partition(3);
        part.state.log_storage = LogStorage::PrepareLog;
        cx.options.has_group_commit = has_group_commit;
        let mut log = PrepareLog::new(None, &part);
        log.create(&mut part, &mut cx);
        (log, part, cx)
    }

    /// Completes the requests in flight, and returns their number.
    fn answer(
        log: &mut PrepareLog,
        error: Option<DiskErrorKind>,
        part: &mut Partition,
        cx: &mut Context,
    ) -> usize {
        let done = complete(cx, error).into_iter();
        done.map(|done| log.on_write(done, part, cx)).count()
    }

    /// Returns an open log in which the append of the first op is in flight.
    fn appending(has_group_commit: bool) -> (PrepareLog, Partition, Context) {
        let (mut log, mut part, mut cx) = opened(has_group_commit);
        while answer(&mut log, None, &mut part, &mut cx) > 0 {}
        let state = &mut part.state;
        let out = &mut cx.scratch.vsr;
        let _ = part.replica.admit(batch_request(1), 1, 1, state, out);
        let prepare = part.replica.log().get(Op(1)).unwrap().clone();
        log.append(prepare, &mut part, &mut cx);
        (log, part, cx)
    }

    #[test]
    fn nothing_is_acknowledged_before_the_log_is_open() {
        let (mut log, mut part, mut cx) = opened(true);
        assert!(!cx.out.is_empty());
        while !cx.out.is_empty() {
            assert!(!vsr::Plane::may_acknowledge(&part.state));
            answer(&mut log, None, &mut part, &mut cx);
        }
        assert!(vsr::Plane::may_acknowledge(&part.state) && log.wake() == u64::MAX);
    }

    #[test]
    fn an_append_that_a_checkpoint_overtakes_counts_as_durable() {
        let (mut log, mut part, mut cx) = appending(true);
        log.drain(Op(2), &mut part, &mut cx);
        while answer(&mut log, None, &mut part, &mut cx) > 0 {}
        assert!(part.replica.log().is_durable(Op(1)));
    }

    #[test]
    fn a_prepare_is_durable_with_its_record_and_its_witness_row() {
        for (has_group_commit, rounds) in [(true, &[2][..]), (false, &[1, 1])] {
            let (mut log, mut part, mut cx) = appending(has_group_commit);
            for requests in rounds {
                assert!(!part.replica.log().is_durable(Op(1)));
                assert_eq!(answer(&mut log, None, &mut part, &mut cx), *requests);
            }
            assert!(part.replica.log().is_durable(Op(1)));
        }
    }

    #[test]
    fn a_full_disk_is_waited_out() {
        let (mut log, mut part, mut cx) = appending(true);
        answer(&mut log, Some(DiskErrorKind::NoSpace), &mut part, &mut cx);
        assert!(log.no_space_error().is_some() && log.wake() == 0 && cx.out.is_empty());
        assert!(!part.replica.log().is_durable(Op(1)));
        (0..10).for_each(|_| log.tick(&mut part, &mut cx));
        assert_eq!(answer(&mut log, None, &mut part, &mut cx), 2);
        assert!(log.no_space_error().is_none() && part.replica.log().is_durable(Op(1)));
    }

    #[test]
    fn any_other_failure_of_record_or_row_halts_the_group() {
        for failing in 0..2 {
            let (mut log, mut part, mut cx) = appending(true);
            let failed = complete(&mut cx, Some(DiskErrorKind::Io(None)));
            for (index, mut done) in failed.into_iter().enumerate() {
                if index != failing {
                    done.result = Ok(biplane_journal::DiskReply::Done);
                }
                log.on_write(done, &mut part, &mut cx);
            }
            assert!(matches!(cx.out[..], [Output::Halt { .. }]));
            assert!(!part.replica.log().is_durable(Op(1)));
        }
    }
}
