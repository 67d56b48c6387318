//! Copies the messages of one partition: one thread reads ahead, while another sends.
//!
//! One batch is in flight, and it names the end that the target must have. So of two runs, or of a
//! request and its late copy, at most one appends. A send that fails is never repeated: the copy
//! [finds its cursor](super::resume) again, and continues from there.

use std::ops::{ControlFlow, Range};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::Instant;

use biplane_wire::ErrorCode;
use biplane_wire::v12::status;

use super::checkpoint::{Checkpoint, Cursor};
use super::client::{AGAIN, Client, OffsetKey};
use super::context::Context;
use super::failure::{Failure, Result};
use super::page::Batch;
use super::pair::Pair;
use super::positions::{Owner, PositionCopy, PositionSync, Problem};
use super::resume::Knowledge;
use super::source::{Amount, Partition, Reader};
use crate::tools::connect::{Attempts, Error, Outcome};
use crate::tools::words;

/// The connections of the worker that has this partition.
pub(super) struct Links<'a> {
    pub(super) reader: Box<dyn Reader + 'a>,
    pub(super) writer: Client<'a>,
}

pub(super) struct PartitionCopy {
    pub(super) source: Partition,
    target: Partition,
    /// `None` until it is first found.
    cursor: Option<Cursor>,
    /// Whether the cursor must be found again before it is used.
    is_stale: bool,
    /// The source's offset at which the copy has caught up.
    until: u64,
    /// The checkpoint that the target is known to have.
    stored: Option<Checkpoint>,
    /// Whether the checkpoint is stored again after the next batch. Until that batch has moved the
    /// target's end, a second run can overwrite it.
    confirms_checkpoint: bool,
    /// Whether the partition has not had a checkpoint, and was empty at the source.
    began_empty: bool,
    doubts_suggested_end: bool,
    /// The offset that this run has stored at the source.
    pinned: Option<u64>,
    /// The retries since the target's end last moved.
    attempts: Option<Attempts>,
    positions: PositionCopy,
}

/// Why the reading thread has ended.
enum ReadEnd {
    /// It has reached its goal or its deadline, or the sending thread has given up.
    Paused,
    /// The source has no message from this offset on.
    Exhausted(u64),
    /// Retention has deleted the next message.
    Overtaken,
}

impl PartitionCopy {
    pub(super) fn new(source: Partition, target: Partition) -> Self {
        Self {
            source,
            target,
            cursor: None,
            is_stale: true,
            until: 0,
            stored: None,
            confirms_checkpoint: false,
            began_empty: false,
            doubts_suggested_end: false,
            pinned: None,
            attempts: None,
            positions: PositionCopy::default(),
        }
    }

    pub(super) fn cursor(&self) -> Option<Cursor> {
        self.cursor
    }

    /// The offsets of the source that are left to copy.
    pub(super) fn remaining(&self) -> u64 {
        let next = self.cursor.map_or(0, |cursor| cursor.next);
        self.until.saturating_sub(next)
    }

    pub(super) fn is_caught_up(&self) -> bool {
        !self.is_stale && self.remaining() == 0
    }

    /// Makes the next visit check the partition on both sides.
    pub(super) fn invalidate(&mut self) {
        self.is_stale = true;
    }

    /// Takes the end that a node of the source reports, while following.
    pub(super) fn on_source_end(&mut self, end: u64) {
        self.until = self.until.max(end);
    }

    /// Takes the end that a node of the target reports. Another end than expected means a second
    /// writer, a loss in a crash, or only a node that is behind.
    pub(super) fn on_target_end(&mut self, end: u64) {
        self.is_stale |= self.cursor.is_none_or(|cursor| cursor.end != end);
    }

    fn pair<'p, 'a>(&self, links: &'p mut Links<'a>) -> Pair<'p, 'a> {
        Pair {
            reader: &mut *links.reader,
            writer: &mut links.writer,
            source: self.source,
            target: self.target,
        }
    }

    /// Returns the cursor, and finds it first if it is stale. It changes nothing on either side.
    pub(super) fn locate(&mut self, links: &mut Links<'_>, cx: &Context<'_>) -> Result<Cursor> {
        if let Some(cursor) = self.cursor.filter(|_| !self.is_stale) {
            return Ok(cursor);
        }
        let known = Knowledge {
            target: self.target,
            salt: cx.salt(self.source),
            earlier: self.cursor,
            has_begun: cx.has_begun,
            is_added: cx
                .first_added_partition
                .is_some_and(|id| self.source.id >= id),
            accepts_missing: cx.accepts_missing,
            source_reports_purges: cx.source_reports_purges,
        };
        let found = loop {
            let mut pair = self.pair(links);
            match pair.find_cursor(&cx.group, known, self.doubts_suggested_end)? {
                Some(found) => break found,
                None if cx.is_halted() => return Err(Failure::Stopped),
                None => {}
            }
        };
        if let Some((offsets, finding)) = &found.place.accepted {
            words::complain(finding);
            cx.tally.missing.fetch_add(*offsets, Relaxed);
        }
        let (cursor, stored, source) = (found.cursor(), found.state.checkpoint, found.state.source);
        if self.cursor.is_none() || cx.follows {
            self.until = self.until.max(source.end);
        }
        let is_same = self.cursor == Some(cursor);
        if !is_same {
            self.attempts = None;
            self.confirms_checkpoint = true;
            self.positions.restart_at(cursor.next);
        }
        self.began_empty = stored.is_none() && source.end == 0;
        // A checkpoint that is not confirmed is stored again before the next batch.
        let is_confirmed = if found.is_guess {
            is_same && self.stored == stored
        } else {
            stored.is_some_and(|it| it.proven_at(cursor.end, known.salt).is_some())
        };
        self.stored = stored.filter(|_| is_confirmed);
        self.cursor = Some(cursor);
        self.is_stale = false;
        Ok(cursor)
    }

