//! Restarting a replica in place: how a group whose log is in memory gets over a loss.
//!
//! Such a replica may crash at any time, so peers need no new rule for one that writes out what it
//! has applied, drops its log and commit point, and opens again on its views and segments. It does
//! that when the group has gone on without ops that are committed here (see [`super::lost`]), and
//! when no replica can lead for lack of ops or messages (see [`super::standstill`]). After that the
//! cold-start probe finds the longest run of messages.
//!
//! A replica whose messages differ from the group's opens as *diverged*. It answers no poll and
//! does not lead, but acknowledges ops, so that the primary can commit and offer its state. Its
//! segments stay until their replacements are staged.

use biplane_journal::{DiskOp, LoadedSuperblock};
use biplane_wire::{Operation, PrepareHeader};

use super::Group;
use crate::batch::BatchHeader;
use crate::context::Context;
use crate::options::LossCause;
use crate::recovery::{Recovered, Verdict};
use crate::resident::Resident;
use crate::scan::{BatchMark, MARKS_MAX};

impl Group {
    /// This replica's history is not the group's. A prepare log rules such a loss out, so there
    /// the files are damaged: they are quarantined, and the replica is refilled.
    pub(super) fn give_up(&mut self, cause: LossCause, reason: String, context: &mut Context<'_>) {
        if self.restart.is_some() || !context.node.is_replicated() {
            return;
        }
        if self.state.persisted {
            return context.resets.push((self.spec.group, reason));
        }
        tracing::info!(group = %self.spec.group, %reason, "restarting the replica in place");
        self.report_loss(cause, context);
        self.restart = Some(cause);
        self.flusher.forced = true;
    }

    /// Asks to be taken down once everything applied is written.
    pub(super) fn tick_restart(&mut self, context: &mut Context<'_>) {
        if self.restart.is_none() {
            return;
        }
        self.flusher.forced = true;
        self.cancel_transfer(context);
        if self.views.is_some() {
            self.persist_frontier(context);
        }
        if self.may_restart() {
            context.restarts.push(self.spec.group);
        }
    }

    /// Whether the replica wants to restart, and its files are what its memory says.
    pub(crate) fn may_restart(&self) -> bool {
        self.restart.is_some()
            && self.is_written()
            && self.views.is_none()
            && self.superblock.is_idle()
            && !self.files_are_busy()
            && !self.flusher.is_busy()
            && !self.purge.is_correcting()
            && (self.home.has_files() || self.home.is_line())
    }

    /// What recovery would find in the folder now.
    pub(crate) fn recovered(&self) -> Recovered {
        if self.home.is_line() {
            return Recovered::bare(Verdict::Absent);
        }
        Recovered {
            superblock: LoadedSuperblock {
                record: self.superblock.durable().copied(),
                sequence: self.superblock.sequence(),
            },
            segments: self.segments.iter().cloned().collect(),
            marks: self.last_batches(),
            offsets: self.state.offsets.committed_all(),
            applied_generation: self.purge.applied(),
            purged: self.purge.recorded(),
            is_restart: true,
            is_diverged: self.restart == Some(LossCause::Diverged),
            ..Recovered::bare(Verdict::Usable)
        }
    }

    /// The batches at the end of the segments, as far as they are known without reading them.
    fn last_batches(&self) -> Vec<BatchMark> {
        if !self.state.marks.is_empty() {
            return self.state.marks.clone();
        }
        let stored = self.state.resident.iter().filter(|entry| entry.count() > 0);
        let mark = |entry: &Resident| {
            let operation = entry.message.header::<PrepareHeader>().operation();
            let batch = BatchHeader::read(entry.message.body())?;
            (operation == Operation::SendMessages).then_some((batch.base_offset, batch.checksum))
        };
        let mut marks: Vec<BatchMark> = stored.filter_map(mark).collect();
        marks.drain(..marks.len().saturating_sub(MARKS_MAX));
        marks
    }

    /// The messages here are the group's again, or may become so.
    pub(super) fn end_divergence(&mut self) {
        if std::mem::take(&mut self.state.is_diverged) {
            self.replica.set_partial(false);
            self.state.follow_log();
        }
    }

    /// Moves the segments that an install replaces to a `.fenced` directory.
    pub(super) fn quarantine_steps(&self, starts: &[u64], context: &Context<'_>) -> Vec<DiskOp> {
        let path = self.paths.fenced(context.wall_micros.max(context.now));
        let moves = starts.iter().filter_map(|start| {
            let from = self.paths.log(*start);
            let to = path.join(from.name()).ok()?;
            Some(DiskOp::Rename { from, to })
        });
        let create = DiskOp::CreateDirs { path: path.clone() };
        let sync = DiskOp::SyncDir { path: path.clone() };
        [create].into_iter().chain(moves).chain([sync]).collect()
    }
}
