//! Committed batches to segment files, and out of memory (chapter 06 sections 3.1 and 14.3).
//!
//! One flush of a group is under way at a time; what commits meanwhile goes with the next one,
//! so a busy disk makes flushes larger and not more frequent. A flush writes bodies straight
//! from the prepares in memory. The segments' cursors move when all its writes completed; after
//! a failure the same bytes are planned again at the same places.

use std::collections::BTreeSet;

use biplane_journal::retry::Backoff;
use biplane_journal::{Chunk, DiskCompletion, DiskError, DiskOp, DiskPath, DiskVerb};
use biplane_wire::Op;

use super::anchor::RollNeed;
use super::sync::Unsynced;
use crate::config::limits::Limits;
use crate::format::batch::BatchHeader;
use crate::format::paths::{self, Paths};
use crate::format::removal::Reason;
use crate::format::segments::{FlushPlan, IndexEntry};
use crate::log::partition::Partition;
use crate::log::resident::Resident;
use crate::log::state::LogState;
use crate::node::context::{Context, NEVER};
use crate::node::queues;

/// Share of its ring a group keeps while all groups together have too much in memory.
const CROWDED_SHARE: usize = 16;
/// Share of what a group may have unflushed that it may have then.
const CROWDED_UNFLUSHED: u64 = 256;

/// The flush of one group.
#[derive(Debug, Default)]
pub(crate) struct Flusher {
    stage: Stage,
    backoff: Backoff,
    /// Flush everything, whatever the thresholds say.
    is_forced: bool,
    /// Bytes of the committed batches that are not on disk, and since which tick some wait.
    bytes: u64,
    since: Option<u64>,
    /// The same tick for those that the flush under way leaves.
    rest_since: Option<u64>,
    last_log: LastLog,
    /// The start of a full segment whose empty successor waits for the anchor.
    unrolled: Option<u64>,
    /// The starts of the segments that failed flushes may have created. The partition does not
    /// list them until a flush succeeds.
    unfinished: BTreeSet<u64>,
}

/// The log file that was written last, by the start of its segment. Without peers every request may
/// be a flush, and spelling the name would be a tenth of its cost.
#[derive(Debug, Default)]
struct LastLog(Option<(u64, DiskPath)>);

impl LastLog {
    fn path(&mut self, start: u64, paths: &Paths) -> DiskPath {
        self.0.take_if(|(known, _)| *known != start);
        let (_, path) = self.0.get_or_insert_with(|| (start, paths.log(start)));
        debug_assert_eq!(*path, paths.log(start));
        path.clone()
    }
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    Writing {
        plan: FlushPlan,
        waiting: Vec<u64>,
        error: Option<DiskError>,
        /// The end file is written when these writes are done, and the flush waits for that too.
        needs_witness: bool,
    },
}

impl Flusher {
    /// A flush that is due and cannot start, or that has failed, needs every tick.
    pub(super) fn wake(&self, part: &Partition, cx: &Context) -> u64 {
        match self.since {
            None if self.may_roll(part) && !self.is_busy() => 0,
            None => NEVER,
            Some(_) if self.failures() > 0 || self.is_due(part, false, cx) => 0,
            Some(_) if self.is_busy() => NEVER,
            Some(_) => self.deadline(cx),
        }
    }

    /// The tick at which the oldest batch has waited for half of the flush delay. The write gets
    /// the other half.
    fn deadline(&self, cx: &Context) -> u64 {
        let delay = cx.limits.flush_delay_ticks.div_ceil(2);
        self.since
            .map_or(NEVER, |since| since.saturating_add(delay))
    }

    /// Whether a flush is under way.
    pub(crate) fn is_busy(&self) -> bool {
        matches!(self.stage, Stage::Writing { .. })
    }

    /// The tick since which the oldest committed batch waits for its write.
    pub(crate) fn since(&self) -> Option<u64> {
        self.since
    }

    /// Of the committed batches that wait for their write.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Failures in a row.
    pub(crate) fn failures(&self) -> u32 {
        self.backoff.failures()
    }

    pub(crate) fn force(&mut self) {
        self.is_forced = true;
    }

