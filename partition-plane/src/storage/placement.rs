//! Writes a large batch of a `persisted` topic once, where a cluster would write it to the prepare
//! log and again to a segment.
//!
//! The replica *places* such a batch when its prepare arrives: it syncs all but the batch's header
//! at the position in the active segment that the batch will have if it commits. The prepare log
//! then gets a *reference* to those bytes, with the header. The later flush writes only that
//! header, and any other batches into the gaps that were left for them.
//!
//! ```text
//!   segment:  | committed batches | gap | .. body of op 8 | .. body of op 9 |
//!                                 ^ size in memory        the tail ends here ^
//!   log:      ... | op 7, small and whole | reference to op 8 | reference to op 9 |
//! ```
//!
//! # Invariants
//!
//! - The *tail*, which follows the segment's size in memory, has no valid batch that is not
//!   committed. So no reader can take a placed batch for a message, even if the log is lost.
//! - A reference is appended only once its body is durable.
//! - No byte changes while a restart might follow a reference to it. If a flush needs the tail for
//!   other batches, as after a view change, the log first releases the segment, and the tail is
//!   cut. Retention, installs and splits wait for a release too ([`crate::log::references`]).
//! - A sealed segment has no tail.

use std::collections::VecDeque;
use std::ops::Range;

use biplane_journal::retry::Backoff;
use biplane_journal::{BodyLocation, Chunk, DiskCompletion, DiskErrorKind};
use biplane_vsr::mutated;
use biplane_wire::{Checksum, Message, Op, PrepareHeader};

use super::Storage;
use crate::format::batch::{BATCH_HEADER, BatchHeader};
use crate::format::marker::Marker;
use crate::format::paths;
use crate::format::removal::RemovalReason;
use crate::format::segments::{self, FlushPlan};
use crate::log::partition::Partition;
use crate::log::resident::Resident;
use crate::node::context::{Context, while_busy};
use crate::recovery::prepare_log::RecoveredLog;

/// Adjacent bytes to write, and their position.
type Run = (u64, Vec<Chunk>);

/// A batch in the tail.
#[derive(Debug)]
struct Placed {
    op: Op,
    identity: Checksum,
    /// Its bytes in the segment, including those that are left for its header.
    bytes: Range<u64>,
    write: Write,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Write {
    /// It has this token.
    InFlight(u64),
    Durable,
    /// The log has the whole prepare instead, and the flush writes the whole batch.
    Failed,
}

/// The tail of one partition's active segment.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    /// The start offset of that segment.
    segment: u64,
    /// Ascending by position.
    placed: VecDeque<Placed>,
    /// Whether the tail has to be cut before anything more is written to the segment.
    is_stale: bool,
    /// The token of that truncation, while it is in flight.
    cut: Option<u64>,
    backoff: Backoff,
}

impl Tail {
    /// Takes over the references that a start has found, and the tail that they point to.
    pub(crate) fn recovered(log: &RecoveredLog, part: &mut Partition) -> Self {
        let mut placed = Vec::new();
        let (start, size) = (part.segments.active().start, part.segments.active().size);
        for (segment, reference) in log.references() {
            part.references.add(reference.op, segment);
            placed.extend(
                (segment == start && reference.bytes.end > size).then(|| Placed {
                    op: reference.op,
                    identity: reference.identity,
                    bytes: reference.bytes.clone(),
                    write: Write::Durable,
                }),
            );
        }
        placed.sort_by_key(|it| it.bytes.start);
        Self {
            segment: start,
            placed: placed.into(),
            ..Self::default()
        }
    }

    pub(super) fn wake(&self) -> u64 {
        while_busy(self.is_stale)
    }

    fn is_empty(&self) -> bool {
        self.placed.is_empty()
    }

    /// Whether no write and no truncation is in flight.
    pub(super) fn is_idle(&self) -> bool {
        let is_in_flight = |it: &Placed| matches!(it.write, Write::InFlight(_));
        self.cut.is_none() && !self.placed.iter().any(is_in_flight)
    }

