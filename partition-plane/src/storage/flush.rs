//! Flushes committed batches to the segment files, and evicts written ones from memory, so that a
//! partition's memory stays bounded (chapter 06 sections 3.1 and 14.3).
//!
//! A group has one flush in flight at a time. Whatever commits meanwhile goes into the next one, so
//! a busy disk makes flushes larger, not more frequent. A flush writes the bodies directly from the
//! prepares in memory. The end of the segments advances only when all its writes have completed.
//! After a failure, the same bytes are written again at the same positions. If the disk lacked
//! space, they are written in smaller flushes, so that those which fit can complete.

mod end_file;
mod requests;

use std::collections::BTreeSet;

use biplane_journal::retry::Backoff;
use biplane_journal::{
    Chunk, DiskCompletion, DiskError, DiskErrorKind, DiskOp, DiskPath, DiskVerb,
};
use biplane_wire::Op;

use self::end_file::{EndStep, write_end_file};
use self::requests::Requests;
use super::early_sync::SyncBeforeRoll;
use super::placement::Tail;
use super::sync::Unsynced;
use crate::config::limits::Limits;
use crate::format::batch::BatchHeader;
use crate::format::paths::{self, Paths};
use crate::format::removal::RemovalReason;
use crate::format::segments::{FlushPlan, IndexEntry};
use crate::log::partition::Partition;
use crate::log::resident::Resident;
use crate::log::state::LogState;
use crate::node::context::{Context, NEVER};
use crate::shared_commits::SHARED_BYTES_MAX;

/// Divides a group's cache of written prepares while all groups together exceed the memory limit.
const MEMORY_PRESSURE_CACHE_DIVISOR: usize = 16;
/// Divides a group's limit on unflushed bytes while all groups together exceed the memory limit.
const MEMORY_PRESSURE_UNFLUSHED_DIVISOR: u64 = 256;

/// Decides when one group flushes, and tracks the flush in flight.
#[derive(Debug, Default)]
pub(crate) struct Flusher {
    stage: Stage,
    backoff: Backoff,
    /// Whether to flush everything, regardless of the thresholds.
    is_forced: bool,
    /// Bytes of the committed batches that are not written yet.
    bytes: u64,
    /// The tick since which the oldest of those batches has waited.
    since: Option<u64>,
    /// The value of `since` for the batches that the flush in flight does not include.
    rest_since: Option<u64>,
    last_path: LastSegmentPath,
    /// The start offset of a full segment whose roll (the start of its successor) waits for its
    /// *early sync*, a sync of its first batches.
    postponed_roll: Option<u64>,
    /// The start offsets of the segments that failed flushes may have created. The partition does
    /// not list them until a flush succeeds.
    unfinished: BTreeSet<u64>,
    /// A tighter limit on the batches of a flush, after a lack of space. It starts at 1 and doubles
    /// with each success. Retention can remove only what a flush has completed, so a flush that
    /// never fits would keep the space that it has taken.
    batches_max: Option<usize>,
}

/// Caches the path of the segment that was written last, with its start offset. On a single node
/// every request may be a flush, and formatting the path would be a tenth of its cost.
#[derive(Debug, Default)]
struct LastSegmentPath(Option<(u64, DiskPath)>);

impl LastSegmentPath {
    fn path(&mut self, start: u64, paths: &Paths) -> DiskPath {
        self.0.take_if(|(known, _)| *known != start);
        let (_, path) = self.0.get_or_insert_with(|| (start, paths.log(start)));
        debug_assert_eq!(*path, paths.log(start));
        path.clone()
    }
}

#[derive(Debug, Default)]
#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost each flush an allocation"
)]
enum Stage {
    #[default]
    Idle,
    Writing {
        /// Which batches and index entries go where, with one *part* for each segment.
        plan: FlushPlan,
        requests: Requests,
        error: Option<DiskError>,
        /// What must follow these writes before the flush counts.
        end_step: EndStep,
    },
}