    /// Forgets the flush under way and what waits for one: the segments are gone.
    pub(crate) fn abandon(&mut self) {
        *self = Self {
            is_forced: self.is_forced,
            ..Self::default()
        };
    }

    /// Removes the segments that only failed flushes have written to. No flush is under way.
    pub(crate) fn remove_unfinished(&mut self, reason: Reason, part: &Partition, cx: &mut Context) {
        let starts = std::mem::take(&mut self.unfinished).into_iter();
        for start in starts.filter(|start| *start > part.segments.active().start) {
            for step in reason.remove_segment(&part.paths, start) {
                cx.submit(part.queues.files(), step);
            }
        }
    }

    pub(crate) fn note_committed(&mut self, bytes: u64, now: u64) {
        if bytes > 0 {
            self.bytes += bytes;
            self.since.get_or_insert(now);
            self.rest_since.get_or_insert(now);
        }
    }

    /// An op without a record cannot reach the checkpoint before the held batches are written.
    pub(crate) fn note_op_behind_held(&mut self, now: u64) {
        self.since.get_or_insert(now);
        self.rest_since.get_or_insert(now);
    }

    /// A held batch counts for the thresholds, and has no deadline here.
    pub(crate) fn note_held(&mut self, bytes: u64) {
        self.bytes += bytes;
    }

    /// Whether the disk is so far behind that nothing more may come into memory: for this group
    /// alone, or for all groups together, of which each may keep a little.
    pub(crate) fn is_overfull(&self, cx: &Context) -> bool {
        let crowded = cx.resident_total > cx.limits.resident_bytes_max;
        let most = cx.limits.unflushed_bytes_max;
        self.bytes > most || crowded && self.bytes > most / CROWDED_UNFLUSHED
    }

    /// Whether a flush can start and a threshold, or a reply that `is_awaited`, asks for one.
    pub(crate) fn is_due(&self, part: &Partition, is_awaited: bool, cx: &Context) -> bool {
        let has_work = !part.is_flushed() || self.may_roll(part);
        if !has_work || self.is_busy() || !self.backoff.is_over(cx.now) {
            return false;
        }
        let waiting = (part.state.committed_next).saturating_sub(part.segments.next_offset());
        let options = &part.spec.options;
        self.is_forced
            || is_awaited
            || part.state.is_lease_short()
            || cx.now >= self.deadline(cx)
            || waiting >= u64::from(options.messages_required_to_save)
            || self.bytes >= options.size_of_messages_required_to_save
            || part.segments.active().size + self.bytes >= options.segment_size
    }

    fn may_roll(&self, part: &Partition) -> bool {
        self.unrolled.is_some_and(|start| {
            let active = part.segments.active();
            active.start == start
                && active.size >= part.spec.options.segment_size
                && RollNeed::of(start, part) != RollNeed::Anchor
        })
    }