    /// Returns the result of a conditional write, or `None` after a failure that the copy can
    /// recover from by finding its cursor again.
    fn settle<T>(&mut self, outcome: Outcome<T>, writer: &mut Client<'_>) -> Result<Option<T>> {
        let error = match outcome {
            Ok(result) => {
                self.attempts = None;
                return Ok(Some(result));
            }
            Err(Error::Status(status::END_MISMATCH)) => {
                let is_guess = self.cursor.is_some_and(|cursor| cursor.end <= 1);
                self.doubts_suggested_end = is_guess && !self.doubts_suggested_end;
                AGAIN
            }
            Err(error) if error.code() == Some(ErrorCode::ConsumerGroupNameNotFound) => {
                return Err(Failure::Mismatch(
                    "the checkpoint group of this copy was deleted at the target".to_owned(),
                ));
            }
            Err(error) if error.code() == Some(ErrorCode::FeatureUnavailable) => {
                return Err(super::target::below_feature_level());
            }
            Err(error) => error,
        };
        self.is_stale = true;
        let attempts = self.attempts.get_or_insert_default();
        let recovered = writer.session.recover(error, attempts);
        recovered.map(|()| None).map_err(Failure::Target)
    }

    /// Stores the checkpoint for `cursor`. Returns false if the cursor has become stale.
    fn store(&mut self, cursor: Cursor, writer: &mut Client<'_>, cx: &Context<'_>) -> Result<bool> {
        let key = OffsetKey::External(&cx.group);
        let checkpoint = Checkpoint::of(cursor, cx.salt(self.source));
        let outcome = writer.write_offset(self.target, key, Some(checkpoint.0), Some(cursor.end));
        let is_stored = self.settle(outcome, writer)?.is_some();
        if is_stored {
            self.stored = Some(checkpoint);
            self.doubts_suggested_end = false;
        }
        Ok(is_stored)
    }

    /// Whether the stored checkpoint leads from the target's end to the source's next offset.
    fn has_checkpoint_for(&self, cursor: Cursor) -> bool {
        self.stored.is_some_and(|it| it.shift() == cursor.shift())
    }

    /// Brings the checkpoint, the source's offset and the consumers' positions up to date. If that
    /// fails for the moment, the partition is no longer [caught up](Self::is_caught_up).
    pub(super) fn review(
        &mut self,
        links: &mut Links<'_>,
        positions: Option<&PositionSync<'_>>,
        cx: &Context<'_>,
    ) -> Result<()> {
        let mut cursor = self.locate(links, cx)?;
        // Only a store tells a partition that never had a message from one whose only message has
        // expired. The next message of that one has offset 1, although none is missing.
        if std::mem::take(&mut self.began_empty) && self.pin(0, links, cx) {
            cursor.next = u64::from(links.reader.bounds(self.source)?.end == 0);
            self.cursor = Some(cursor);
        }
        if self.stored != Some(Checkpoint::of(cursor, cx.salt(self.source)))
            && !self.store(cursor, &mut links.writer, cx)?
        {
            return Ok(());
        }
        if let Err(error) = cx.copied.trim(&mut links.writer, self.target, cursor.end) {
            return self.settle::<()>(Err(error), &mut links.writer).map(drop);
        }
        self.pin_progress(links, cx);
        if let Some(positions) = positions {
            let mut pair = self.pair(links);
            self.is_stale |= !self.positions.copy(&mut pair, cursor, positions, cx)?;
        }
        Ok(())
    }

    pub(super) fn position_problems(&self) -> impl Iterator<Item = (&Owner, Problem)> {
        self.positions.problems()
    }

    /// Returns the offset to store at the source, if the stored one is behind the cursor.
    pub(super) fn due_pin(&self) -> Option<u64> {
        let next = self.cursor?.next;
        // A consumer cannot store that it has read nothing, so offset 0 itself is not kept.
        let last_read = next.saturating_sub(1);
        (self.until.max(next) > 0 && self.pinned != Some(last_read)).then_some(last_read)
    }

    pub(super) fn pin_progress(&mut self, links: &mut Links<'_>, cx: &Context<'_>) {
        if let Some(last_read) = self.due_pin() {
            self.pin(last_read, links, cx);
        }
    }

