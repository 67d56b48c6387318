//! Coordinates a group's disk work. It routes each disk completion to the state machine that issued
//! the request, and decides when flushes, retention, purges and installs may touch the files,
//! because they must not change the same segments at the same time.

use biplane_journal::{DiskCompletion, DiskPath};
use biplane_vsr as vsr;
use biplane_wire::Message;

use super::Group;
use crate::format::removal::RemovalReason;
use crate::log::acks::WithholdReason;
use crate::log::state::LogStorage;
use crate::node::context::Context;
use crate::node::shared_files::rows::RegistryRow;
use crate::purge::PurgeEvent;
use crate::recovery::Views;
use crate::storage::placement::Tail;
use crate::storage::retention::PurgeGeneration;
use crate::storage::segment_splitter::SplitProgress;
use crate::transfer::pull::PullCommand;

impl Group {
    /// Whether a purge, an install or the splitting of a segment has exclusive use of the files.
    pub(super) fn are_files_locked(&self) -> bool {
        self.purge.is_running()
            || self.transfer.is_installing()
            || self.storage.splitter.locks_files()
    }

    /// Whether no state machine is writing or moving segments or offset files.
    pub(super) fn are_files_idle(&self) -> bool {
        self.are_files_idle_from(0)
    }

    /// The same, for new segments that begin at the offset `start`. Above 0, none has the name of a
    /// segment whose deletion keeps failing.
    fn are_files_idle_from(&self, start: u64) -> bool {
        let remover = &self.storage.retention.remover;
        self.storage.is_idle()
            && !self.are_files_locked()
            && (remover.is_done() || start > 0 && remover.has_failed())
    }

    /// Applies the node's conditions. The plane calls this before it gives the group any input.
    ///
    /// A backup whose log is in memory withholds acknowledgements while the write backlog is over
    /// its limit. A primary delays its replies instead. A dormant replica acknowledges nothing.
    pub(crate) fn apply_node_conditions(&mut self, cx: &Context) {
        let state = &mut self.part.state;
        let is_slow = cx.disk.withholds_send_acks() && !cx.disk.is_full;
        let must_withhold = is_slow && state.has_memory_log() && !self.part.replica.leads();
        let lacks_files = cx.has_peers() && !self.storage.superblock.has_files();
        state
            .withheld_acks
            .withhold_if(WithholdReason::Disk, must_withhold || lacks_files);
        // A clean stop of a release without checkpoints has lost nothing, so it needs no jump.
        let is_upgrade = state.has_memory_log()
            && self.storage.checkpoints.is_absent()
            && cx.options.stopped_cleanly;
        state
            .lease
            .allow_jumps(cx.peers.all_support_jumps && !is_upgrade);
    }

    /// Reports the group's write backlog to the node. Files that an install or a purge is about to
    /// replace do not count. Those two may wait for peers, and the backlog would meanwhile make the
    /// disk look stalled, so that the node would fall silent.
    pub(super) fn report_backlog(&mut self, cx: &mut Context) {
        if self.transfer.is_installing() || self.purge.has_reached_marker() {
            self.storage.clear_backlog(cx)
        } else {
            self.storage.report_backlog(&self.part, cx)
        }
        let replies = &mut self.clients.pending_replies;
        replies.set_partition_stalled(self.storage.is_stalled_alone());
    }

    /// Starts to create the files of a dormant group.
    pub(crate) fn create_files(&mut self, cx: &mut Context) {
        let superblock = &mut self.storage.superblock;
        superblock.create_files(self.purge.applied(), &self.part, cx);
    }

    /// Handles a completion from one of this group's disk queues. The superblock and the prepare
    /// log each have their own queue and tokens. All other tokens are unique, so a state machine
    /// can ignore those of the others on its queue.
    pub(crate) fn on_disk(&mut self, done: DiskCompletion, cx: &mut Context) {
        // A successful write that is not the last of its flush needs no further work.
        if done.queue == self.part.queues.files() && self.storage.flusher.try_complete_early(&done)
        {
            return;
        }
        if done.queue == self.part.queues.superblock() {
            self.on_superblock(&done, cx);
        } else if done.queue == self.part.queues.prepare_log() {
            if self.storage.log.can_skip(&done) {
                return;
            }
            self.storage.log.on_write(done, &mut self.part, cx);
        } else if !self.on_segment_repair_disk(&done, cx) {
            self.on_shared_queue(done, cx);
        }
        self.settle(cx);
    }

