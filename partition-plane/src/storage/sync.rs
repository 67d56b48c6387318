//! Runs a partition's *sync rounds*: syncs the written files in the background, and then records in
//! the segment manifest (`segments.end`, `segments.table`) how far they are durable.
//!
//! No reply waits for a round. Rounds bound what a `replicated` topic loses if all nodes lose
//! power, and how much the next start has to read. Their syncs use background queues: a flush
//! queued behind them would be late, and a late flush stops the acknowledgements of the whole node.

mod stages;

use std::collections::BTreeSet;

use biplane_journal::retry::Backoff;
use biplane_journal::{DiskCompletion, DiskErrorKind, DiskReply};
use biplane_vsr::constants::ticks_from_millis;
use biplane_wire::{Op, View};

use super::checkpoints::Checkpoints;
use super::early_sync::EarlySync;
use super::segment_table::{self, TableWriter};
use super::superblock::Superblock;
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::segments::Segment;
use crate::log::partition::Partition;
use crate::node::context::{Context, NEVER};
use crate::node::disk::queues;
use crate::node::disk::write_backlog::earlier;
use crate::recovery::file_state::Sharing;

/// The flushed bytes at which a round begins without waiting for the sync delay.
const ROUND_BYTES: u64 = 64 << 20;
/// Rounds that are due together are spread over this time, so that no tick starts thousands.
const SPREAD_TICKS: u64 = ticks_from_millis(40);

/// Acknowledged data that is written and not synced.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Unsynced {
    /// The tick at which the oldest of that data was applied.
    pub(super) since: Option<u64>,
    pub(super) bytes: u64,
}

impl Unsynced {
    fn plus(self, other: Self) -> Self {
        Self {
            since: earlier(self.since, other.since),
            bytes: self.bytes + other.bytes,
        }
    }
}

/// What a round *covers*, that is, makes durable: the ops that the files had when it began.
#[derive(Debug, Clone, Copy)]
struct Coverage {
    view: View,
    /// The epoch of the segment manifest.
    epoch: u64,
    op: Op,
}

impl Coverage {
    /// Whether the round covers `op`. In another view, or after an install, the same number may
    /// name another op.
    fn includes(self, op: Op, part: &Partition) -> bool {
        (self.view, self.epoch) == (part.replica.view(), part.manifest.epoch) && self.op >= op
    }
}

/// Tracks a partition's unsynced files, and runs one sync round at a time.
#[derive(Debug, Default)]
pub(crate) struct Syncer {
    /// The tick at which the next round begins.
    due: Option<u64>,
    /// Bytes flushed to the segments since the last round began.
    bytes: u64,
    /// The acknowledged data that the next round has to make durable.
    backlog: Unsynced,
    /// Whether the segments have changed, so that `segments.end` is out of date.
    has_new_end: bool,
    /// The consumers and consumer groups whose offset files are written and not synced.
    offsets: BTreeSet<ConsumerKey>,
    table: TableWriter,
    /// Syncs the first batches of a new segment, so that its successor can begin without a wait.
    early_sync: EarlySync,
    round: Option<Box<Round>>,
    /// The numbers of the last round that has begun, and of the last one that has succeeded.
    begun: u64,
    completed: u64,
    /// The op that the last successful round has made durable.
    durable: Option<Coverage>,
    backoff: Backoff,
    /// Whether the node is about to stop, so that rounds begin without their delay.
    is_forced: bool,
}

/// One sync round. It goes through the stages in the order of [`Stage`].
#[derive(Debug)]
struct Round {
    stage: Stage,
    /// The file position of the bytes that are being read for a rewrite.
    position: u64,
    coverage: Coverage,
    /// The tokens of the disk requests that the current stage waits for.
    waiting: Vec<u64>,
    has_failed: bool,
    /// The summary of the active segment when the round began, if `segments.end` is out of date.
    end: Option<Segment>,
    end_sum: Option<u64>,
    /// The encoded `segments.table` at that time and its checksum, if that file is out of date.
    table: Option<(Vec<u8>, u64)>,
    /// The first entry (`base`) of a new checkpoint file, if the round replaces that file.
    checkpoint: Option<Vec<u8>>,
    /// The op of the checkpoint at that time, if `segments.end` does not record it yet.
    checkpoint_op: Option<Op>,
    /// Whether only that op changes in `segments.end`. A later round then syncs the file, so that a
    /// steady stream of consumer offsets costs no additional sync.
    defers_end_sync: bool,
    /// Whether the round has written the commit mark into both slots of `segments.end`.
    starts_sharing: bool,
    offsets: BTreeSet<ConsumerKey>,
    backlog: Unsynced,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// After a failed sync, the unsynced bytes are read and written again. The fields are the start
    /// offset of a segment and the position at which to continue.
    Rewriting(u64, u64),
    /// Segments, indexes, offset files and their folders are synced.
    Syncing,
    /// The checkpoint file is synced, after the messages that it describes.
    Checkpointing,
    /// A *draft* of the new segment table is written: a file under a temporary name.
    Drafting,
    /// The table is renamed, and `segments.end` is written. The field is the sequence number of
    /// that write, if the segments have changed.
    Recording(Option<u64>),
    /// That write and the table's new name are synced.
    Closing(Option<u64>),
}