impl Flusher {
    /// Returns the next tick that the flusher needs. A flush that is due but cannot start, or that
    /// has failed, needs every tick.
    pub(super) fn wake(&self, part: &Partition, cx: &Context) -> u64 {
        match self.since {
            None if self.may_roll(part) && !self.is_busy() => 0,
            None => NEVER,
            Some(_) if self.failures() > 0 || self.is_due(part, false, cx) => 0,
            Some(_) if self.is_busy() => NEVER,
            Some(_) => self.deadline(cx),
        }
    }

    /// Returns the tick at which the oldest batch has waited for half of the flush delay. The other
    /// half is left for the write.
    fn deadline(&self, cx: &Context) -> u64 {
        let delay = cx.limits.flush_delay_ticks.div_ceil(2);
        self.since
            .map_or(NEVER, |since| since.saturating_add(delay))
    }

    /// Whether a flush is in flight.
    pub(crate) fn is_busy(&self) -> bool {
        matches!(self.stage, Stage::Writing { .. })
    }

    /// Whether no flush is beginning a new segment, and none has failed, which may have begun one.
    pub(super) fn keeps_active_segment(&self) -> bool {
        match &self.stage {
            Stage::Writing { plan, .. } if plan.parts.iter().any(|it| it.creates) => false,
            _ => self.failures() == 0 && self.unfinished.is_empty(),
        }
    }

    /// Returns the tick since which the oldest committed batch has waited for its write.
    pub(crate) fn since(&self) -> Option<u64> {
        self.since
    }

    /// Returns the bytes of the committed batches that wait for their write.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of consecutive failed flushes.
    pub(crate) fn failures(&self) -> u32 {
        self.backoff.failures()
    }

    pub(crate) fn force(&mut self) {
        self.is_forced = true;
    }

    /// Forgets the flush in flight and the waiting batches, because the segments are gone.
    pub(crate) fn abandon(&mut self) {
        *self = Self {
            is_forced: self.is_forced,
            ..Self::default()
        };
    }

    /// Removes the segments that only failed flushes have written to. No flush may be in flight.
    pub(crate) fn remove_unfinished(&mut self, part: &Partition, cx: &mut Context) {
        self.remove_unfinished_above(part.segments.active().start, part, cx);
    }

    /// Works like [`Self::remove_unfinished`], for the segments that begin above `offset`.
    pub(crate) fn remove_unfinished_above(
        &mut self,
        offset: u64,
        part: &Partition,
        cx: &mut Context,
    ) {
        let starts = std::mem::take(&mut self.unfinished).into_iter();
        for start in starts.filter(|start| *start > offset) {
            for step in RemovalReason::Unfinished.remove_segment(&part.paths, start) {
                cx.submit(part.queues.files(), step);
            }
        }
    }

    /// Works like [`Self::remove_unfinished`], for a partition whose messages stay. A flush that
    /// syncs `segments.end` may have recorded its segments there before it failed, so those remain.
    pub(crate) fn free_unfinished(&mut self, part: &Partition, cx: &mut Context) {
        if !part.syncs_end_file_on_flush(cx) {
            self.remove_unfinished(part, cx);
        }
    }

    pub(crate) fn on_committed(&mut self, bytes: u64, now: u64) {
        if bytes > 0 {
            self.bytes += bytes;
            self.since.get_or_insert(now);
            self.rest_since.get_or_insert(now);
        }
    }

    /// Starts the flush deadline for an op that follows deferred batches. The tail log lacks that
    /// op, and the checkpoint cannot include it before those batches are written.
    pub(crate) fn on_op_after_deferred(&mut self, now: u64) {
        self.since.get_or_insert(now);
        self.rest_since.get_or_insert(now);
    }

    /// Counts a deferred batch towards the size thresholds, without starting the flush deadline.
    pub(crate) fn on_deferred(&mut self, bytes: u64) {
        self.bytes += bytes;
    }

    /// Whether the disk is so far behind that the group must accept nothing more into memory. While
    /// all groups together exceed the memory limit, each may keep only a small amount.
    pub(crate) fn is_overfull(&self, cx: &Context) -> bool {
        let is_memory_short = cx.resident_total > cx.limits.resident_bytes_max;
        let most = cx.limits.unflushed_bytes_max;
        self.bytes > most
            || is_memory_short && self.bytes > most / MEMORY_PRESSURE_UNFLUSHED_DIVISOR
    }