    /// Returns the position at which `prepare` can be placed, if it follows the unwritten batches
    /// in the active segment.
    fn position_for(&self, prepare: &Message, part: &Partition) -> Option<u64> {
        let active = part.segments.active();
        if self.is_stale || part.is_after_roll_marker() {
            return None;
        }
        let (mut position, mut next) = (active.size, active.next);
        let applied = part.unwritten_ops().map(|entry| {
            let is_plain = !entry.begins_segment && entry.skipped_offsets().is_none();
            is_plain.then_some(&entry.message)
        });
        let op = prepare.header::<PrepareHeader>().op();
        let ops = part.replica.commit_min().0 + 1..op.0;
        let unapplied = ops.map(|op| part.replica.log().get(Op(op)));
        for earlier in applied.chain(unapplied) {
            let earlier = earlier?;
            match (
                BatchHeader::of_prepare(earlier),
                Marker::of(earlier.header(), earlier.body()),
            ) {
                (Some(batch), _) if batch.base_offset == next => {
                    position += batch.length;
                    next = batch.meta().next_offset();
                }
                (None, None | Some(Marker::NoOp | Marker::Drop { .. })) => {}
                _ => return None,
            }
        }
        let tail_end = self.placed.back().map_or(0, |last| last.bytes.end);
        let is_next = BatchHeader::of_prepare(prepare)?.base_offset == next;
        (is_next && (tail_end..part.spec.options.segment_size).contains(&position))
            .then_some(position)
    }

    /// Returns where the log finds a body that is placed at `position`.
    fn location(position: u64, part: &Partition) -> BodyLocation {
        BodyLocation {
            file: segments::log_name(part.segments.active().start),
            position,
            prefix_len: BATCH_HEADER as u32,
        }
    }

    /// Starts to write the batch of `prepare` at `position`.
    fn place(&mut self, prepare: Message, position: u64, part: &mut Partition, cx: &mut Context) {
        let header = *prepare.header::<PrepareHeader>();
        let len = prepare.body().len();
        let skipped = if mutated!(PlacedWithHeader) {
            0
        } else {
            BATCH_HEADER
        };
        self.segment = part.segments.active().start;
        let write = paths::write(
            part.paths.log(self.segment),
            position + skipped as u64,
            vec![Chunk::BodyRange(prepare, skipped..len)],
            !mutated!(PlacedWithoutSync),
        );
        part.references.add(header.op(), self.segment);
        // A direct write rewrites the block that it shares with the previous batch, so this one
        // must not run beside a flush.
        let token = cx.submit(part.queues.files(), write);
        self.placed.push_back(Placed {
            op: header.op(),
            identity: header.frame.checksum(),
            bytes: position..position + len as u64,
            write: Write::InFlight(token),
        });
    }

    /// Handles a completion of the queue for the partition's files. If it ends a placement, returns
    /// the op, and whether its body is durable.
    fn on_placed(&mut self, done: &DiskCompletion) -> Option<(Op, bool)> {
        let in_flight = Write::InFlight(done.token);
        let placed = self.placed.iter_mut().find(|it| it.write == in_flight)?;
        let is_durable = done.result.is_ok();
        placed.write = if is_durable {
            Write::Durable
        } else {
            Write::Failed
        };
        Some((placed.op, is_durable))
    }

    /// Returns how many of `batches` precede the first that is still being placed.
    pub(super) fn count_ready(&self, batches: &[&Resident]) -> usize {
        let is_in_flight = |it: &&Placed| matches!(it.write, Write::InFlight(_));
        let first = self.placed.iter().find(is_in_flight);
        first.map_or(batches.len(), |first| {
            batches.partition_point(|it| it.op < first.op)
        })
    }

    /// Returns whether a flush of `batches` by `plan` keeps the invariants. If not, the tail is cut
    /// first.
    pub(super) fn admit_flush(&mut self, plan: &FlushPlan, batches: &[&Resident]) -> bool {
        if self.is_empty() {
            return true;
        }
        let first = &plan.parts[0];
        let mut rest = self.placed.iter().peekable();
        let mut position = first.position;
        for batch in &batches[first.batches.clone()] {
            let bytes = position..position + batch.message.body().len() as u64;
            position = bytes.end;
            let identity = batch.message.generic().frame.checksum();
            if rest
                .next_if(|it| it.bytes == bytes && it.identity == identity)
                .is_none()
            {
                self.is_stale |= rest.peek().is_some_and(|it| it.bytes.start < bytes.end);
            }
        }
        let seals = plan.parts.len() > 1 && rest.peek().is_some();
        self.is_stale |= first.creates || seals;
        !self.is_stale
    }

    /// Returns what a flush has to write for `batches`, which begin at `position` of the segment
    /// `start`. That is one run, and before it another for each placed batch that is not the last.
    pub(super) fn unplaced_runs(
        &self,
        (start, mut position): (u64, u64),
        batches: &[&Resident],
    ) -> (Vec<Run>, Run) {
        let mut earlier = Vec::new();
        let mut run = (position, Vec::with_capacity(batches.len()));
        let mut follows_placed = false;
        for batch in batches {
            if follows_placed {
                earlier.push(std::mem::replace(&mut run, (position, Vec::new())));
            }
            let is_its = |it: &Placed| it.bytes.start == position && it.write == Write::Durable;
            follows_placed = start == self.segment && self.placed.iter().any(is_its);
            let message = batch.message.clone();
            position += message.body().len() as u64;
            run.1.push(if follows_placed {
                Chunk::BodyRange(message, 0..BATCH_HEADER)
            } else {
                Chunk::Body(message)
            });
        }
        (earlier, run)
    }

