//! Consumer offsets to their files (chapter 06 section 10.5).

use biplane_journal::DiskCompletion;
use biplane_journal::retry::Backoff;
use biplane_wire::Op;

use crate::format::consumer_offsets::{ConsumerKey, FileChange};
use crate::format::paths;
use crate::format::removal;
use crate::log::partition::Partition;
use crate::node::context::Context;

/// Writes of offset files under way. One queue carries them all, so two writes of a key arrive
/// in order.
#[derive(Debug, Default)]
pub(crate) struct OffsetWriter {
    in_flight: Vec<(u64, ConsumerKey)>,
    backoff: Backoff,
    /// A write under way after which the files have every op up to this one.
    completing: Option<(u64, Op)>,
    /// That op of the last such write. Beside busy consumers some file is always behind.
    written: Op,
}

impl OffsetWriter {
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
            None => removal::discard(part.paths.offset(key)),
        };
        // The checkpoint of the prepare log may pass a removal soon: a name that comes back after a
        // loss of power would bring the offset back for good.
        let folder = (sync && value.is_none()).then(|| op.path().parent());
        for op in [op]
            .into_iter()
            .chain(folder.flatten().map(paths::sync_dir))
        {
            self.in_flight
                .push((cx.submit(part.queues.offsets(), op), key));
        }
        let &(token, _) = self.in_flight.last()?;
        if !part.state.offsets.is_dirty() {
            self.completing
                .get_or_insert((token, part.replica.commit_min()));
        }
        Some((token, key))
    }

    /// The key whose write this completion answers. After a failure it is written again.
    pub(crate) fn complete(
        &mut self,
        done: &DiskCompletion,
        part: &mut Partition,
        cx: &Context,
    ) -> Option<ConsumerKey> {
        let at = self.in_flight.iter().position(|it| it.0 == done.token)?;
        let (_, key) = self.in_flight.remove(at);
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
}

#[cfg(test)]
mod tests {
    use biplane_journal::DiskErrorKind;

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
            writer.complete(&complete(&mut cx, error)[0], &mut part, &cx);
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
            writer.complete(&complete(&mut cx, error)[0], &mut part, &cx);
            assert_eq!(writer.is_behind(&part), error.is_some());
            assert!(writer.write_next(&mut part, &mut cx).is_none());
            cx.now += 2;
        }
    }
}