impl Syncer {
    pub(super) fn wake(&self) -> u64 {
        self.due.filter(|_| self.round.is_none()).unwrap_or(NEVER)
    }

    pub(crate) fn force(&mut self) {
        self.is_forced = true;
    }

    pub(super) fn is_running(&self) -> bool {
        self.round.is_some()
    }

    /// Whether no round is running or scheduled.
    pub(super) fn is_idle(&self) -> bool {
        self.round.is_none() && self.due.is_none()
    }

    pub(super) fn is_forced(&self) -> bool {
        self.is_forced
    }

    /// Whether a stop still waits for a sync.
    pub(super) fn blocks_stop(&self, superblock: &Superblock) -> bool {
        let is_busy = self.round.is_some() || !superblock.is_idle();
        self.is_forced && (self.due.is_some() || is_busy)
    }

    /// Schedules a round after a write. `offset` names the consumer offset whose file was written,
    /// and is `None` after a change of the segments.
    pub(crate) fn on_written(
        &mut self,
        offset: Option<ConsumerKey>,
        part: &Partition,
        cx: &Context,
    ) {
        self.has_new_end |= offset.is_none();
        if !part.spec.options.needs_prepare_log() {
            self.offsets.extend(offset);
        }
        self.schedule(part, cx);
    }

    /// Counts a written consumer offset as unsynced data, unless its write was synced.
    pub(crate) fn on_offset_written(&mut self, part: &Partition, cx: &Context) {
        if !part.spec.options.needs_prepare_log() {
            self.backlog.since.get_or_insert(cx.now);
        }
    }

    /// Schedules a round after a flush, at once if the partition or the node has much unsynced
    /// data.
    pub(crate) fn on_flush(&mut self, written: Unsynced, part: &Partition, cx: &Context) {
        self.on_written(None, part, cx);
        self.bytes += written.bytes;
        self.table.on_flush(written.bytes);
        if !part.spec.options.needs_prepare_log() {
            self.backlog = self.backlog.plus(written);
        }
        let is_node_full = cx.disk.has_large_backlog(cx.budgets.planes());
        if self.bytes >= ROUND_BYTES || is_node_full && self.backlog.bytes > 0 {
            self.schedule_now(cx);
        }
    }

    /// Returns the acknowledged data that a power cut could still lose.
    pub(super) fn unsynced(&self) -> Unsynced {
        // In the last stage the data is durable, even though `segments.end` does not say so yet.
        let is_pending = |round: &&Round| !matches!(round.stage, Stage::Closing(_));
        let running = self
            .round
            .as_deref()
            .filter(is_pending)
            .map(|round| round.backlog);
        self.backlog.plus(running.unwrap_or_default())
    }

    /// Returns the bytes of acknowledged messages that the running round is syncing.
    pub(super) fn syncing_bytes(&self) -> u64 {
        self.round.as_ref().map_or(0, |round| round.backlog.bytes)
    }

    /// Schedules a round that syncs and records the segments without delay.
    pub(crate) fn schedule_now(&mut self, cx: &Context) {
        self.has_new_end = true;
        self.due = Some(cx.now);
    }

    /// Schedules a round now. Returns the number of the first round that covers what is written.
    pub(super) fn request_round_now(&mut self, cx: &Context) -> u64 {
        self.schedule_now(cx);
        self.begun + 1
    }

    /// Like [`Self::request_round_now`], but at the usual time, which shares syncs with other
    /// groups.
    pub(super) fn schedule_round(&mut self, part: &Partition, cx: &Context) -> u64 {
        self.schedule(part, cx);
        self.begun + 1
    }