    /// Handles a completion from one of the queues that several state machines of the group use.
    fn on_shared_queue(&mut self, mut done: DiskCompletion, cx: &mut Context) {
        let is_locked = self.are_files_locked();
        let part = &mut self.part;
        let storage = &mut self.storage;
        match storage.splitter.complete(&done, part, cx) {
            SplitProgress::NotMine => {}
            SplitProgress::Continued => return,
            // Messages have moved to another file, so the reads in flight are invalid.
            SplitProgress::Moved => return self.polls.abandon(&self.part, cx),
        }
        storage.checkpoints.complete(&done, part);
        storage.receipts.complete(&done);
        self.torn_folders.complete(&done);
        storage.retention.remover.complete(&done, part, cx);
        storage.preallocation.complete(&done, part);
        if storage
            .syncer
            .complete(&done, is_locked, &mut storage.checkpoints, part, cx)
        {
            return;
        }
        if self.transfer.awaits(&done) {
            self.step_transfer(PullCommand::SpoolCompletion(&done), cx);
        } else if done.queue == part.queues.files() {
            self.on_file_queue(&done, cx);
        } else if done.queue == part.queues.offsets() {
            if let Some(key) = storage.offsets.complete(&mut done, part, cx) {
                if done.result.is_ok() {
                    storage.syncer.on_written(Some(key), part, cx);
                    storage.on_offset_written(part, cx);
                }
                self.clients.pending_replies.on_stored(key, &done, cx);
            }
        } else if let Some(polled) = self.polls.on_read(&done, part, cx) {
            self.answer_poll(polled, cx);
        } else {
            self.offers.on_read(&done, part, cx);
        }
    }

    /// Handles a completion from the queue on which flushes, purges and installs change the files.
    fn on_file_queue(&mut self, done: &DiskCompletion, cx: &mut Context) {
        let part = &mut self.part;
        let storage = &mut self.storage;
        storage.complete_placement(done, part, cx);
        if let Some(written) = storage.flusher.complete(done, part, cx) {
            storage.on_flushed(written, part, cx);
            return self
                .clients
                .pending_replies
                .on_flushed(part.segments.next_offset(), cx);
        }
        // The log follows the superblock, because a start ignores the folder until that exists.
        if storage.superblock.on_file(done, part, cx) && part.state.has_prepare_log() {
            storage.log.create(part, cx);
        }
        self.purge.on_file(done, part, cx);
        if let Some(conversion) = &mut self.conversion {
            conversion.on_file(done, cx);
        }
        if self
            .transfer
            .install()
            .is_some_and(|it| it.on_file(done, cx))
        {
            self.advance_install(cx);
        }
    }

    fn on_superblock(&mut self, done: &DiskCompletion, cx: &mut Context) {
        let Some(record) = self.storage.superblock.on_write(done, cx) else {
            return self.part.step(vsr::Input::PersistFailed, cx);
        };
        // A purge or an install may remove segments once the superblock has their frontier.
        let frontier = record.offset_frontier;
        let event = self
            .purge
            .on_frontier(frontier, &mut self.part, &mut self.storage, cx);
        self.on_purge(event, cx);
        if self
            .transfer
            .install()
            .is_some_and(|it| it.on_frontier(frontier))
        {
            self.advance_install(cx);
        }
        let part = &mut self.part;
        self.storage.log.drain(record.checkpoint_op, part, cx);
        // The replica learns that its views are durable. It does not use the revision, here 0.
        part.step(Views::of(0, &record).persisted_input(), cx);
    }

    /// Handles the removal of a dormant group's row from `dormant.superblocks`, the shared file
    /// that had its views. Returns whether the group now has its own files.
    pub(crate) fn on_dormant_row_removed(&mut self, cx: &mut Context) -> bool {
        let has_files = self.storage.superblock.on_row_removed(&mut self.part, cx);
        if has_files {
            self.apply_node_conditions(cx);
            self.settle(cx);
        }
        has_files
    }

    /// Handles a durable registry entry that records this replica as a member.
    pub(crate) fn on_registered(&mut self, registry_row: RegistryRow, cx: &mut Context) {
        if self.membership.on_registered(registry_row) {
            let part = &mut self.part;
            part.replica
                .end_amnesia(&mut part.state, &mut cx.scratch.vsr);
        }
        self.settle(cx);
    }

    /// Starts to write the offset files that are out of date, unless they are locked or deferred.
    pub(super) fn write_offsets(&mut self, cx: &mut Context) {
        while !self.are_files_locked()
            && !self.storage.deferred.is_waiting()
            && let Some((token, key)) = self.storage.offsets.write_next(&mut self.part, cx)
        {
            self.clients.pending_replies.on_store_started(key, token);
        }
    }