    /// Starts the flush of the batches in memory that are not on disk.
    pub(crate) fn start(&mut self, part: &mut Partition, cx: &mut Context) {
        let batches = unflushed(part, &cx.limits);
        let jump = part.next_jump();
        let mut plan = match &jump {
            Some(skipped) => part.segments.plan_jump(skipped.end),
            None if batches.is_empty() && !self.may_roll(part) => return,
            None => part.plan_flush(batches.iter().copied()),
        };
        if let [.., full, successor] = &plan.parts[..]
            && successor.batches.is_empty()
            && RollNeed::of(full.start, part) == RollNeed::Anchor
        {
            self.unrolled = Some(full.start);
            plan.parts.pop();
        }
        let headers = batches
            .iter()
            .filter_map(|batch| BatchHeader::read(batch.message.body()));
        plan.checksums.reserve_exact(batches.len());
        plan.checksums.extend(headers.map(|header| header.checksum));
        let end = batches
            .last()
            .map_or(plan.parts[0].start, |last| last.next_offset);
        self.rest_since = self.since.filter(|_| end < part.state.committed_next);
        let sync = part.spec.options.needs_prepare_log();
        let (mut waiting, queue) = (Vec::with_capacity(4), part.queues.files());
        let needs_witness = part.witnesses_flushes(cx);
        // A flush may be a single small batch, and the end file or a checkpoint records each.
        if !sync {
            plan.thin_index();
        }
        plan.index_strides(part.segments.active());
        let mut submit = |op| waiting.push(cx.submit(queue, op));
        let needs_sync = |start| jump.is_some() || RollNeed::of(start, part) != RollNeed::Nothing;
        let active = part.segments.active().start;
        if plan.parts[0].creates && (!sync || part.ledger.has_unsynced) && needs_sync(active) {
            let path = part.paths.log(active);
            submit(DiskOp::Sync { path });
        }
        // Without the empty segment before it, a start would take the gap for damage.
        if jump.is_some() {
            submit(part.paths.sync_dir());
        }
        for (at, piece) in plan.parts.iter().enumerate() {
            let is_full = at + 1 < plan.parts.len();
            let log = self.last_log.path(piece.start, &part.paths);
            let bodies = batches[piece.batches.clone()].iter();
            let data = bodies.map(|it| Chunk::Body(it.message.clone())).collect();
            let seal = (is_full && !sync && needs_sync(piece.start))
                .then(|| DiskOp::Sync { path: log.clone() });
            submit(paths::write(log, piece.position, data, sync));
            seal.into_iter().for_each(&mut submit);
            let (offset, data) = match piece.index {
                Some((at, _)) => {
                    let entries: Vec<u8> =
                        plan.entries(piece).flat_map(IndexEntry::encode).collect();
                    (at, vec![Chunk::from(entries)])
                }
                None if piece.creates => (0, Vec::new()),
                None => continue,
            };
            let index = part.paths.index(piece.start);
            submit(paths::write(index, offset, data, false));
        }
        let last = plan.parts.last().map(|piece| piece.start);
        if sync && part.ledger.named != last {
            submit(part.paths.sync_dir());
        }
        if !cx.is_replicated() && !needs_witness {
            // Should the end of the segment be cut off, this still tells which offsets were used.
            part.ledger.written = end;
            let write = part.write_end(false, cx);
            waiting.push(cx.submit(queue, write));
        }
        self.stage = Stage::Writing {
            plan,
            waiting,
            error: None,
            needs_witness,
        };
    }

    /// Takes the completion of a write that has succeeded and is not the last of its flush. Nothing
    /// follows from such a one.
    pub(crate) fn takes_early(&mut self, done: &DiskCompletion) -> bool {
        let Stage::Writing { waiting, .. } = &mut self.stage else {
            return false;
        };
        waiting.len() > 1 && done.result.is_ok() && queues::take_token(waiting, done.token)
    }

    /// A completion of the files' queue; what the segments have gained, if they have.
    pub(crate) fn complete(
        &mut self,
        done: &DiskCompletion,
        part: &mut Partition,
        cx: &mut Context,
    ) -> Option<Unsynced> {
        let Stage::Writing {
            plan,
            waiting,
            error,
            needs_witness,
        } = &mut self.stage
        else {
            return None;
        };
        if queues::take_token(waiting, done.token)
            && let Err(failure) = &done.result
        {
            // Earlier bytes were to be synced with it, and the retry writes only its own.
            let is_synced = part.spec.options.needs_prepare_log();
            if failure.verb == DiskVerb::Sync || is_synced && part.ledger.has_unsynced {
                part.ledger.note_failed_sync();
            }
            error.get_or_insert_with(|| failure.clone());
        }
        if waiting.is_empty() && error.is_none() && std::mem::take(needs_witness) {
            witness(plan, waiting, part, cx);
        }
        if !waiting.is_empty() {
            return None;
        }
        let Stage::Writing { plan, error, .. } = std::mem::take(&mut self.stage) else {
            return None;
        };
        if let Some(error) = error {
            self.backoff.fail(cx.now, cx.limits.disk_pause());
            let created = plan.parts.iter().filter(|piece| piece.creates);
            self.unfinished.extend(created.map(|piece| piece.start));
            // A full disk fails every retry.
            let (group, failures) = (part.id(), self.failures());
            if failures.is_power_of_two() {
                tracing::warn!(%group, %error, failures, "flush failed, will retry");
            }
            return None;
        }
        let written = Unsynced {
            since: self.since,
            bytes: plan.bytes(),
        };
        part.segments.apply(plan);
        if part.spec.options.needs_prepare_log() {
            part.ledger.named = Some(part.segments.active().start);
        }
        if self.failures() > 0 {
            let active = part.segments.active().start;
            self.unfinished.retain(|start| *start > active);
        }
        self.backoff.succeed();
        let rest = part.unwritten_ops();
        self.bytes = rest.map(|entry| entry.message.body().len() as u64).sum();
        self.since = (self.bytes > 0).then(|| self.rest_since.unwrap_or(cx.now));
        self.is_forced &= !part.is_flushed();
        Some(written)
    }
}