    pub(super) fn has_completed(&self, round: u64) -> bool {
        self.completed >= round
    }

    /// Whether the effect of `op`, which must be written already, is synced too.
    pub(super) fn has_synced(&self, op: Op, part: &Partition) -> bool {
        let is_all_synced = self.due.is_none() && self.round.is_none();
        is_all_synced || self.durable.is_some_and(|it| it.includes(op, part))
    }

    /// Schedules a round now for the written `op`, unless the running round covers it.
    pub(super) fn schedule_now_for(&mut self, op: Op, part: &Partition, cx: &Context) {
        let running = self.round.as_ref();
        if !running.is_some_and(|round| round.coverage.includes(op, part)) {
            self.schedule_now(cx);
        }
    }

    /// Returns the number of consecutive rounds that had to be repeated.
    pub(super) fn failures(&self) -> u32 {
        self.backoff.failures()
    }

    /// Schedules a round in the second quarter of the sync delay, which leaves it half of the delay
    /// to finish. All groups of a node choose among the same few ticks, so that they can share
    /// syncs.
    pub(crate) fn schedule(&mut self, part: &Partition, cx: &Context) {
        let quarter = (cx.options.sync_delay_ticks / 4).max(1);
        let common = cx.now.saturating_add(quarter).next_multiple_of(quarter);
        self.due
            .get_or_insert(common + part.jitter(SPREAD_TICKS.min(quarter)));
    }

    /// Starts a round if one is due, or if the node is stopping and everything is written. Returns
    /// whether it did.
    pub(super) fn start(
        &mut self,
        part: &mut Partition,
        superblock: &Superblock,
        checkpoints: &mut Checkpoints,
        is_stopping: bool,
        cx: &mut Context,
    ) -> bool {
        self.early_sync.start_if_needed(part, cx);
        let starts_sharing = part.manifest.sharing == Sharing::Starting && self.round.is_none();
        if part.manifest.needs_rewrite || starts_sharing {
            self.schedule_now(cx);
        }
        if is_stopping && !self.blocks_stop(superblock) {
            self.is_forced = false;
        }
        let is_due = self.due.is_some_and(|due| due <= cx.now || is_stopping);
        if !is_due || self.round.is_some() || !self.backoff.is_over(cx.now) {
            return false;
        }
        self.due = None;
        self.bytes = 0;
        let table = match self.table.decide(part, is_stopping, cx.now) {
            segment_table::TableAction::Replace(bytes, checksum) => Some((bytes, checksum)),
            segment_table::TableAction::Current => None,
            segment_table::TableAction::Later => {
                self.schedule(part, cx);
                None
            }
        };
        // A busy node may put off the replacement of a long checkpoint file.
        let is_postponed = !is_stopping && self.backlog.bytes > 0 && checkpoints.may_grow(part, cx);
        if is_postponed {
            // A round without new messages will replace the checkpoint file, so that an idle
            // partition has a short one.
            self.schedule(part, cx);
        }
        let has_new_end = std::mem::take(&mut self.has_new_end);
        let records_end = has_new_end || table.is_some();
        let checkpoint_op = checkpoints.op_to_record(part, cx);
        let defers_end_sync = checkpoint_op.is_some() && !records_end && !is_stopping;
        if defers_end_sync {
            self.schedule(part, cx);
        }
        let mut round = Box::new(Round {
            stage: Stage::Syncing,
            position: 0,
            coverage: Coverage {
                view: part.replica.view(),
                epoch: part.manifest.epoch,
                op: checkpoints.written_op(part),
            },
            waiting: Vec::new(),
            has_failed: false,
            end: records_end.then(|| part.segments.active().summary()),
            end_sum: part.segments.sums.of(part.segments.active()),
            table,
            checkpoint: checkpoints.base(part).filter(|_| !is_postponed),
            checkpoint_op,
            defers_end_sync,
            starts_sharing: false,
            offsets: std::mem::take(&mut self.offsets),
            backlog: std::mem::take(&mut self.backlog),
        });
        if std::mem::take(&mut part.manifest.needs_rewrite) {
            round.rewrite(0, 0, part, cx)
        } else {
            round.sync(part, cx)
        }
        self.begun += 1;
        self.round = Some(round);
        self.advance(checkpoints, part, cx);
        true
    }

