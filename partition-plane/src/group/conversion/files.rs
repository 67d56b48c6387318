//! Does the disk work of a conversion: syncs what the partition has written, writes the files of a
//! `persisted` one, and makes the running replica use them.
//!
//! The file `durability` comes last. A restart ignores the other new files without it.

use biplane_journal::{DiskCompletion, DiskOp};
use biplane_wire::{Message, Op, View};

use super::{Conversion, ConversionStep};
use crate::config::conversion::ConversionRecord;
use crate::format::marker::Marker;
use crate::format::{paths, removal};
use crate::group::Group;
use crate::log::state::LogStorage;
use crate::node::context::Context;
use crate::node::disk::io_sequence::{IoSequence, Progress};
use crate::recovery::prepare_log;
use crate::storage::checkpoints::Checkpoints;
use crate::transfer::pull::PullCommand;

impl Conversion {
    pub(in crate::group) fn on_file(&mut self, done: &DiskCompletion, cx: &mut Context) {
        if let Some(writes) = &mut self.writes {
            let progress = writes.complete(done, "converting a partition", cx);
            self.is_written |= progress == Progress::Done;
        }
    }

    /// Whether a write of the new files is in flight.
    pub(in crate::group) fn is_writing(&self) -> bool {
        !self.is_written && self.writes.as_ref().is_some_and(|it| !it.is_failing())
    }
}

impl Group {
    /// Writes and syncs all that is applied, and returns whether that is done. With a `view`, the
    /// checkpoint records it, so that the replica's position stays in that view after a crash.
    pub(super) fn sync_for_conversion(&mut self, view: Option<View>, cx: &mut Context) -> bool {
        let applied = self.part.replica.commit_min();
        let wanted = Some((applied, view));
        if self.are_files_locked() {
            self.join_conversion(cx).syncing = None;
            return false;
        }
        // A round that was begun for a view has synced the files too.
        let syncing = self.join_conversion(cx).syncing;
        if syncing == wanted || view.is_none() && syncing.is_some_and(|(op, _)| op == applied) {
            if self.storage.is_durable(&self.part) {
                return true;
            }
        } else if self.storage.has_checkpoint_at(applied, &self.part) {
            self.storage.sync_everything(view, &self.part, cx);
            self.join_conversion(cx).syncing = wanted;
        }
        self.sync_committed(cx);
        if !self.are_files_locked() {
            self.storage.write_checkpoint(&mut self.part, cx);
        }
        false
    }

    /// Runs steps 4 and 5, for a conversion whose outcome is `record`.
    pub(super) fn write_conversion(
        &mut self,
        record: ConversionRecord,
        cx: &mut Context,
    ) -> ConversionStep {
        let switch = self.applied_switch().and_then(Marker::restore);
        let conversion = self.join_conversion(cx);
        if let Some(writes) = &mut conversion.writes {
            writes.tick(cx);
            let is_done = conversion.is_written && self.sync_for_conversion(None, cx);
            return match is_done {
                true => self.finish_conversion(record, switch, cx),
                false => ConversionStep::Continue,
            };
        }
        // Only a forced lead or an old copy takes a chosen marker out of the log.
        if record.has_log() && switch.is_none() {
            return ConversionStep::Ended;
        }
        if !self.storage.superblock.has_files() {
            self.create_files(cx);
            return ConversionStep::Continue;
        }
        self.step_transfer(PullCommand::Cancel, cx);
        let switch = switch.filter(|_| record.has_log());
        if self.sync_for_conversion(None, cx)
            && (switch.is_none() || self.record_checkpoint(record.switch.op, cx))
        {
            let steps = self.conversion_steps(record, switch.as_ref());
            let writes = IoSequence::start(self.part.queues, steps, cx);
            self.join_conversion(cx).writes = Some(writes);
        }
        ConversionStep::Continue
    }

    /// Stores `op` as the checkpoint in the superblock, and returns whether it is durable there.
    fn record_checkpoint(&mut self, op: Op, cx: &mut Context) -> bool {
        let superblock = &mut self.storage.superblock;
        let durable = superblock.durable().record;
        superblock.advance_checkpoint(op);
        let is_recorded = durable.is_some_and(|it| it.checkpoint_op == op);
        if !is_recorded {
            superblock.write(superblock.frontier(), &mut self.part, cx);
        }
        is_recorded
    }

    fn conversion_steps(&self, record: ConversionRecord, switch: Option<&Message>) -> Vec<DiskOp> {
        let (paths, spec) = (&self.part.paths, &self.part.spec);
        // No sync round covers the removal of an offset file, or a single node's end file.
        let mut steps = Vec::from(paths.offset_folders().map(paths::sync_dir));
        let path = paths.end_file();
        steps.push(DiskOp::Sync { path });
        if switch.is_some() {
            steps.extend(prepare_log::create(paths, spec, switch));
        }
        if record.is_late() {
            // As after an interrupted install, the replica votes, and pulls the primary's state.
            let path = paths.file(paths::INSTALL_BEGUN_FILE);
            steps.push(paths::replace(path, Vec::new()));
        }
        steps.push(record.write(paths, spec.created_revision));
        steps
    }

    /// Continues as a `persisted` partition. A replica that does not work in its view, or has other
    /// ops than the new log, restarts from the files instead.
    fn finish_conversion(
        &mut self,
        record: ConversionRecord,
        switch: Option<Message>,
        cx: &mut Context,
    ) -> ConversionStep {
        let (part, storage) = (&mut self.part, &mut self.storage);
        if cx.has_peers() {
            let switch = switch.filter(|_| record.has_log() && !self.transfer.is_active());
            let Some(switch) = switch.filter(|it| part.replica.make_log_durable(it)) else {
                return ConversionStep::Reopen;
            };
            part.state.log_storage = LogStorage::PrepareLog;
            part.state.offset_changes.clear();
            part.manifest.checkpoint_op = Op::ZERO;
            storage.checkpoints = Checkpoints::default();
            storage.log.open_with(&switch, part, cx);
            // If this fails, the next start removes the file.
            let discard = removal::discard(part.paths.checkpoints());
            cx.submit(part.queues.files(), discard);
        }
        part.spec.set_converted(record);
        tracing::debug!(group = %part.id(), "converted to persisted");
        self.apply_node_conditions(cx);
        // A peer that hangs counts as connected for a while, and would miss more markers.
        match self.join_conversion(cx).has_left_peer_behind {
            true => ConversionStep::Postponed,
            false => ConversionStep::Ended,
        }
    }
}