    /// Whether a flush can start and is needed: a threshold is reached, or a reply waits for it
    /// (`is_awaited`).
    pub(crate) fn is_due(&self, part: &Partition, is_awaited: bool, cx: &Context) -> bool {
        let has_work = !part.is_flushed() || self.may_roll(part);
        if !has_work || self.is_busy() || !self.backoff.is_over(cx.now) {
            return false;
        }
        let waiting = part
            .state
            .committed_next
            .saturating_sub(part.segments.next_offset());
        let options = &part.spec.options;
        self.is_forced
            || is_awaited
            // Half of the offset lease is used, so acknowledgements stop unless a sync follows.
            || part.state.is_lease_half_used()
            || cx.now >= self.deadline(cx)
            // The topic's thresholds for the count and the size of unwritten messages.
            || waiting >= u64::from(options.messages_required_to_save)
            || self.bytes >= options.size_of_messages_required_to_save
            || part.segments.active().size + self.bytes >= options.segment_size
    }

    /// Whether a postponed roll can happen now, because the full segment has had its early sync.
    fn may_roll(&self, part: &Partition) -> bool {
        self.postponed_roll.is_some_and(|start| {
            let active = part.segments.active();
            active.start == start
                && active.size >= part.spec.options.segment_size
                && SyncBeforeRoll::of(start, part) != SyncBeforeRoll::EarlySync
        })
    }

    /// Returns the end offset of the segments after the next flush, if that flush changes it.
    pub(super) fn next_end(&self, part: &Partition, limits: &Limits) -> Option<u64> {
        match part.next_jump() {
            Some(skipped) => (part.segments.active().size == 0).then_some(skipped.end),
            None => Some(self.next_batches(part, limits).last()?.next_offset),
        }
    }