/// The offset that the next flush brings the segments to, if it moves their end.
pub(super) fn next_end(part: &Partition, limits: &Limits) -> Option<u64> {
    match part.next_jump() {
        Some(skipped) => (part.segments.active().size == 0).then_some(skipped.end),
        None => Some(unflushed(part, limits).last()?.next_offset),
    }
}

/// The batches in memory that the segments lack, up to what one flush takes.
fn unflushed<'a>(part: &'a Partition, limits: &Limits) -> Vec<&'a Resident> {
    let (mut bytes, mut batches) = (0, Vec::new());
    for entry in part.unwritten() {
        if batches.len() >= limits.flush_batches_max || bytes >= limits.flush_bytes_max {
            break;
        }
        bytes += entry.message.body().len();
        batches.push(entry);
    }
    let continues = |first: &&Resident| first.base_offset == part.segments.next_offset();
    assert!(
        batches.first().is_none_or(continues),
        "a flush continues the segments without a hole"
    );
    batches
}

/// Records the end of a flush whose writes are synced.
fn witness(plan: &FlushPlan, waiting: &mut Vec<u64>, part: &mut Partition, cx: &mut Context) {
    let (end, sum) = part.segments.end_after(plan);
    part.ledger.written = end.next;
    if !part.ledger.has_unsynced {
        part.ledger.synced = end;
        part.ledger.synced_sum = sum;
    }
    let write = part.write_end(true, cx);
    waiting.push(cx.submit(part.queues.files(), write));
}

/// Frees prepares that are on disk, beyond what repair and readers of the tail may want. More are
/// kept while a peer is behind.
pub(crate) fn evict(part: &mut Partition, is_peer_behind: bool, cx: &mut Context) {
    let is_too_much = |state: &LogState, cx: &Context| {
        let (limits, bytes) = (&cx.limits, state.resident_bytes);
        let stretch = if is_peer_behind {
            limits.ring_stretch
        } else {
            1
        };
        let crowded = cx.resident_total > limits.resident_bytes_max;
        state.resident.len() > limits.ring_entries * stretch
            || bytes > limits.ring_bytes * stretch
            || crowded && bytes > limits.ring_bytes / CROWDED_SHARE
    };
    let mut through = Op::ZERO;
    // The last request stays, with its roll marker.
    let has_marker = part
        .state
        .resident
        .back()
        .is_some_and(|last| last.begins_segment);
    while part.state.resident.len() > 1 + usize::from(has_marker)
        && is_too_much(&part.state, cx)
        && let Some(op) = part.evict_oldest(cx)
    {
        through = op;
    }
    if through > Op::ZERO {
        part.replica.log_mut().evict_through(through);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::{commit_batch, complete, partition};

    #[test]
    fn a_failed_flush_moves_nothing_and_is_repeated_after_a_pause() {
        let ((mut part, mut cx), mut flusher) = (partition(1), Flusher::default());
        flusher.note_committed(commit_batch(&mut part, &mut cx), 0);
        for error in [Some(biplane_journal::DiskErrorKind::NoSpace), None] {
            assert!(flusher.wake(&part, &cx) <= 2 && flusher.is_due(&part, true, &cx));
            flusher.start(&mut part, &mut cx);
            for done in complete(&mut cx, error) {
                flusher.complete(&done, &mut part, &mut cx);
            }
            assert_eq!(part.is_flushed(), error.is_none());
            assert!(!flusher.is_due(&part, true, &cx));
            cx.now += 2;
        }
        assert_eq!(flusher.wake(&part, &cx), u64::MAX);
    }
}
