//! Finds how far a partition is copied. It runs at the start, and after every refusal or lost
//! answer, and it only reads.
//!
//! The checkpoint and the target's end give the source's next offset. The source's message before
//! that offset must equal the target's last message, or else another client has written to the
//! target, or one side was replaced.
//!
//! The checkpoint can be one batch out of date, because the copy stores it again before it sends
//! another batch in these cases:
//!
//! - The target has skipped offsets after a crash, and the batch has landed behind that gap.
//! - The batch follows a gap at the source, and a second run has just stored the older checkpoint.

use biplane_partition_plane::restore_jump::last_target;

use super::checkpoint::{Checkpoint, Cursor};
use super::client::{Client, OffsetKey};
use super::failure::{Failure, Result};
use super::page::Fingerprint;
use super::source::{Amount, Bounds, Partition, Reader};

const START_OVER: &str = "Copy into a new topic, or purge the target to start over";

/// One partition on both sides, with the connections to them.
pub(super) struct Pair<'p, 'a> {
    pub(super) reader: &'p mut dyn Reader,
    pub(super) writer: &'p mut Client<'a>,
    pub(super) source: Partition,
    pub(super) target: Partition,
}

/// What a run knows beyond the checkpoint.
pub(super) struct Knowledge<'k> {
    /// The name of the checkpoint group.
    pub(super) group: &'k str,
    /// How far this run had come.
    pub(super) earlier: Option<Cursor>,
    /// A partition without messages reports the same whether it ends at 0 or at 1. The checkpoint
    /// suggests one of them, and this is set once the target has refused that.
    pub(super) doubts_suggested_end: bool,
}

pub(super) struct Found {
    pub(super) cursor: Cursor,
    pub(super) stored: Option<Checkpoint>,
    pub(super) source: Bounds,
    /// Whether the target's end is 0 or 1 by a guess, which a conditional store must confirm.
    pub(super) is_guess: bool,
}

/// The target's last message.
#[derive(Clone, Copy)]
struct Last {
    fingerprint: Fingerprint,
    /// The offset of the first message of its batch.
    batch_offset: u64,
}

enum Comparison {
    Equal,
    Different,
    /// The source has no message at that offset.
    Absent,
}

impl Pair<'_, '_> {
    /// Returns `None` if the target has changed between two reads; the caller then tries again.
    pub(super) fn find_cursor(&mut self, known: &Knowledge<'_>) -> Result<Option<Found>> {
        let stored = self.checkpoint(known.group)?;
        let polled = self
            .writer
            .counted_back(self.target, 1)
            .map_err(Failure::Target)?;
        let last = polled.page.records().last().map(|record| Last {
            fingerprint: record.fingerprint(),
            batch_offset: record.batch_offset,
        });
        let is_guess = polled.end == 0;
        if !is_guess && self.checkpoint(known.group)? != stored {
            return Ok(None);
        }
        let suggests_one = stored.is_some_and(|it| it.was_stored_at(1));
        let guess = u64::from(suggests_one != known.doubts_suggested_end);
        let end = if is_guess { guess } else { polled.end };
        // Read last, so that it covers all that a second run has copied.
        let source = self.reader.bounds(self.source)?;
        let next = match (stored, last) {
            // The partition has had no message since it was created, restored or purged. A purge
            // may have kept the numbering, so the end does not count the messages since.
            (None, None) if end == last_target(end) || self.target.was_purged() => source.oldest,
            (None, _) => {
                return Err(self.mismatch(
                    "has had messages, but has no checkpoint of a copy from this source. Either \
                     they are not from a copy, or the source was purged or created again, or the \
                     checkpoints were deleted",
                ));
            }
            (Some(checkpoint), Some(last)) => match self.next_after(checkpoint, last, end)? {
                Some(next) => next,
                None => return Ok(None),
            },
            (Some(checkpoint), None) => {
                self.next_without_messages(checkpoint, end, source, known)?
            }
        };
        Ok(Some(Found {
            cursor: Cursor { next, end },
            stored,
            source,
            is_guess,
        }))
    }

    fn checkpoint(&mut self, group: &str) -> Result<Option<Checkpoint>> {
        let stored = self.writer.offset(self.target, OffsetKey::External(group));
        Ok(stored.map_err(Failure::Target)?.map(Checkpoint))
    }

    fn mismatch(&self, finding: &str) -> Failure {
        let id = self.target.id;
        Failure::Mismatch(format!(
            "partition {id} of the target {finding}. {START_OVER}"
        ))
    }