    /// Defers the flush of the op that is applied next, if the prepare log has it or the tail log
    /// accepts it. Returns whether it did.
    pub(super) fn defer_flush(&mut self, prepare: &Message, cx: &mut Context) -> bool {
        let has_log = match self.part.state.log_storage {
            LogStorage::SingleNode => false,
            LogStorage::Memory => {
                // The tail log accepts the ops only of a group with little traffic.
                cx.has_tail_log && self.storage.traffic.count_op(prepare.size(), cx)
            }
            LogStorage::PrepareLog => true,
        };
        has_log && self.may_defer(cx) && self.storage.try_defer(prepare, &self.part, cx)
    }

    /// Whether flushes may be deferred now. Purges, state transfers and segment repair read only
    /// the partition's files, so those must be complete for them.
    fn may_defer(&self, cx: &Context) -> bool {
        !self.are_files_locked()
            && self.storage.may_defer(cx)
            && !self.purge.is_due()
            && !self.transfer.is_active()
            && !self.offers.is_queueing_writes()
            && !self.part.needs_state_transfer()
            && !self.part.faults.is_damaged()
    }

    /// Whether flushes are still deferred although that is no longer allowed. `settle` can end in
    /// this state, so the group then needs the next tick.
    pub(super) fn must_release_deferred(&self, cx: &Context) -> bool {
        self.storage.deferred.is_waiting() && !self.may_defer(cx)
    }

    /// Starts to flush the deferred ops if they cannot wait any longer.
    pub(super) fn advance_deferred(&mut self, cx: &mut Context) {
        if self.storage.deferred.is_empty() {
            return;
        }
        if self.must_release_deferred(cx) {
            self.storage.deferred.release();
        }
        self.storage.advance_deferral(&self.part, cx);
        if self.storage.deferred.awaits_flush(&self.part)
            && self.storage.flusher.is_due(&self.part, true, cx)
            && !self.are_files_locked()
        {
            self.storage.start_flush(&mut self.part, cx);
        }
    }

    /// Ends the deferral on the next tick.
    pub(crate) fn flush_deferred(&mut self, cx: &mut Context) {
        self.storage.deferred.release_soon(cx.now);
        self.settle(cx);
    }

    /// Lets the group act at once on a change of the node's disk state.
    pub(crate) fn on_disk_state_changed(&mut self, cx: &mut Context) {
        self.settle(cx);
    }

    /// Prepares for a stop: flushes everything committed, and then saves a log that is in memory.
    pub(crate) fn flush_all(&mut self, cx: &mut Context) {
        if self.storage.superblock.has_files() {
            // An install that began after this would invalidate the saved log.
            self.step_transfer(PullCommand::Cancel, cx);
            self.storage.begin_stop();
            // On a single node, the last write of `segments.end` may still be unsynced.
            if cx.is_stopping && self.part.manifest.needs_end_sync_at_stop {
                self.storage.syncer.schedule_now(cx);
            }
        }
        // A group may open late in a stop.
        if cx.are_commits_closed {
            self.close_commit_mark(cx);
        }
        self.sync_committed(cx);
    }

    /// Records in `segments.end` that the folder is complete without the redo files.
    pub(crate) fn close_commit_mark(&mut self, cx: &mut Context) {
        if self.part.end_sharing(cx) {
            self.storage.syncer.schedule_now(cx);
            self.sync_committed(cx);
        }
    }

    /// Starts to flush and sync everything committed, without the usual delays.
    pub(crate) fn sync_committed(&mut self, cx: &mut Context) {
        self.storage.deferred.release();
        self.storage.flusher.force();
        self.storage.syncer.force();
        self.write_offsets(cx);
        self.settle(cx);
    }

    /// Whether all committed data is written, and also synced if the node is about to stop.
    pub(crate) fn is_flushed(&self) -> bool {
        self.storage.is_flushed(&self.part)
            && !self.are_files_locked()
            && !self.conversion.as_ref().is_some_and(|it| it.is_writing())
    }

    /// Deletes the segments that have expired, or that a client asked to delete. It runs before a
    /// flush starts, because under load it can run only between two flushes.
    pub(super) fn remove_segments(&mut self, cx: &mut Context) {
        if self.are_files_locked() || self.storage.flusher.is_busy() {
            return;
        }
        if cx.disk.is_full && self.purge.awaits_marker() {
            self.remove_segments_for_space(RemovalReason::Purged, cx);
        }
        if let Some(first) = self.transfer.first_offset_if_short() {
            self.remove_segments_for_transfer(first, cx);
        }
        // Offsets may restart at a purge, so an offset from the metadata names a message of this
        // log only while both are in the same purge generation.
        let generation = if self.has_current_generation() {
            PurgeGeneration::Current
        } else {
            PurgeGeneration::Changing
        };
        let part = &mut self.part;
        let storage = &mut self.storage;
        let active = part.segments.active().start;
        if storage.retention.advance(generation, part, cx) {
            storage.syncer.schedule_now(cx);
        }
        // The new active segment may grow past the start of one that a failed flush has begun.
        if part.segments.active().start != active {
            storage.flusher.free_unfinished(part, cx);
            storage.tail.trim(part);
        }
    }

