//! Appends references to [placed](crate::storage::placement) batches, and lets go of them when
//! their segments are to be removed or changed.
//!
//! A release first takes a checkpoint, which drains most references without copying a batch. The
//! log then inlines those that remain: the checkpoint's own, and those of later ops.

use biplane_journal::{BodyLocation, Wal};
use biplane_wire::{Message, Op, PrepareHeader};

use super::PrepareLog;
use super::compaction::{self, CompactionReason};
use crate::log::partition::Partition;
use crate::node::context::Context;

/// The progress of a release.
#[derive(Debug, Default)]
pub(super) struct Release {
    /// Whether its checkpoint has begun.
    has_checkpoint: bool,
    is_inlining: bool,
    /// Whether the node is stopping, and the log has yet to drain the references that it can.
    is_stop_pending: bool,
}

impl Release {
    pub(super) fn end_inlining(&mut self, wal: &Wal, part: &mut Partition) {
        if self.is_inlining && !wal.is_inlining() {
            self.is_inlining = false;
            part.references.clear();
        }
    }
}

impl PrepareLog {
    /// Appends a reference to the body of `prepare`, which the caller then writes to `location`.
    /// Returns `false` if the log takes no reference for this op now.
    pub(in crate::storage) fn try_append_reference(
        &mut self,
        prepare: &Message,
        location: &BodyLocation,
        part: &mut Partition,
        cx: &mut Context,
    ) -> bool {
        let op = prepare.header::<PrepareHeader>().op();
        let appended = self.call(part, cx, |wal, out| {
            wal.is_open()
                && !wal.is_inlining()
                && wal.last_op() < Some(op)
                && wal.append_reference(prepare.clone(), location, out).is_ok()
        });
        appended == Some(true)
    }

    /// See [`Wal::on_body_written`].
    pub(in crate::storage) fn on_body_written(
        &mut self,
        op: Op,
        is_durable: bool,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        self.call(part, cx, |wal, out| {
            wal.on_body_written(op, is_durable, out)
        });
    }

    /// Begins to replace all references with whole prepares, unless that has begun.
    pub(crate) fn inline(&mut self, part: &mut Partition, cx: &mut Context) {
        if !std::mem::replace(&mut self.release.is_inlining, true) {
            self.call(part, cx, Wal::inline);
        }
    }

    /// Prepares for a stop. Damage to a segment would also cost the ops that refer to it, so a
    /// stopped node should keep no more references than it must.
    pub(in crate::storage) fn begin_stop(&mut self) {
        self.release.is_stop_pending = true;
    }

    pub(in crate::storage) fn blocks_stop(&self) -> bool {
        let is_for_stop = |it: super::EarlyCheckpoint| it.reason == CompactionReason::Stop;
        self.early.is_some_and(is_for_stop)
    }

    /// Takes the next step of a release. Returns the reason if that is a checkpoint.
    pub(super) fn advance_release(
        &mut self,
        checkpoint: Op,
        part: &mut Partition,
        cx: &mut Context,
    ) -> Option<CompactionReason> {
        if part.references.is_empty() {
            self.release.has_checkpoint = false;
            return None;
        }
        if self.release.is_stop_pending && part.is_flushed() {
            self.release.is_stop_pending = false;
            if !cx.disk.is_full && compaction::can_drain_references(checkpoint, part) {
                self.early = None;
                return Some(CompactionReason::Stop);
            }
        }
        if !part.references.is_release_awaited() {
            self.release.has_checkpoint = false;
        } else if !self.release.has_checkpoint && compaction::can_drain_references(checkpoint, part)
        {
            self.release.has_checkpoint = self.early.is_none();
            return Some(CompactionReason::References);
        } else if self.early.is_none() || !compaction::may_checkpoint(part) {
            self.inline(part, cx);
        }
        None
    }
}