    /// Handles a disk completion, and returns whether it belongs to the round. While `is_locked`,
    /// no file may be written, so the round is repeated later.
    pub(crate) fn complete(
        &mut self,
        done: &DiskCompletion,
        is_locked: bool,
        checkpoints: &mut Checkpoints,
        part: &mut Partition,
        cx: &mut Context,
    ) -> bool {
        self.early_sync.complete(done, part);
        let Some(round) = &mut self.round else {
            return false;
        };
        if !queues::take_token(&mut round.waiting, done.token) {
            return false;
        }
        match &done.result {
            // If only a new checkpoint file has failed, the old one stays valid.
            Err(_) if round.stage == Stage::Checkpointing && !checkpoints.is_broken() => {}
            // A missing file is no failure: it was purged, replaced or deleted meanwhile.
            Err(error) if error.kind != DiskErrorKind::NotFound => {
                if self.backoff.failures().saturating_add(1).is_power_of_two() {
                    tracing::warn!(group = %part.id(), %error, "background sync failed");
                }
                round.has_failed = true;
                if round.is_syncing_data() {
                    part.manifest.on_failed_sync();
                }
            }
            Ok(DiskReply::Data(bytes))
                if !is_locked && round.coverage.epoch == part.manifest.epoch =>
            {
                round.write_back(bytes.as_bytes(), part, cx);
            }
            _ => {}
        }
        round.has_failed |= is_locked;
        self.advance(checkpoints, part, cx);
        true
    }

    fn advance(&mut self, checkpoints: &mut Checkpoints, part: &mut Partition, cx: &mut Context) {
        while let Some(mut round) = self.round.take_if(|round| round.waiting.is_empty()) {
            if round.stage == Stage::Checkpointing {
                round.waiting = checkpoints.continue_sync(part, cx);
                if !round.waiting.is_empty() {
                    return self.round = Some(round);
                }
            }
            // A failed sync is reported only once, so a flush may have received this round's error.
            let is_invalid =
                round.coverage.epoch != part.manifest.epoch || part.manifest.needs_rewrite;
            let lacks_checkpoint = matches!(round.stage, Stage::Checkpointing | Stage::Drafting)
                && checkpoints.is_broken();
            if round.has_failed || is_invalid || lacks_checkpoint {
                return self.repeat(&round, part, cx);
            }
            match round.stage {
                Stage::Rewriting(start, position) => round.rewrite(start, position, part, cx),
                Stage::Syncing => {
                    round.stage = Stage::Checkpointing;
                    // The messages are synced now. Counting their bytes until the round ends would
                    // make the disk seem slower than it is. Their age still counts.
                    round.backlog.bytes = 0;
                    round.waiting = checkpoints.begin_sync(round.checkpoint.take(), part, cx);
                    // Wait for a running early sync too: it may receive this round's error.
                    round.waiting.extend(self.early_sync.token());
                }
                Stage::Checkpointing => round.draft(part, cx),
                Stage::Drafting => round.record(checkpoints.closing_steps(part), part, cx),
                Stage::Recording(sequence) => round.close(sequence, part, cx),
                Stage::Closing(sequence) => {
                    if let Some(sequence) = sequence {
                        part.manifest.on_end_synced(sequence);
                        part.manifest.lacks_end_file = false;
                    }
                    if round.starts_sharing && part.manifest.sharing == Sharing::Starting {
                        part.manifest.sharing = Sharing::On;
                    }
                    checkpoints.on_round_completed();
                    self.completed = self.begun;
                    self.durable = Some(round.coverage);
                    part.manifest.table_checksum = round
                        .table
                        .map_or(part.manifest.table_checksum, |table| table.1);
                    return self.backoff = Backoff::default();
                }
            }
            self.round = Some(round);
        }
    }

    /// Passes the work of a failed round to the next one, which begins after a backoff.
    fn repeat(&mut self, round: &Round, part: &mut Partition, cx: &Context) {
        if round.coverage.epoch == part.manifest.epoch {
            part.manifest.needs_rewrite |= matches!(round.stage, Stage::Rewriting(..));
            if round.table.is_some() {
                // No table has this checksum: the rename may or may not have happened.
                part.manifest.table_checksum = u64::MAX;
            }
            // The offset files are written again, and synced by the round after that.
            for key in round.offsets.iter().filter(|_| round.is_syncing_data()) {
                part.state.offsets.mark_dirty(*key);
            }
        }
        self.backlog = self.backlog.plus(round.backlog);
        self.backoff.fail(cx.now, cx.limits.disk_backoff());
        self.schedule_now(cx);
    }
}

#[cfg(test)]
mod tests;