    /// Whether the log has applied exactly the purges that the metadata has.
    pub(crate) fn has_current_generation(&self) -> bool {
        self.purge.allows_offsets(&self.part)
            && self.purge.applied() == self.part.spec.purge_generation
    }

    /// Makes room for a state transfer whose messages begin at offset `first`. After a long
    /// absence, a replica still has the segments that its peers have dropped or purged, and the
    /// disk may not hold both those and the new ones.
    fn remove_segments_for_transfer(&mut self, first: u64, cx: &mut Context) {
        let stored = &self.part.state.stored_messages;
        // An install quarantines diverged messages, and an unfinished one may have left new ones.
        if stored.is_diverged() || stored.is_incomplete() {
            return;
        }
        let (below, reason) = if self.purge.has_unapplied() {
            (u64::MAX, RemovalReason::Purged)
        } else {
            (first, RemovalReason::Superseded)
        };
        let retention = &mut self.storage.retention;
        retention.remove_before_install(below, reason, &mut self.part, cx);
    }

    /// On a full disk, removes the segments early for a committed purge or deletion. The purge
    /// marker and the folder's removal both wait for the prepare log, which may be waiting for that
    /// space.
    pub(crate) fn remove_segments_for_space(&mut self, reason: RemovalReason, cx: &mut Context) {
        let part = &self.part;
        // An unfinished install may have left messages from after the purge.
        let is_unknown = part.needs_state_transfer() || part.state.stored_messages.is_incomplete();
        if !cx.disk.is_full
            || !part.state.has_prepare_log()
            || is_unknown
            || self.are_files_locked()
        {
            return;
        }
        let part = &mut self.part;
        let storage = &mut self.storage;
        let is_flushing = storage.flusher.is_busy();
        if !is_flushing {
            storage.flusher.remove_unfinished(part, cx);
        }
        let count = part.segments.count() - usize::from(is_flushing);
        // This removes the oldest `count` segments, which the purge or deletion includes.
        storage.retention.remove_covered(count, reason, part, cx);
        storage.tail.trim(part);
    }

    /// Splits a segment to remove its gap batches. Like retention, it runs between two flushes.
    pub(super) fn split_at_gap_batches(&mut self, cx: &mut Context) {
        if self.storage.splitter.is_due(&self.part, cx) {
            let is_replacing =
                self.purge.is_running() || self.transfer.is_active() || self.has_unreliable_data();
            self.storage.advance_split(is_replacing, &mut self.part, cx);
        }
    }

    /// Removes the segments that were quarantined after a torn write, once the replica has good
    /// data again.
    pub(super) fn remove_torn_folders(&mut self, cx: &mut Context) {
        if self.torn_folders.is_waiting()
            && self.part.replica.is_normal()
            && !self.has_unreliable_data()
            && !self.are_files_locked()
        {
            self.torn_folders.advance(&self.part, cx);
        }
    }

    /// Returns the folders that were quarantined after a torn write, and still wait for peers.
    pub(crate) fn torn_folders(&self) -> Vec<DiskPath> {
        self.torn_folders.paths()
    }

    pub(super) fn on_purge(&mut self, event: Option<PurgeEvent>, cx: &mut Context) {
        match event {
            Some(PurgeEvent::Due(target)) if self.are_files_idle_from(target.start) => {
                self.step_transfer(PullCommand::Cancel, cx);
                let event = self
                    .purge
                    .begin(target, &mut self.part, &mut self.storage, cx);
                self.on_purge(event, cx);
            }
            // The purge has emptied the partition, so all that refers to old offsets is dropped.
            Some(PurgeEvent::Emptied) => {
                cx.transfer_provider.forget(self.part.id());
                self.polls.abandon(&self.part, cx);
                self.polls.forget_served();
                self.clients.on_purged(cx);
                let flusher = &mut self.storage.flusher;
                flusher.remove_unfinished_above(0, &self.part, cx);
                flusher.abandon();
                self.storage.tail = Tail::default();
                // The next offset is set anew, so repair forgets any batch that was refused for it.
                self.repair.forget_refusal(&mut self.part);
                self.purge.retry(cx);
            }
            Some(PurgeEvent::NeedsTransfer) => self.request_state_transfer(cx),
            // The files have a higher purge generation than the metadata, so the replica would
            // ignore the next purge.
            Some(PurgeEvent::Uncommitted) if self.are_files_idle() => {
                let part = &mut self.part;
                let storage = &mut self.storage;
                self.purge.lower_generation(part, storage, cx);
            }
            Some(PurgeEvent::Due(_) | PurgeEvent::Uncommitted) | None => {}
        }
    }
}