    /// The source's next offset, given the target's last message.
    fn next_after(&mut self, checkpoint: Checkpoint, last: Last, end: u64) -> Result<Option<u64>> {
        let count = end.saturating_sub(last.batch_offset);
        // The target's end before its last batch.
        let earlier_end = if checkpoint.was_stored_at(end) {
            last.batch_offset
        } else {
            match self.end_before(last.batch_offset, end, checkpoint)? {
                Some(earlier_end) => earlier_end,
                None => return Ok(None),
            }
        };
        let batch_start = checkpoint.next_at(earlier_end);
        let expected = match batch_start {
            Some(start) if earlier_end != last.batch_offset => Some(start + count),
            _ => checkpoint.next_at(end),
        };
        let comparison = self.compare(expected, last)?;
        if matches!(comparison, Comparison::Equal) {
            return Ok(expected);
        }
        // A crash may have taken the target back to a batch that the checkpoint accounts for.
        let mut others = vec![checkpoint.next_at(end)];
        if let Some(start) = batch_start.filter(|_| checkpoint.was_stored_at(earlier_end)) {
            let page = self.reader.read(self.source, start, Amount::One)?;
            others.push(page.first().map(|first| first.offset + count));
        }
        for other in others.into_iter().filter(|other| *other != expected) {
            if matches!(self.compare(other, last)?, Comparison::Equal) {
                return Ok(other);
            }
        }
        match comparison {
            Comparison::Absent => Ok(expected),
            _ => Err(self.mismatch(&format!(
                "has a message at offset {} that is not the source's. Another client has written \
                 to the target, or the source was purged",
                end - 1
            ))),
        }
    }

    /// Returns the offset after the message that precedes the target's last batch, which begins at
    /// `batch_offset`. Returns `None` if the target no longer ends at `end`.
    fn end_before(
        &mut self,
        batch_offset: u64,
        end: u64,
        checkpoint: Checkpoint,
    ) -> Result<Option<u64>> {
        let Some(previous) = batch_offset.checked_sub(1) else {
            return Ok(Some(0));
        };
        let polled = self
            .writer
            .first_from(self.target, previous)
            .map_err(Failure::Target)?;
        if polled.page.first().is_some_and(|it| it.offset == previous) {
            return Ok(Some(batch_offset));
        }
        let polled = self.writer.counted_back(self.target, end - previous);
        let polled = polled.map_err(Failure::Target)?;
        let earlier_end = match polled.page.first() {
            Some(record) if record.offset < batch_offset => record.offset + 1,
            _ if checkpoint.was_stored_at(0) => 0,
            // Retention has deleted the earlier batches.
            _ => batch_offset,
        };
        Ok((polled.end == end).then_some(earlier_end))
    }

    /// Compares the source's message before `next` with the target's last one.
    fn compare(&mut self, next: Option<u64>, last: Last) -> Result<Comparison> {
        let Some(offset) = next.and_then(|next| next.checked_sub(1)) else {
            return Ok(Comparison::Different);
        };
        let page = self.reader.read(self.source, offset, Amount::One)?;
        Ok(
            match page.first().filter(|record| record.offset == offset) {
                Some(record) if record.fingerprint() == last.fingerprint => Comparison::Equal,
                Some(_) => Comparison::Different,
                None => Comparison::Absent,
            },
        )
    }

    /// The source's next offset for a target that is new, or that retention has emptied. The end of
    /// an emptied partition also counts the offsets that it has skipped after a crash, so the shift
    /// applies only if the end is still that of the store.
    fn next_without_messages(
        &self,
        checkpoint: Checkpoint,
        end: u64,
        source: Bounds,
        known: &Knowledge<'_>,
    ) -> Result<u64> {
        let is_own = |earlier: &Cursor| Checkpoint::of(*earlier) == checkpoint;
        // The target was restored before it had got its first batch.
        let is_restored = end == last_target(end) && checkpoint.was_stored_at(0);
        let end = if is_restored { 0 } else { end };
        match (checkpoint.next_at(end), known.earlier.filter(is_own)) {
            (Some(next), _) if end <= 1 || checkpoint.was_stored_at(end) => Ok(next),
            (_, Some(earlier)) => Ok(earlier.next),
            // The copy has come no further than `next`, and the source has nothing before that.
            (Some(next), None) if source.oldest >= next.min(source.end) => Ok(next.min(source.end)),
            _ => Err(self.mismatch(
                "was emptied by retention after its last checkpoint, so nothing shows how far it \
                 was copied",
            )),
        }
    }
}
