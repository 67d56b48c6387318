//! Writes committed consumer offsets to their files, one file for each consumer or consumer group
//! (chapter 06 section 10.5).
//!
//! The *segment table* (`segments.table`, part of the segment manifest) lists those files, so that
//! a restart treats a missing one as damage. The table is updated only by the next sync round,
//! which the `Syncer` runs. Until then, a deleted file stays under another name as a *tombstone*,
//! which tells a restart that it was deleted and not lost.

use std::collections::{BTreeMap, BTreeSet};

use biplane_journal::retry::Backoff;
use biplane_journal::{DiskCompletion, DiskErrorKind, DiskReply};
use biplane_wire::Op;

use super::sync::Syncer;
use crate::format::consumer_offsets::{ConsumerKey, FileChange};
use crate::format::paths;
use crate::format::removal::{self, RemovalReason};
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::shared_commits;

/// Tracks the writes of a group's offset files. They all use one queue, so two writes of the same
/// file happen in order.
#[derive(Debug, Default)]
pub(crate) struct OffsetWriter {
    in_flight: Vec<Request>,
    /// The tombstones, each with the sync round after which it is removed, once that round is
    /// scheduled.
    tombstones: BTreeMap<ConsumerKey, Option<u64>>,
    /// The files that this process has stored on a node with shared commits. They are known to be
    /// whole, so a shared commit may overwrite them in place, unless they have since been removed.
    stored: BTreeSet<ConsumerKey>,
    backoff: Backoff,
    /// The token of a write in flight, and the op up to which the files are complete after it.
    completing: Option<(u64, Op)>,
    /// The op up to which the files are known to be complete. With busy consumers some file is
    /// always out of date, so a checkpoint cannot wait until none is.
    written: Op,
}

#[derive(Debug)]
struct Request {
    token: u64,
    key: ConsumerKey,
    kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Store,
    Delete,
    RemoveTombstone,
}