    /// Makes the source's retention wait for the copy. Without that the copy can go on, since it
    /// notices deleted messages.
    fn pin(&mut self, last_read: u64, links: &mut Links<'_>, cx: &Context<'_>) -> bool {
        match links.reader.pin(self.source, cx.consumer, Some(last_read)) {
            Ok(is_pinned) => {
                cx.tally.has_pinned.fetch_or(is_pinned, Relaxed);
                self.pinned = is_pinned.then_some(last_read).or(self.pinned);
                is_pinned
            }
            Err(failure) => {
                if !cx.tally.has_failed_to_pin.swap(true, Relaxed) {
                    words::complain(format_args!(
                        "the source's retention may not wait for this copy: {failure}"
                    ));
                }
                false
            }
        }
    }

    /// Deletes the offset that this run, or an earlier one, has stored at the source.
    pub(super) fn unpin(&mut self, links: &mut Links<'_>, cx: &Context<'_>) -> Result<()> {
        if self.pinned.take().is_some() {
            links.reader.pin(self.source, cx.consumer, None)?;
        }
        Ok(())
    }

    /// Copies messages until the partition has caught up, or until `deadline`.
    pub(super) fn transfer(
        &mut self,
        links: &mut Links<'_>,
        deadline: Instant,
        cx: &Context<'_>,
    ) -> Result<()> {
        let cursor = self.locate(links, cx)?;
        if cursor.next >= self.until {
            return Ok(());
        }
        let Links { reader, writer } = links;
        let (source, offsets) = (self.source, cursor.next..self.until);
        let (queue, batches) = mpsc::sync_channel(0);
        let (sent, read) = std::thread::scope(|scope| {
            let read = move || read_ahead(&mut **reader, source, offsets, deadline, &queue, cx);
            let reading = scope.spawn(read);
            let sent = self.send_all(cursor, batches, writer, cx);
            (sent, reading.join().expect("no panic"))
        });
        sent?;
        match read? {
            ReadEnd::Paused => {}
            ReadEnd::Overtaken => self.is_stale = true,
            // The source has lost its last messages, or it was purged.
            ReadEnd::Exhausted(next) => {
                if !cx.follows {
                    let (id, lost) = (self.source.id, words::offsets(&(next..self.until)));
                    words::complain(format_args!(
                        "partition {id} of the source has no message at {lost}"
                    ));
                }
                self.until = next;
                self.is_stale = true;
            }
        }
        Ok(())
    }

    fn send_all(
        &mut self,
        mut cursor: Cursor,
        batches: Receiver<Batch>,
        writer: &mut Client<'_>,
        cx: &Context<'_>,
    ) -> Result<()> {
        for batch in batches {
            if batch.bytes.len() > cx.request_capacity {
                return Err(Failure::of_target(format!(
                    "the message at offset {} of partition {} has {}, which is more than a \
                     request may have; raise message_bus.max_message_size",
                    batch.first,
                    self.source.id,
                    words::bytes(batch.bytes.len() as u64)
                )));
            }
            self.positions.record_gap(cursor.next..batch.first);
            cursor.next = batch.first;
            if !self.has_checkpoint_for(cursor) {
                if !self.store(cursor, writer, cx)? {
                    break;
                }
                self.confirms_checkpoint = true;
            }
            let (end, left) = (cursor.end, self.until.saturating_sub(batch.first));
            let outcome = cx.copied.send(writer, self.target, end, &batch, left);
            let Some(base_offset) = self.settle(outcome, writer)? else {
                break;
            };
            let count = u64::from(batch.count);
            cursor = Cursor {
                next: batch.first + count,
                end: base_offset + count,
            };
            self.cursor = Some(cursor);
            cx.record_sent(&batch);
            self.positions
                .update_hold(writer, self.target, cursor, cx)?;
            if self.confirms_checkpoint || !self.has_checkpoint_for(cursor) {
                if !self.store(cursor, writer, cx)? {
                    break;
                }
                self.confirms_checkpoint = false;
            }
        }
        Ok(())
    }
}

/// Passes the messages at `offsets` to `queue`. The last batch may go beyond them.
fn read_ahead(
    reader: &mut dyn Reader,
    partition: Partition,
    mut offsets: Range<u64>,
    deadline: Instant,
    queue: &SyncSender<Batch>,
    cx: &Context<'_>,
) -> Result<ReadEnd> {
    loop {
        let page = reader.read(partition, offsets.start, Amount::Bytes(cx.page_bytes()))?;
        let first = page.first().map(|record| record.offset);
        // A gap after an existing message is not the work of retention.
        if first != Some(offsets.start) && reader.bounds(partition)?.oldest > offsets.start {
            return Ok(ReadEnd::Overtaken);
        }
        if first.is_none() {
            return Ok(ReadEnd::Exhausted(offsets.start));
        }
        let flow = page.repack(cx.batch_bytes(), |batch| match queue.send(batch) {
            Ok(()) if !cx.is_halted() => ControlFlow::Continue(()),
            _ => ControlFlow::Break(()),
        });
        offsets.start = page.next;
        if flow.is_break() || offsets.is_empty() || Instant::now() >= deadline {
            return Ok(ReadEnd::Paused);
        }
    }
}
