//! Consumer offsets to their files (chapter 06 section 10.5).
//!
//! `segments.table` lists those files, so that a start notices a missing one. It follows only with
//! the next sync round. Until then a deleted file stays under another name, as a tombstone.

use std::collections::BTreeMap;

use biplane_journal::retry::Backoff;
use biplane_journal::{DiskCompletion, DiskErrorKind, DiskReply};
use biplane_wire::Op;

use super::sync::Syncer;
use crate::format::consumer_offsets::{ConsumerKey, FileChange};
use crate::format::paths;
use crate::format::removal::{self, Reason};
use crate::log::partition::Partition;
use crate::node::context::Context;

/// Writes of offset files under way. One queue carries them all, so two writes of a key arrive
/// in order.
#[derive(Debug, Default)]
pub(crate) struct OffsetWriter {
    in_flight: Vec<Request>,
    /// Each with the sync round after which it goes, once that round is scheduled.
    tombstones: BTreeMap<ConsumerKey, Option<u64>>,
    backoff: Backoff,
    /// A write under way after which the files have every op up to this one.
    completing: Option<(u64, Op)>,
    /// That op of the last such write. Beside busy consumers some file is always behind.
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
    /// Takes over the tombstones that a start has found.
    pub(crate) fn adopt_tombstones(&mut self, keys: &[ConsumerKey]) {
        self.tombstones.extend(keys.iter().map(|key| (*key, None)));
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Whether some file may be older than the committed offsets.
    pub(super) fn is_behind(&self, part: &Partition) -> bool {
        part.state.offsets.is_dirty() || !self.is_idle()
    }

    /// Whether the files have the effects of an applied op, and of all below it.
    pub(super) fn has_written(&self, op: Op, part: &Partition) -> bool {
        op <= self.written || !self.is_behind(part)
    }

    /// Submits the write of the next file that is behind; the token that ends it, and its key.
    pub(crate) fn write_next(
        &mut self,
        part: &mut Partition,
        cx: &mut Context,
    ) -> Option<(u64, ConsumerKey)> {
        if !self.backoff.is_over(cx.now) {
            return None;
        }
        let FileChange { key, value } = part.state.offsets.take_dirty()?;
        let sync = part.spec.options.needs_prepare_log();
        let op = match value {
            Some(offset) => part.paths.write_offset(key, offset, sync),
            None if part.ledger.keeps_tombstones => {
                Reason::Deleted.set_aside(part.paths.offset(key), part.paths.tombstone(key))
            }
            None => removal::discard(part.paths.offset(key)),
        };
        let kind = value.map_or(Kind::Delete, |_| Kind::Store);
        if kind == Kind::Delete {
            part.ledger.offset_files.remove(&key);
            self.tombstones.remove(&key);
        }
        // The checkpoint of the prepare log may pass a removal soon: a name that comes back after a
        // loss of power would bring the offset back for good.
        let folder = (sync && value.is_none()).then(|| op.path().parent());
        for op in [op]
            .into_iter()
            .chain(folder.flatten().map(paths::sync_dir))
        {
            let token = cx.submit(part.queues.offsets(), op);
            self.in_flight.push(Request { token, key, kind });
        }
        let token = self.in_flight.last()?.token;
        if !part.state.offsets.is_dirty() {
            self.completing
                .get_or_insert((token, part.replica.commit_min()));
        }
        Some((token, key))
    }

    /// The key whose write this completion answers. After a failure it is written again.
    pub(crate) fn complete(
        &mut self,
        done: &mut DiskCompletion,
        part: &mut Partition,
        cx: &Context,
    ) -> Option<ConsumerKey> {
        let at = (self.in_flight.iter()).position(|it| it.token == done.token)?;
        let Request { key, kind, .. } = self.in_flight.remove(at);
        if kind == Kind::RemoveTombstone {
            // If that has failed, the next start finds the tombstone.
            return None;
        }
        if kind == Kind::Delete
            && matches!(&done.result, Err(error) if error.kind == DiskErrorKind::NotFound)
        {
            // The file was lost or never written, so the deletion has its effect.
            done.result = Ok(DiskReply::Done);
        }
        self.track_file(key, kind, done.result.is_ok(), part);
        if let Err(error) = &done.result {
            tracing::warn!(group = %part.id(), %error, "offset write failed");
            self.backoff.fail(cx.now, cx.limits.disk_pause());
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

    /// Records what a completed request has left in the folder.
    fn track_file(&mut self, key: ConsumerKey, kind: Kind, is_done: bool, part: &mut Partition) {
        let is_deletion = |it: &Request| it.key == key && it.kind == Kind::Delete;
        if self.in_flight.iter().any(is_deletion) {
            return;
        }
        let ledger = &mut part.ledger;
        if kind == Kind::Store && is_done {
            ledger.offset_files.insert(key);
        } else if kind == Kind::Delete && is_done && ledger.keeps_tombstones {
            self.tombstones.insert(key, None);
        }
    }

    /// Has the table list the files exactly, and schedules the round that replaces each tombstone.
    pub(super) fn follow_table(
        &mut self,
        syncer: &mut Syncer,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        // With a checkpoint a missing file costs nothing, because a start writes it again.
        if !part.ledger.keeps_tombstones && cx.has_file_records && !part.state.is_in_memory() {
            part.ledger.keeps_tombstones = true;
            if !part.ledger.offset_files.is_empty() {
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

    /// Removes the tombstones that the table on disk no longer needs.
    pub(super) fn remove_tombstones(
        &mut self,
        syncer: &Syncer,
        part: &Partition,
        cx: &mut Context,
    ) {
        self.tombstones.retain(|&key, round| {
            let is_needed = !round.is_some_and(|round| syncer.has_closed(round));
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
    fn an_op_is_written_although_later_offsets_are_behind() {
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
