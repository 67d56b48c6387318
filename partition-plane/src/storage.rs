//! Writes the files of one running partition.
//!
//! Each kind of file has its own small state machine, and [`Storage`] orders their work. A
//! committed batch is first *flushed* to a segment (`flush`), and later made durable by a
//! background *sync round* (`sync`). The flush of a small op may be deferred while a log has the op
//! (`deferral`). No state machine does I/O: each submits disk requests and handles their
//! completions. A *checkpoint* records which op the files have reached.
//!
//! A partition with peers has either a prepare log or a log in memory. In the second case it
//! appends an entry to the `checkpoints` file for each checkpoint, and at a stop a *stop entry*,
//! which also saves the ops above the checkpoint.

pub(crate) mod checkpoints;
mod conversion;
mod deferral;
mod early_sync;
pub(crate) mod flush;
mod offsets;
pub(crate) mod opening;
pub(crate) mod placement;
mod preallocation;
mod receipts;
pub(crate) mod retention;
pub(crate) mod segment_splitter;
mod segment_table;
pub(crate) mod superblock;
mod sync;
mod tail_records;
pub(crate) mod torn_folders;
pub(crate) mod wal;

use biplane_vsr::mutated;
use biplane_wire::{Message, Op, Operation, PrepareHeader};

use self::checkpoints::Checkpoints;
use self::deferral::DeferredOps;
use self::flush::Flusher;
use self::offsets::OffsetWriter;
use self::placement::Tail;
use self::preallocation::Preallocation;
use self::receipts::ReceiptWriter;
use self::retention::Retention;
use self::segment_splitter::{FileActivity, SegmentSplitter};
use self::superblock::Superblock;
use self::sync::{Syncer, Unsynced};
use self::tail_records::{TailRecords, Traffic};
use self::wal::PrepareLog;
use crate::format::tail_log::Record;
use crate::log::partition::Partition;
use crate::node::context::{Context, NEVER};
use crate::node::disk::backup_throttle::space_for;
use crate::node::disk::write_backlog::{DiskPace, GroupBacklog, earlier};

/// The number of consecutive failures after which a write or sync is not expected to succeed soon.
const FAILURES_MAX: u32 = 3;

/// The state machines that write one partition folder. The group starts none of them while a purge
/// or the install of transferred state moves files.
pub(crate) struct Storage {
    /// Stores the views. `has_files` is false while the partition is dormant.
    pub(crate) superblock: Superblock,
    pub(crate) log: PrepareLog,
    pub(crate) flusher: Flusher,
    /// The batches that are in the active segment before their flush.
    pub(crate) tail: Tail,
    pub(crate) deferred: DeferredOps,
    /// Measures whether the partition writes little enough to use the tail log.
    pub(crate) traffic: Traffic,
    /// Tracks this partition's records in the tail log, until they are covered.
    pub(crate) tail_records: TailRecords,
    pub(crate) checkpoints: Checkpoints,
    /// Writes the files of the consumer offsets.
    pub(crate) offsets: OffsetWriter,
    /// Runs the sync rounds.
    pub(crate) syncer: Syncer,
    pub(crate) retention: Retention,
    /// Splits segments to remove gap batches.
    pub(crate) splitter: SegmentSplitter,
    /// Saves the sessions' receipts at a stop.
    pub(crate) receipts: ReceiptWriter,
    /// Reserves the disk space of whole segments, if the topic asks for that.
    pub(crate) preallocation: Preallocation,
    /// The write backlog that this partition last reported to the plane.
    reported_backlog: GroupBacklog,
    is_stalled_alone: bool,
}

impl Storage {
    pub(crate) fn new(
        superblock: Superblock,
        log: PrepareLog,
        checkpoints: Checkpoints,
        cx: &Context,
    ) -> Self {
        Self {
            superblock,
            log,
            flusher: Flusher::default(),
            tail: Tail::default(),
            deferred: DeferredOps::default(),
            traffic: Traffic::default(),
            tail_records: TailRecords::default(),
            checkpoints,
            offsets: OffsetWriter::default(),
            syncer: Syncer::default(),
            retention: Retention::new(cx),
            splitter: SegmentSplitter::default(),
            receipts: ReceiptWriter::default(),
            preallocation: Preallocation::default(),
            reported_backlog: GroupBacklog::default(),
            is_stalled_alone: false,
        }
    }