    /// Returns the batches in memory that the segments lack, up to the limits of one flush.
    fn next_batches<'a>(&self, part: &'a Partition, limits: &Limits) -> Vec<&'a Resident> {
        let most = self
            .batches_max
            .unwrap_or(usize::MAX)
            .min(limits.flush_batches_max);
        let mut bytes = 0;
        let mut batches = Vec::with_capacity(4);
        for entry in part.unwritten_batches() {
            if batches.len() >= most || bytes >= limits.flush_bytes_max {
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

    /// Starts to write the committed batches that the segments lack.
    pub(crate) fn start(&mut self, tail: &mut Tail, part: &mut Partition, cx: &mut Context) {
        let may_share = self.may_share(part, cx);
        let mut batches = self.next_batches(part, &cx.limits);
        batches.truncate(tail.count_ready(&batches));
        let jump = part.next_jump();
        let mut plan = match &jump {
            Some(skipped) => part.segments.plan_jump(skipped.end),
            None if batches.is_empty() && !self.may_roll(part) => return,
            None => part.plan_flush(batches.iter().copied()),
        };
        if !tail.admit_flush(&plan, &batches) {
            return;
        }
        // Postpone an empty successor until the early sync is done, so that this flush needs no
        // sync.
        if let [.., full, successor] = &plan.parts[..]
            && successor.batches.is_empty()
            && SyncBeforeRoll::of(full.start, part) == SyncBeforeRoll::EarlySync
        {
            self.postponed_roll = Some(full.start);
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
        // A topic with a prepare log syncs every flush.
        let sync = part.spec.options.needs_prepare_log();
        let mut requests = Requests::new();
        let needs_end_sync = part.syncs_end_file_on_flush(cx);
        let mut end_step = if needs_end_sync {
            EndStep::Sync
        } else {
            EndStep::Nothing
        };
        let is_shared = may_share
            && jump.is_none()
            && matches!(&plan.parts[..], [only] if !only.creates)
            && plan.bytes() <= SHARED_BYTES_MAX;
        // A flush may be a single small batch, so `thin_index` drops the index entries of most
        // small flushes. `segments.end` or a checkpoint records each flush anyway. After a lack of
        // space all entries stay, so that they overwrite every entry of the failed flush.
        if !sync && self.batches_max.is_none() {
            plan.thin_index();
        }
        // A large write gets an index entry at each fixed distance (stride) in the file.
        plan.add_index_entry_per_stride(part.segments.active());
        let needs_sync =
            |start| jump.is_some() || SyncBeforeRoll::of(start, part) != SyncBeforeRoll::Nothing;
        let active = part.segments.active().start;
        // The old segment is synced before its successor is created.
        if plan.parts[0].creates
            && (!sync || part.manifest.has_uncertain_bytes)
            && needs_sync(active)
        {
            let path = part.paths.log(active);
            requests.push(DiskOp::Sync { path }, part, cx);
        }
        // The empty segment that marks a gap must be durable first, or a restart would mistake the
        // gap for damage.
        if jump.is_some() {
            requests.push(part.paths.sync_dir(), part, cx);
        }
        for (at, piece) in plan.parts.iter().enumerate() {
            if piece.creates {
                requests.begin_step();
            }
            let mut submit = |op| requests.push(op, part, cx);
            let is_full = at + 1 < plan.parts.len();
            let log = self.last_path.path(piece.start, &part.paths);
            let at = (piece.start, piece.position);
            let (earlier, (position, data)) =
                tail.unplaced_runs(at, &batches[piece.batches.clone()]);
            if is_shared {
                let write = paths::write(log.clone(), position, data.clone(), true);
                end_step = EndStep::Share(Box::new(write));
            }
            // Several runs share one sync.
            let is_split = !earlier.is_empty();
            let final_sync = (is_split || is_full && !sync && needs_sync(piece.start))
                .then(|| DiskOp::Sync { path: log.clone() });
            for (position, data) in earlier {
                submit(paths::write(log.clone(), position, data, false));
            }
            submit(paths::write(
                log,
                position,
                data,
                sync && !is_shared && !is_split,
            ));
            final_sync.into_iter().for_each(&mut submit);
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
        // A synced message is durable only if the name of its segment is too.
        if sync && part.manifest.dir_synced_for != last {
            requests.push(part.paths.sync_dir(), part, cx);
        }
        if !needs_end_sync {
            write_end_file(end, &mut requests, part, cx);
        }
        self.stage = Stage::Writing {
            plan,
            requests,
            error: None,
            end_step,
        };
    }

    /// Whether the next flush may be a shared commit, if it only appends a little to the active
    /// segment. Such a commit makes nothing else durable, so the segment's name and its earlier
    /// bytes must be.
    fn may_share(&self, part: &mut Partition, cx: &Context) -> bool {
        cx.shares_commits
            && self.bytes <= SHARED_BYTES_MAX
            && part.syncs_end_file_on_flush(cx)
            && part.try_share_commit(cx)
            && !part.manifest.has_uncertain_bytes
            && part.manifest.dir_synced_for == Some(part.segments.active().start)
    }

    /// Consumes the completion of a successful write that is not the last of its flush, and returns
    /// whether it did. The caller has nothing to do for such a completion.
    pub(crate) fn try_complete_early(&mut self, done: &DiskCompletion) -> bool {
        let Stage::Writing { requests, .. } = &mut self.stage else {
            return false;
        };
        requests.in_flight() > 1 && done.result.is_ok() && requests.complete(done.token)
    }

    /// Handles a completion of the disk queue for the partition's files. If a flush has now
    /// succeeded, returns how many bytes it wrote and since when they have waited.
    pub(crate) fn complete(
        &mut self,
        done: &DiskCompletion,
        part: &mut Partition,
        cx: &mut Context,
    ) -> Option<Unsynced> {
        let Stage::Writing {
            plan,
            requests,
            error,
            end_step,
        } = &mut self.stage
        else {
            return None;
        };
        if requests.complete(done.token)
            && let Err(failure) = &done.result
        {
            // The failed sync also covered earlier bytes, and the retry writes only those of this
            // flush.
            let is_synced = part.spec.options.needs_prepare_log();
            if failure.verb == DiskVerb::Sync || is_synced && part.manifest.has_uncertain_bytes {
                part.manifest.on_failed_sync();
            }
            error.get_or_insert_with(|| failure.clone());
        }
        if requests.in_flight() == 0 && error.is_none() {
            let continues = requests.submit_next_step(part, cx);
            let has_end_step = !matches!(end_step, EndStep::Nothing);
            if continues && !has_end_step {
                let (end, _) = part.segments.summary_and_sum_after(plan);
                write_end_file(end.next, requests, part, cx);
            } else if !continues && has_end_step {
                end_step.advance(plan, requests, part, cx);
            }
        }
        if requests.in_flight() > 0 {
            return None;
        }
        // Each step that has not run would have begun with the creation of one part's segment.
        let begun = plan.parts.len() - requests.later_steps();
        let Stage::Writing { plan, error, .. } = std::mem::take(&mut self.stage) else {
            return None;
        };
        if let Some(error) = error {
            let created = plan.parts[..begun].iter().filter(|piece| piece.creates);
            self.unfinished.extend(created.map(|piece| piece.start));
            self.on_failure(&error, part, cx);
            return None;
        }
        let written = Unsynced {
            since: self.since,
            bytes: plan.bytes(),
        };
        part.segments.apply(plan);
        if part.spec.options.needs_prepare_log() {
            part.manifest.dir_synced_for = Some(part.segments.active().start);
        }
        if !self.unfinished.is_empty() {
            let active = part.segments.active().start;
            self.unfinished.retain(|start| *start > active);
        }
        self.backoff.succeed();
        let rest = part.unwritten_ops();
        self.bytes = rest.map(|entry| entry.message.body().len() as u64).sum();
        self.since = (self.bytes > 0).then(|| self.rest_since.unwrap_or(cx.now));
        self.is_forced &= !part.is_flushed();
        let doubled = self.batches_max.map(|most| most.saturating_mul(2));
        self.batches_max =
            doubled.filter(|most| self.bytes > 0 && *most <= cx.limits.flush_batches_max);
        Some(written)
    }

    /// Prepares the retry of a failed flush.
    fn on_failure(&mut self, error: &DiskError, part: &mut Partition, cx: &mut Context) {
        self.backoff.fail(cx.now, cx.limits.disk_backoff());
        // If not even one batch fits, later segments must give back the space that it needs.
        if error.kind == DiskErrorKind::NoSpace && self.batches_max.replace(1) == Some(1) {
            self.free_unfinished(part, cx);
        }
        // A single node may have recorded the messages in `segments.end` already. A restart would
        // report them as lost, although no client has seen them.
        if !cx.has_peers() && !part.syncs_end_file_on_flush(cx) {
            part.manifest.written_end = part.segments.next_offset();
            let write = part.write_end_file(false, cx);
            cx.submit(part.queues.files(), write);
        }
        // A full disk fails every retry, so log less and less often.
        let group = part.id();
        let failures = self.failures();
        if failures.is_power_of_two() {
            tracing::warn!(%group, %error, failures, "flush failed, will retry");
        }
    }
}

/// Evicts written prepares from memory, except for a cache of the newest ones for repair and for
/// readers of the end of the log. The limits call that cache the "ring", which is unrelated to the
/// route of a prepare. It grows by the factor `ring_stretch` while a peer is behind.
pub(crate) fn evict(part: &mut Partition, is_peer_behind: bool, cx: &mut Context) {
    let is_too_much = |state: &LogState, cx: &Context| {
        let limits = &cx.limits;
        let bytes = state.resident_bytes;
        let factor = if is_peer_behind {
            limits.ring_stretch
        } else {
            1
        };
        let is_memory_short = cx.resident_total > limits.resident_bytes_max;
        state.resident.len() > limits.ring_entries * factor
            || bytes > limits.ring_bytes * factor
            || is_memory_short && bytes > limits.ring_bytes / MEMORY_PRESSURE_CACHE_DIVISOR
    };
    let mut through = Op::ZERO;
    // The last request always stays, together with its roll marker.
    let has_spare = |state: &LogState| {
        let has_marker = state.resident.back().is_some_and(|it| it.begins_segment);
        state.resident.len() > 1 + usize::from(has_marker)
    };
    while is_too_much(&part.state, cx)
        && has_spare(&part.state)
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
        flusher.on_committed(commit_batch(&mut part, &mut cx), 0);
        for error in [Some(DiskErrorKind::NoSpace), None] {
            assert!(flusher.wake(&part, &cx) <= 2 && flusher.is_due(&part, true, &cx));
            flusher.start(&mut Tail::default(), &mut part, &mut cx);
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