impl OffsetWriter {
    /// Takes over the tombstones that a restart has found.
    pub(crate) fn take_over_tombstones(&mut self, keys: &[ConsumerKey]) {
        self.tombstones.extend(keys.iter().map(|key| (*key, None)));
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns the number of writes that have failed in a row.
    pub(super) fn failures(&self) -> u32 {
        self.backoff.failures()
    }

    /// Whether some file may be older than the committed offsets.
    pub(super) fn is_behind(&self, part: &Partition) -> bool {
        part.state.offsets.is_dirty() || !self.is_idle()
    }

    /// Whether the files have the effects of the applied `op` and of all earlier ops.
    pub(super) fn has_written(&self, op: Op, part: &Partition) -> bool {
        op <= self.written || !self.is_behind(part)
    }

    /// Submits the write of the next file that is out of date. Returns the token of its last
    /// request, and its key.
    pub(crate) fn write_next(
        &mut self,
        part: &mut Partition,
        cx: &mut Context,
    ) -> Option<(u64, ConsumerKey)> {
        if !self.backoff.is_over(cx.now) {
            return None;
        }
        let FileChange { key, value } = part.state.offsets.take_dirty()?;
        // A topic with a `persisted` policy syncs each write. Otherwise a sync round does.
        let sync = part.spec.options.needs_prepare_log();
        let op = match value {
            Some(offset) => part.paths.write_offset(key, offset, sync),
            None if part.manifest.keeps_tombstones => {
                RemovalReason::Deleted.move_away(part.paths.offset(key), part.paths.tombstone(key))
            }
            None => removal::discard(part.paths.offset(key)),
        };
        let kind = value.map_or(Kind::Delete, |_| Kind::Store);
        if kind == Kind::Delete {
            part.manifest.offset_files.remove(&key);
            self.tombstones.remove(&key);
        }
        // Sync the folder after a deletion. The prepare log may soon drop the op, and a file that
        // reappeared after a power cut would then restore the offset permanently.
        let folder = (sync && value.is_none()).then(|| op.path().parent());
        let is_shared = sync
            && self.stored.contains(&key)
            && part.manifest.offset_files.contains(&key)
            && part.try_share_commit(cx);
        for op in [op]
            .into_iter()
            .chain(folder.flatten().map(paths::sync_dir))
        {
            let token = if is_shared {
                shared_commits::submit_one(part.queues.offsets(), op, cx)
            } else {
                cx.submit(part.queues.offsets(), op)
            };
            self.in_flight.push(Request { token, key, kind });
        }
        let token = self.in_flight.last()?.token;
        if !part.state.offsets.is_dirty() {
            self.completing
                .get_or_insert((token, part.replica.commit_min()));
        }
        Some((token, key))
    }

    /// Handles a disk completion, and returns the key whose write it answers. A failed write is
    /// repeated after a backoff.
    pub(crate) fn complete(
        &mut self,
        done: &mut DiskCompletion,
        part: &mut Partition,
        cx: &Context,
    ) -> Option<ConsumerKey> {
        let at = self
            .in_flight
            .iter()
            .position(|it| it.token == done.token)?;
        let Request { key, kind, .. } = self.in_flight.remove(at);
        if kind == Kind::RemoveTombstone {
            // A failure needs no retry: the next restart finds the tombstone again.
            return None;
        }
        if kind == Kind::Delete
            && matches!(&done.result, Err(error) if error.kind == DiskErrorKind::NotFound)
        {
            // The file was lost or never written, so the deletion has achieved its purpose.
            done.result = Ok(DiskReply::Done);
        }
        self.track_file(key, kind, done.result.is_ok(), part);
        if cx.shares_commits && kind == Kind::Store && done.result.is_ok() {
            self.stored.insert(key);
        } else {
            self.stored.remove(&key);
        }
        if let Err(error) = &done.result {
            tracing::warn!(group = %part.id(), %error, "offset write failed");
            self.backoff.fail(cx.now, cx.limits.disk_backoff());
            part.state.offsets.mark_dirty(key);
            self.completing = None;
        } else {
            self.backoff.succeed();
            if let Some((_, op)) = self.completing.take_if(|(token, _)| *token == done.token) {
                self.written = op;
            }
        }
        Some(key)
    }

    /// Records the file or the tombstone that a completed request has left in the folder.
    fn track_file(&mut self, key: ConsumerKey, kind: Kind, is_done: bool, part: &mut Partition) {
        let is_deletion = |it: &Request| it.key == key && it.kind == Kind::Delete;
        if self.in_flight.iter().any(is_deletion) {
            return;
        }
        let manifest = &mut part.manifest;
        if kind == Kind::Store && is_done {
            manifest.offset_files.insert(key);
        } else if kind == Kind::Delete && is_done && manifest.keeps_tombstones {
            self.tombstones.insert(key, None);
        }
    }

    /// Starts to keep tombstones once that is possible, so that every listed file can be required
    /// to exist. Schedules the sync round after which each tombstone can be removed.
    pub(super) fn update_table(
        &mut self,
        syncer: &mut Syncer,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        // A partition whose log is in memory needs no tombstones: a restart writes its offset files
        // again from its checkpoint.
        if !part.manifest.keeps_tombstones
            && cx.lists_required_files
            && !part.state.has_memory_log()
        {
            part.manifest.keeps_tombstones = true;
            if !part.manifest.offset_files.is_empty() {
                syncer.schedule(part, cx);
            }
        }
        for round in self.tombstones.values_mut() {
            round.get_or_insert_with(|| syncer.schedule_round(part, cx));
        }
    }

    pub(super) fn has_tombstones(&self) -> bool {
        !self.tombstones.is_empty()
    }

    /// Removes the tombstones of the files that the durable segment table no longer lists.
    pub(super) fn remove_tombstones(
        &mut self,
        syncer: &Syncer,
        part: &Partition,
        cx: &mut Context,
    ) {
        self.tombstones.retain(|&key, round| {
            let is_needed = !round.is_some_and(|round| syncer.has_completed(round));
            if !is_needed {
                let remove = removal::discard(part.paths.tombstone(key));
                let token = cx.submit(part.queues.offsets(), remove);
                let kind = Kind::RemoveTombstone;
                self.in_flight.push(Request { token, key, kind });
            }
            is_needed
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::{commit_batch, complete, partition};

    #[test]
    fn an_op_counts_as_written_although_later_offsets_are_not() {
        let ((mut part, mut cx), mut writer) = (partition(1), OffsetWriter::default());
        commit_batch(&mut part, &mut cx);
        part.state.offsets.store(ConsumerKey::Group(2), 0);
        for error in [Some(DiskErrorKind::NoSpace), None] {
            writer.write_next(&mut part, &mut cx);
            part.state.offsets.mark_dirty(ConsumerKey::Group(2));
            writer.complete(&mut complete(&mut cx, error)[0], &mut part, &cx);
            assert_eq!(writer.has_written(Op(1), &part), error.is_none());
            assert!(!writer.has_written(Op(2), &part));
            cx.now += 2;
        }
    }

    #[test]
    fn an_offset_whose_write_failed_is_written_again_after_a_pause() {
        let ((mut part, mut cx), mut writer) = (partition(1), OffsetWriter::default());
        part.state.offsets.store(ConsumerKey::Group(2), 9);
        for error in [Some(DiskErrorKind::NoSpace), None] {
            assert!(writer.write_next(&mut part, &mut cx).is_some());
            writer.complete(&mut complete(&mut cx, error)[0], &mut part, &cx);
            assert_eq!(writer.is_behind(&part), error.is_some());
            assert!(writer.write_next(&mut part, &mut cx).is_none());
            cx.now += 2;
        }
    }
}