    /// Returns the next tick at which any of the state machines has work to do, or `NEVER`.
    pub(crate) fn wake(&self, part: &Partition, cx: &Context) -> u64 {
        // The pattern has no `..`, so a new state machine cannot be forgotten here.
        let Self {
            superblock,
            log,
            flusher,
            tail,
            deferred,
            checkpoints,
            syncer,
            retention,
            splitter,
            // These have no deadline of their own.
            traffic: _,
            tail_records: _,
            offsets: _,
            receipts: _,
            preallocation: _,
            reported_backlog: _,
            is_stalled_alone: _,
        } = self;
        let small_files = if deferred.is_waiting() {
            NEVER
        } else if part.state.offsets.is_dirty() {
            0
        } else {
            checkpoints.wake(part, flusher.since().is_some())
        };
        let retries = superblock.wake().min(log.wake()).min(tail.wake());
        let timers = syncer.wake().min(retention.wake());
        retries
            .min(timers)
            .min(flusher.wake(part, cx))
            .min(deferred.wake(cx))
            .min(splitter.wake(part))
            .min(small_files)
    }

    /// Whether no removal and no write of a segment, consumer offset or checkpoint is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        !self.flusher.is_busy()
            && self.tail.is_idle()
            && self.offsets.is_idle()
            && self.checkpoints.is_idle()
            && !self.is_removing()
    }

    fn is_removing(&self) -> bool {
        !self.retention.remover.is_idle() || !self.preallocation.is_idle()
    }

    /// Whether every committed batch and every consumer offset has reached its file.
    pub(crate) fn is_written(&self, part: &Partition) -> bool {
        part.is_flushed() && !self.flusher.is_busy() && !self.offsets.is_behind(part)
    }

    /// Whether everything is written and, if the node is about to stop, also synced.
    pub(crate) fn is_flushed(&self, part: &Partition) -> bool {
        self.is_written(part)
            && self.tail_records.is_empty()
            && !self.log.blocks_stop()
            && !self.checkpoints.needs_stop_entry()
            && !self.is_removing()
            && self.receipts == ReceiptWriter::Idle
            && !self.syncer.blocks_stop(&self.superblock)
    }

    /// Returns whether the applied `op` and the messages below offset `end` would survive a power
    /// cut. If not, the next write or sync that they need starts without its usual delay.
    pub(crate) fn sync_through(
        &mut self,
        op: Op,
        end: u64,
        part: &Partition,
        cx: &mut Context,
    ) -> bool {
        let written = self.checkpoints.written_op(part);
        if self.deferred.is_waiting() && op > written {
            // A restart replays a tail log record only on top of all earlier ops, so the files must
            // be durable up to the first deferred op too.
            let has_base = self.sync_through(written, part.segments.next_offset(), part, cx);
            return self.tail_records.sync_through(op, cx) && has_base;
        }
        if part.segments.next_offset() < end {
            self.flusher.force();
            return false;
        }
        // There is nothing to sync yet: the checkpoint is written on the next tick.
        if written < op || !self.superblock.has_files() {
            return false;
        }
        // A node without peers and with a `persisted` policy needs no round: its flush syncs
        // everything, including the *end file* of the segment manifest, `segments.end`.
        let is_synced = part.manifest.synced.next >= end
            && (part.syncs_end_file_on_flush(cx) || self.syncer.has_synced(op, part));
        if !is_synced {
            self.syncer.schedule_now_for(op, part, cx);
        }
        is_synced
    }

    /// Whether the disk hangs, has no space for a due flush, or keeps failing this group's writes
    /// or syncs.
    pub(crate) fn is_failing(&self, part: &Partition, cx: &Context) -> bool {
        cx.disk.pace == DiskPace::Stalled
            || !self.deferred.is_waiting() && self.must_spare_reserve(part, cx)
            || self.flusher.failures().max(self.syncer.failures()) >= FAILURES_MAX
            || self.tail.failures() >= FAILURES_MAX
    }

    /// Prepares for a stop: the log above the checkpoint and the receipts exist only in memory, and
    /// are saved once all messages are written.
    pub(crate) fn begin_stop(&mut self) {
        self.checkpoints.begin_stop();
        self.log.begin_stop();
        self.receipts = ReceiptWriter::Due;
    }

    /// Whether the state of the files and of memory allows the group to defer a flush.
    pub(crate) fn may_defer(&self, cx: &Context) -> bool {
        // A prepare log that needs a checkpoint to free its space waits for the flush.
        !self.log.awaits_files(cx)
            && !self.syncer.is_forced()
            && !self.checkpoints.is_broken()
            && cx.resident_total <= cx.limits.resident_bytes_max
    }

    /// Tries to defer the flush of the op that is applied next, and returns whether it did. A
    /// partition without a prepare log appends the op to the tail log.
    pub(crate) fn try_defer(
        &mut self,
        prepare: &Message,
        part: &Partition,
        cx: &mut Context,
    ) -> bool {
        if part.state.has_prepare_log() {
            return self.deferred.try_add(prepare, part, cx);
        }
        let header = prepare.header::<PrepareHeader>();
        // A restart can replay a record only if it chains to the checkpoint or to the previous
        // record.
        let is_chained = if self.deferred.is_empty() {
            self.checkpoints.is_parent_of(header)
        } else {
            part.replica.applied_identity() == Some(header.parent())
        };
        let has_effect =
            header.operation() != Operation::SendMessages || part.is_new_batch(prepare);
        let is_deferred = is_chained && has_effect && self.deferred.try_add(prepare, part, cx);
        if is_deferred {
            let views = self.checkpoints.views_for_record(header.op(), part);
            self.checkpoints.on_tail_record(header.op(), views);
            self.tail_records.append(prepare, views, part, cx);
        }
        // The checkpoint records that the folder may be incomplete without the tail log.
        self.checkpoints.on_tail_log_use(is_deferred, part, cx);
        is_deferred
    }

    /// Handles an applied op that is not deferred. The files are written in op order, so the
    /// deferred ops before it are released too.
    pub(crate) fn on_undeferred_op(&mut self, new_bytes: u64, part: &Partition, now: u64) {
        self.deferred.release();
        if self.deferred.has_messages(part) && part.state.has_memory_log() {
            self.flusher.on_op_after_deferred(now);
        }
        self.flusher.on_committed(new_bytes, now);
    }

    /// Applies the tail log `records` that continue the checkpoint after a restart.
    ///
    /// The group's other records stay in the tail log too until its next sync round, because the
    /// files that made them obsolete may not be synced yet.
    pub(crate) fn replay(&mut self, records: &[Record], part: &mut Partition, cx: &mut Context) {
        // Records have rising serial numbers, and this is the partition's last one.
        let Some(serial) = cx.files.tail_log.recovered_records.take(part.incarnation()) else {
            return;
        };
        if !part.state.has_memory_log() || !self.superblock.has_files() {
            return cx.files.tail_log.cover(part.incarnation(), serial);
        }
        for record in records {
            // The deliberate bug `ReplaySkipsOffsets` applies only the records with messages.
            if mutated!(ReplaySkipsOffsets) && !part.is_new_batch(&record.prepare) {
                continue;
            }
            self.checkpoints
                .on_tail_record(record.header().op(), record.views);
            self.flusher
                .on_deferred(part.apply_from_tail_log(&record.prepare, cx).new_bytes);
        }
        self.deferred = DeferredOps::replayed(part, cx.now);
        self.tail_records
            .on_record(part.replica.commit_min(), serial);
    }

    /// Releases the deferred ops when their flush is due, and ends the deferral once the files have
    /// them.
    pub(crate) fn advance_deferral(&mut self, part: &Partition, cx: &mut Context) {
        let log = part.replica.log();
        // An op that has left memory is safe, because it is dropped only once its messages are in
        // the segments.
        let is_synced = |op| log.is_durable(op) || !log.contains(op);
        // `poll_deadlines` returns a commit point that is due to be recorded. If that is not
        // possible, only a flush can show a restart that the ops are committed.
        if let Some(op) = self.deferred.poll_deadlines(is_synced, cx)
            && !(self.log.may_restart_at(op) && self.superblock.record_commit(op, part, cx))
        {
            self.deferred.release();
        }
        if self.deferred.is_waiting()
            && (self.flusher.is_due(part, false, cx) || self.retention.awaits_flush(part, cx))
        {
            self.deferred.release();
        }
        if self.has_written_deferred(part) {
            self.deferred.end(part, cx);
            self.tail_records.end_deferral(&mut self.syncer, part, cx);
        }
    }

    fn has_written_deferred(&self, part: &Partition) -> bool {
        let Some(newest) = self
            .deferred
            .newest_op()
            .filter(|_| !self.deferred.is_waiting())
        else {
            return false;
        };
        // An install removes the deferred ops from memory, and may leave a lower checkpoint.
        let is_in_checkpoint = part
            .state
            .resident
            .back()
            .is_none_or(|last| self.checkpoints.written_op(part) >= newest.min(last.op));
        is_in_checkpoint
            && !self.deferred.has_messages(part)
            && self.offsets.has_written(newest, part)
    }

    /// Schedules the sync and the checkpoint after a completed flush. Messages that a log still has
    /// do not count as write backlog.
    pub(crate) fn on_flushed(&mut self, written: Unsynced, part: &mut Partition, cx: &mut Context) {
        self.tail.trim(part);
        if self.deferred.has_all(part) {
            self.syncer.on_written(None, part, cx)
        } else {
            self.syncer.on_flush(written, part, cx)
        }
        self.write_checkpoint(part, cx);
    }

    /// Counts a consumer offset that has reached a file as unsynced data, unless a log has it too.
    pub(crate) fn on_offset_written(&mut self, part: &Partition, cx: &Context) {
        if !self.deferred.has_all(part) {
            self.syncer.on_offset_written(part, cx);
        }
    }

    /// Reports to the plane which applied data the disk still lacks, and since when.
    pub(crate) fn report_backlog(&mut self, part: &Partition, cx: &mut Context) {
        if let Some(since) = self.superblock.creation_failing_since() {
            // A primary without files takes no sends, and its heartbeats prevent an election.
            let blocks_group = part.replica.leads() && cx.should_withdraw(since);
            let backlog = GroupBacklog::waiting_since(blocks_group.then_some(since));
            return cx.disk.backlog.update(&mut self.reported_backlog, backlog);
        }
        let unflushed = self.flusher.since().filter(|_| !part.is_flushed());
        let unwritten = earlier(unflushed, self.checkpoints.writing_since());
        let unwritten = unwritten.filter(|_| !self.deferred.has_all(part));
        let unsynced = self.syncer.unsynced();
        let unsynced_since = earlier(unwritten, unsynced.since);
        let unsynced_since = earlier(unsynced_since, self.deferred.unsynced_since(part));
        let unwritten_since = if part.state.has_memory_log() {
            if self.checkpoints.lacks_entries() {
                // A restart truncates the messages that no checkpoint covers.
                unsynced_since
            } else {
                unwritten
            }
        } else {
            // A killed process loses no acknowledged op here: a prepare log has it, or its reply
            // waits for the write.
            None
        };
        let counts_as_backlog = unflushed.is_some() && !part.spec.options.needs_prepare_log();
        let backlog = GroupBacklog {
            unwritten_since,
            unsynced_since,
            unwritten_bytes: if counts_as_backlog {
                self.flusher.bytes()
            } else {
                0
            },
            unsynced_bytes: unsynced.bytes,
            syncing_bytes: self.syncer.syncing_bytes(),
            unflushed_space: if cx.disk.compresses {
                space_for(self.flusher.bytes(), part.spec.options.needs_prepare_log())
            } else {
                0
            },
        };
        if self.is_stalled_alone || cx.disk.is_slow() && self.fails_without_peers(cx) {
            // A `persisted` topic goes on admitting sends, so its backlog may never be empty.
            let may_resume = part.spec.options.needs_prepare_log() && !self.fails_without_peers(cx);
            self.is_stalled_alone = unsynced_since.is_some() && !may_resume;
            let none = GroupBacklog::default();
            return cx.disk.backlog.update(&mut self.reported_backlog, none);
        }
        cx.disk.backlog.update(&mut self.reported_backlog, backlog);
    }

    /// Whether this partition acknowledges nothing from memory until its own write backlog is
    /// synced. That backlog then does not count towards the node's.
    ///
    /// A file that keeps failing would otherwise stop all partitions. In a cluster that is wanted,
    /// because the peers then take them over. A single node has nobody to do so.
    pub(crate) fn is_stalled_alone(&self) -> bool {
        self.is_stalled_alone
    }

    fn fails_without_peers(&self, cx: &Context) -> bool {
        let failures = self.flusher.failures().max(self.syncer.failures());
        !cx.has_peers() && failures.max(self.offsets.failures()) >= FAILURES_MAX
    }

    /// Removes this partition's part from the plane's write backlog.
    pub(crate) fn clear_backlog(&mut self, cx: &mut Context) {
        self.is_stalled_alone = false;
        cx.disk
            .backlog
            .update(&mut self.reported_backlog, GroupBacklog::default());
    }

    /// Continues to split segments around gap batches. `is_replacing` says that a purge or a state
    /// transfer is replacing the segments, which cancels a split that is still copying.
    pub(crate) fn advance_split(
        &mut self,
        is_replacing: bool,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        let files = if is_replacing || self.syncer.is_forced() {
            FileActivity::Unavailable
        } else if self.flusher.is_busy()
            || self.syncer.is_running()
            || self.is_removing()
            || !self.has_plain_segments(part)
        {
            FileActivity::Busy
        } else {
            FileActivity::Idle
        };
        if self.splitter.advance(files, part, cx) {
            self.syncer.schedule_now(cx);
        }
    }

    /// Whether the messages of deferred ops stay in their log because only the disk's reserve is
    /// left.
    ///
    /// The reserve goes to the partitions that have acknowledged an op which no log has. They must
    /// flush, because a checkpoint can record a consumer offset only after all earlier messages.
    /// For the same reason a prepare log that keeps growing can shrink only after a flush.
    fn must_spare_reserve(&self, part: &Partition, cx: &Context) -> bool {
        if !cx.disk.has_only_reserve || self.syncer.is_forced() || !self.deferred.has_messages(part)
        {
            return false;
        }
        if part.state.has_prepare_log() {
            return !self.log.has_grown_on_full_disk();
        }
        let has_synced_records = self.deferred.is_replayed() || self.tail_records.is_synced(cx);
        has_synced_records && !self.deferred.precedes_client_op(part)
    }

    /// Starts a flush, unless it has to wait. Its checkpoint entry is submitted first, so that a
    /// killed process never leaves a complete flush without one.
    pub(crate) fn start_flush(&mut self, part: &mut Partition, cx: &mut Context) {
        if self.checkpoints.blocks_flush() || self.must_spare_reserve(part, cx) {
            return;
        }
        self.deferred.release();
        if part.state.has_memory_log()
            && let Some(end) = self.flusher.next_end(part, &cx.limits)
        {
            self.checkpoints.write_ahead(end, part, cx);
        }
        self.flusher.start(&mut self.tail, part, cx);
    }

    /// Records in the checkpoint which op the files have reached. Runs after a flush and on a tick.
    pub(crate) fn write_checkpoint(&mut self, part: &mut Partition, cx: &mut Context) {
        if !self.deferred.is_waiting() && self.checkpoints.advance(part, cx) {
            self.syncer.schedule(part, cx);
            self.on_offset_written(part, cx);
        }
    }

    /// Whether acknowledged data is written, and no sync round has begun for it.
    pub(crate) fn awaits_sync_round(&self) -> bool {
        !self.syncer.is_running() && self.syncer.unsynced().since.is_some()
    }

    /// Starts the checkpoints and syncs that are due. While `is_locked`, a purge or an install is
    /// moving files, and none may be written.
    pub(crate) fn make_durable(&mut self, part: &mut Partition, is_locked: bool, cx: &mut Context) {
        self.tail_records.cover_synced(&self.syncer, part, cx);
        if is_locked {
            return;
        }
        self.offsets.update_table(&mut self.syncer, part, cx);
        self.log.checkpoint(
            part,
            &mut self.superblock,
            &self.offsets,
            &mut self.syncer,
            cx,
        );
        if self.receipts == ReceiptWriter::Due && self.is_written(part) {
            self.receipts.start(part, cx);
        }
        if self.checkpoints.needs_stop_entry() && self.is_written(part) {
            self.checkpoints.stop(part, cx);
            self.syncer.force();
            if self.checkpoints.needs_sync() {
                self.syncer.schedule(part, cx);
            }
        }
        // A replica acknowledges offsets only within a lease of its synced end, so it syncs early
        // when the lease runs short.
        part.state.lease.renew(part.manifest.synced.next);
        let renews_lease = part.state.is_lease_half_used()
            && part.segments.next_offset() > part.manifest.synced.next
            && !self.syncer.is_running();
        let delays_node = cx.disk.must_sync_all() && self.awaits_sync_round();
        if self.checkpoints.is_broken() || renews_lease || delays_node {
            self.syncer.schedule_now(cx);
        }
        let is_stopping = self.syncer.is_forced() && self.is_written(part);
        if self.syncer.start(
            part,
            &self.superblock,
            &mut self.checkpoints,
            is_stopping,
            cx,
        ) {
            // This copies the group's views from the node's shared file to its own superblock.
            self.superblock.write_shared_views(part, cx);
        }
        // This comes after the start of the round, because a round without disk work completes at
        // once.
        if self.offsets.has_tombstones() {
            self.offsets.remove_tombstones(&self.syncer, part, cx);
        }
        if cx.disk.preallocates(part.id()) && self.superblock.has_files() {
            self.preallocation.advance(part, cx);
        }
    }
}