    /// Forgets the batches that a flush has completed, or whose segment is gone.
    pub(crate) fn trim(&mut self, part: &Partition) {
        let active = part.segments.active();
        let is_left = |it: &Placed| active.start == self.segment && it.bytes.end > active.size;
        self.placed.retain(is_left);
        self.is_stale &= !self.is_empty() || self.cut.is_some();
    }

    /// Has the tail cut, if there is one.
    pub(crate) fn discard(&mut self) {
        self.is_stale |= !self.is_empty();
    }

    /// Has the tail cut if it has a batch of the ops from `from` on, which the log is dropping.
    fn on_truncated(&mut self, from: Op) {
        self.is_stale |= self.placed.iter().any(|it| it.op >= from);
    }

    /// Cuts a stale tail, once the log has released it. No flush may be in flight.
    fn cut_if_stale(&mut self, part: &mut Partition, cx: &mut Context) {
        if self.is_stale
            && (part.references.release_below(u64::MAX) || mutated!(TailCutUnreleased))
            && self.is_idle()
            && self.backoff.is_over(cx.now)
        {
            let (path, size) = (part.paths.log(self.segment), part.segments.active().size);
            let truncate = RemovalReason::Unflushed.truncate(path, size);
            self.cut = Some(cx.submit(part.queues.files(), truncate));
        }
    }

    /// Handles a completion of the queue for the partition's files, and returns whether it has cut
    /// the tail.
    fn on_cut(&mut self, done: &DiskCompletion, part: &mut Partition, cx: &Context) -> bool {
        if self.cut.take_if(|token| *token == done.token).is_none() {
            return false;
        }
        match &done.result {
            Err(error) if error.kind != DiskErrorKind::NotFound => {
                // A truncation includes a sync, whose error may be that of earlier bytes.
                if part.manifest.has_uncertain_bytes {
                    part.manifest.on_failed_sync();
                }
                self.backoff.fail(cx.now, cx.limits.disk_backoff());
                if self.backoff.failures().is_power_of_two() {
                    tracing::warn!(group = %part.id(), %error, "cutting placed batches failed");
                }
                false
            }
            _ => {
                *self = Self::default();
                true
            }
        }
    }

    /// Returns the number of consecutive failures to cut the tail.
    pub(super) fn failures(&self) -> u32 {
        self.backoff.failures()
    }
}

impl Storage {
    /// Whether the active segment has no tail, and the prepare log no references.
    pub(crate) fn has_plain_segments(&self, part: &Partition) -> bool {
        self.tail.is_empty() && part.references.is_empty()
    }

    /// Appends `prepare` to the log: as a reference if its batch can be placed, or else whole.
    pub(crate) fn place_and_append(
        &mut self,
        prepare: Message,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        let (start, manifest) = (part.segments.active().start, &part.manifest);
        // The segment's name must be durable, and the sync must consume no error of other bytes.
        let may_place = manifest.dir_synced_for == Some(start)
            && !manifest.has_uncertain_bytes
            && self.flusher.keeps_active_segment()
            && !part.references.is_releasing(start);
        let position = may_place.then(|| self.tail.position_for(&prepare, part));
        match position.flatten() {
            Some(at)
                if self
                    .log
                    .try_append_reference(&prepare, &Tail::location(at, part), part, cx) =>
            {
                self.tail.place(prepare, at, part, cx);
            }
            _ => self.log.append(prepare, part, cx),
        }
    }

    /// Drops the ops from `from` on from the log, and any of their batches from the segment.
    pub(crate) fn truncate_log(&mut self, from: Op, part: &mut Partition, cx: &mut Context) {
        self.tail.on_truncated(from);
        self.log.truncate(from, part, cx);
    }

    pub(crate) fn cut_stale_tail(&mut self, part: &mut Partition, cx: &mut Context) {
        if !self.flusher.is_busy() {
            self.tail.cut_if_stale(part, cx);
        }
    }

    /// Handles a completion of the queue for the partition's files, if it is of the tail.
    pub(crate) fn complete_placement(
        &mut self,
        done: &DiskCompletion,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        if let Some((op, is_durable)) = self.tail.on_placed(done) {
            self.log.on_body_written(op, is_durable, part, cx);
        } else if self.tail.on_cut(done, part, cx) {
            self.preallocation.renew();
        }
    }
}
