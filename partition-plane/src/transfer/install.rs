//! Installs a transferred state: replaces the replica's segments, consumer offsets and applied op
//! with those of a peer (spec chapter 04 section 3.11).
//!
//! The state transfer crate defines the order of the steps (`InstallStep`). This file turns each
//! step into disk work, a superblock write or a change in memory, and finishes it before the next.
//! A step that fails is retried, because there is no way back once the old segments are being
//! removed.
//!
//! A *tail* is the pulled rest of a segment whose first bytes the replica already has.

use std::collections::{BTreeSet, VecDeque};

use biplane_journal::{DiskCompletion, DiskOp};
use biplane_state_transfer::{
    self as transfer, Checkpoint, ConsumerOffsets, FrontierWrite, InstallStep, PartitionInstall,
};
use biplane_wire::{Checksum, Message, Op, PrepareHeader};

use super::last_batch::LastBatch;
use super::local_segments::{self, SegmentSource};
use super::tail_copy::TailCopy;
use crate::config::options::LossCause;
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::gap_runs::GapRuns;
use crate::format::paths::{self, INSTALL_BEGUN_FILE};
use crate::format::purge_record::FLOOR_NAME;
use crate::format::removal::{self, RemovalReason};
use crate::format::segments::{Segment, Segments};
use crate::format::staged::PROGRESS_LOG_NAME;
use crate::format::sums::Sums;
use crate::log::dedup::{self, Dedup};
use crate::log::message_status::SegmentOverlap;
use crate::log::partition::Partition;
use crate::log::stats::PartitionStats;
use crate::node::context::Context;
use crate::node::disk::io_sequence::{IoSequence, Progress};
use crate::recovery::scan::{self, BatchId};
use crate::storage::Storage;
use crate::storage::superblock::Superblock;

/// An install in progress.
#[derive(Debug)]
pub(crate) struct Install {
    stage: Stage,
    /// The checked offer, with the op and the next offset of the new state.
    plan: PartitionInstall,
    steps: VecDeque<InstallStep>,
    offsets: ConsumerOffsets,
    segments: Vec<Segment>,
    sums: Sums,
    gap_runs: GapRuns,
    /// The starts of the local segments that stay in place.
    kept: BTreeSet<u64>,
    /// The staged tails that are yet to be appended to those local segments, in order.
    tails: VecDeque<TailCopy>,
    /// Whether a pulled segment contradicts the replica's own batches.
    contradicts_own: bool,
    /// The base offsets and checksums of the last batches of the new state, as far back as they are
    /// known without a gap.
    batch_ids: Vec<BatchId>,
    /// The purge generation of the files before the install.
    old_generation: u64,
}

#[derive(Debug)]
enum Stage {
    /// The next step may begin.
    Ready,
    /// Disk operations run in order, and each is retried until it succeeds.
    Files(IoSequence),
    /// The superblock is being written with this offset frontier.
    Superblock(u64),
    /// The prepare log is replacing its record at the installed op.
    Log,
}

/// What the group has to handle before the install continues.
pub(crate) enum InstallEvent {
    /// The old messages are gone, so reads of them are obsolete.
    OldMessagesDropped,
    /// The new state, of this purge generation, is now visible.
    Published(u64),
    /// The consensus core has moved to the installed op, and has outputs.
    Advanced,
    /// The last step is done.
    Done(Installed),
}

/// The op at which an install ends, with its prepare and identity as far as the peer knew them.
pub(crate) struct Installed {
    pub(crate) op: Op,
    pub(crate) prepare: Option<Message>,
    pub(crate) checksum: Option<Checksum>,
}

impl Install {
    pub(super) fn new<'a>(
        plan: PartitionInstall,
        offsets: ConsumerOffsets,
        listed: impl Iterator<Item = SegmentSource<'a>>,
        old_generation: u64,
        part: &Partition,
    ) -> Self {
        let mut segments = Vec::new();
        let mut kept = BTreeSet::new();
        let mut batch_ids = Vec::new();
        let mut tails = VecDeque::new();
        let mut contradicts_own = false;
        let mut sums = Sums::default();
        let mut gap_runs = GapRuns::default();
        for source in listed {
            let pulled = match source {
                SegmentSource::Pulled(pulled) => pulled,
                SegmentSource::Own(own) => {
                    gap_runs.copy_from(own, &part.segments.gap_runs);
                    sums.set(own, part.segments.sums.of(own));
                    kept.insert(own.start);
                    batch_ids.clear();
                    segments.push(own.summary());
                    continue;
                }
            };
            let staged = &pulled.staged;
            let mut segment = staged.segment.clone();
            gap_runs.set(&segment, &staged.gap_runs);
            sums.set(&segment, Some(staged.sum));
            if let Some(own) = part
                .segments
                .get(segment.start)
                .filter(|_| staged.local_bytes() > 0)
            {
                tails.extend(TailCopy::both(own, staged, &part.paths));
                segment.index_size += own.index_size;
                kept.insert(own.start);
            }
            if pulled
                .batch_ids
                .first()
                .is_none_or(|(offset, _)| *offset > segment.start)
            {
                batch_ids.clear();
            }
            scan::extend_batch_ids(&mut batch_ids, &pulled.batch_ids);
            contradicts_own |= pulled.contradicts(part);
            segments.push(segment);
        }
        let mut steps = VecDeque::from(plan.steps());
        if part.state.has_memory_log() {
            // Recovery from a checkpoint must also detect an unfinished install, so these steps
            // write and remove the `INSTALL_BEGUN_FILE` here too.
            steps.push_front(InstallStep::BackUpPrepareLog);
            steps.push_back(InstallStep::RemoveBackup);
        }
        Self {
            stage: Stage::Ready,
            steps,
            old_generation,
            plan,
            offsets,
            segments,
            gap_runs,
            kept,
            tails,
            sums,
            contradicts_own,
            batch_ids,
        }
    }

    /// Handles a completion of the disk queue for the partition's files. Returns whether the
    /// install can now continue.
    pub(crate) fn on_file(&mut self, done: &DiskCompletion, cx: &mut Context) -> bool {
        let Stage::Files(sequence) = &mut self.stage else {
            return false;
        };
        let is_done = sequence.complete(done, "install", cx) == Progress::Done;
        if let Some(tail) = self.tails.front_mut().filter(|_| is_done) {
            tail.on_success(done);
        }
        self.resume_if(is_done)
    }

    /// Records that the superblock durably has `frontier`. Returns whether the install can now
    /// continue.
    pub(crate) fn on_frontier(&mut self, frontier: u64) -> bool {
        self.resume_if(matches!(self.stage, Stage::Superblock(it) if it == frontier))
    }

    fn resume_if(&mut self, is_done: bool) -> bool {
        if is_done {
            self.stage = Stage::Ready;
        }
        is_done
    }

    /// Makes disk work the current step; [`Self::advance`] submits it.
    fn write(&mut self, ops: impl IntoIterator<Item = DiskOp>, part: &Partition) {
        self.stage = Stage::Files(IoSequence::new(part.queues, ops.into_iter().collect()));
    }

    /// Runs steps, or retries one that failed, until it has to wait or has an event.
    pub(crate) fn advance(
        &mut self,
        part: &mut Partition,
        storage: &mut Storage,
        cx: &mut Context,
    ) -> Option<InstallEvent> {
        loop {
            match &mut self.stage {
                Stage::Ready => {}
                Stage::Superblock(_) => return None,
                Stage::Files(sequence) => {
                    sequence.tick(cx);
                    return None;
                }
                Stage::Log => {
                    let Storage {
                        log, superblock, ..
                    } = storage;
                    let restart = |prepare| log.restart_at(prepare, superblock, part, cx);
                    if !self.resume_if(self.end().prepare.is_none_or(restart)) {
                        return None;
                    }
                }
            }
            let Some(step) = self.steps.pop_front() else {
                return Some(InstallEvent::Done(self.end()));
            };
            if let Some(event) = self.run_step(step, part, storage, cx) {
                return Some(event);
            }
        }
    }

    fn end(&self) -> Installed {
        let (prepare, checksum) = match &self.offsets.checkpoint {
            Checkpoint::Known { prepare, checksum } => (prepare.clone(), Some(*checksum)),
            Checkpoint::Unknown => (None, None),
        };
        Installed {
            op: self.plan.commit_op(),
            prepare,
            checksum,
        }
    }

    /// Returns the purge generation of the new state. An Apache Iggy peer may lack a purge that the
    /// local prepare log has irrevocably passed.
    fn generation(&self, part: &Partition) -> u64 {
        let passed = if part.state.has_memory_log() {
            0
        } else {
            self.old_generation
        };
        self.offsets.purge_generation.max(passed)
    }

    fn run_step(
        &mut self,
        step: InstallStep,
        part: &mut Partition,
        storage: &mut Storage,
        cx: &mut Context,
    ) -> Option<InstallEvent> {
        let paths = &part.paths;
        let superblock = &mut storage.superblock;
        let rename = |base, file: usize| {
            removal::rename_temporary(
                paths.staged(base)[file].clone(),
                paths.segment(base)[file].clone(),
            )
        };
        match step {
            // Consumer offsets are written from memory in their own step, which is retried until it
            // succeeds. Staging them would not make that safer. The spool itself removes ("sweeps")
            // the staging files of other offers, and the purge generation is written with
            // `ClearMemory`.
            InstallStep::StageOffsets
            | InstallStep::SweepStaging
            | InstallStep::WritePurgeGeneration(_) => {}
            InstallStep::ClearMemory if self.generation(part) == self.old_generation => {}
            InstallStep::ClearMemory => {
                // The group can lose a purge, if it loses the op of the purge marker. Startup would
                // then finish that purge here, unless `purge.floor` is removed.
                let generation = self.generation(part);
                let mut steps = Vec::new();
                if generation < self.old_generation {
                    steps.push(removal::discard(paths.file(FLOOR_NAME)));
                    part.manifest.purge_floor = Op::ZERO;
                }
                let op = part.manifest.purge_floor;
                let revision = part.spec.created_revision;
                steps.extend(paths.record_purge(generation, op, revision));
                self.write(steps, part);
            }
            // Despite the step's name, the prepare log is not copied, because it stays valid for a
            // replica that is behind. An empty "marker file" tells a restart that the install did
            // not finish, as the copy would.
            InstallStep::BackUpPrepareLog => {
                let path = paths.file(INSTALL_BEGUN_FILE);
                let data = Vec::new();
                self.write([DiskOp::Replace { path, data }], part);
            }
            InstallStep::RemoveBackup => {
                let remove_marker_file = [
                    removal::discard(paths.file(INSTALL_BEGUN_FILE)),
                    paths.sync_dir(),
                ];
                // The replica has its whole state again.
                part.replica.set_partial(false);
                part.state.stored_messages.set_matches_log();
                let end = self.end();
                let generation = self.generation(part);
                let header = end.prepare.as_ref().map(Message::header);
                let checkpoint = part.state.has_memory_log().then(|| {
                    storage
                        .checkpoints
                        .restart_at(end.op, header, generation, part)
                });
                self.write(checkpoint.into_iter().chain(remove_marker_file), part);
            }
            InstallStep::WriteFrontier(
                FrontierWrite::AtLeast(next) | FrontierWrite::Reset(next),
            ) => {
                self.write_frontier(next, superblock, part, cx);
            }
            InstallStep::WriteSuperblock => {
                self.write_frontier(superblock.frontier(), superblock, part, cx)
            }
            InstallStep::RemoveSegments => {
                // No file may be left under the name of a staged segment. A host would have to
                // expand a compressed file to replace a plain one in one step.
                storage.flusher.remove_unfinished(part, cx);
                let before = part.manifest.clone();
                let reset = part.reset_manifest(|start| self.kept.contains(&start));
                // After a failed sync, the kept segments still have to be written again.
                part.manifest.needs_rewrite = before.needs_rewrite;
                let prefix = self.kept_prefix(part);
                let removal = self.removal(prefix, part, cx);
                // If the new state begins with kept segments, the segment manifest goes on listing
                // them, so that they need not be synced or read again.
                let relisted = prefix.and_then(|prefix| {
                    local_segments::rewrite_manifest(prefix, before, &self.gap_runs, part, cx)
                });
                self.write(relisted.unwrap_or(reset).into_iter().chain(removal), part);
                // This replica's own offers and its flush in flight refer to the old segments.
                cx.transfer_provider.forget(part.id());
                storage.flusher.abandon();
                // Drop the resident prepares from memory.
                part.evict_all(cx);
                return Some(InstallEvent::OldMessagesDropped);
            }
            // Each index is renamed with its segment's file of batches (the "log"), and all renames
            // share the sync of the next step.
            InstallStep::RenameIndexes => {}
            InstallStep::RenameLog { base_offset } if self.kept.contains(&base_offset) => {
                // A kept segment gets its staged tail appended. The step repeats for each disk op.
                let tail = self
                    .tails
                    .front_mut()
                    .filter(|tail| tail.base == base_offset)?;
                let next = match tail.next(cx) {
                    Some(next) => next,
                    None => removal::discard(self.tails.pop_front()?.from),
                };
                self.steps.push_front(step);
                self.write([next], part);
            }
            InstallStep::RenameLog { base_offset } => {
                self.write([rename(base_offset, 0), rename(base_offset, 1)], part)
            }
            InstallStep::OpenSegments { next_offset } => self.open_segments(next_offset, part),
            InstallStep::ReplaceOffsets => self.replace_offsets(part),
            InstallStep::PublishCounters { next_offset } => {
                // A restarted peer may have messages in its segments whose ops it has not committed
                // again yet. Those ops will commit here too, and must not be stored twice.
                part.state.segment_overlap = match part.segments.bytes() {
                    0 => SegmentOverlap::Ended,
                    _ => SegmentOverlap::Possible(std::mem::take(&mut self.batch_ids)),
                };
                part.state.reset(next_offset, self.plan.commit_op());
                part.state.receipts.forget(cx.now);
                part.stats = PartitionStats::of(&part.segments);
                return Some(InstallEvent::Published(self.generation(part)));
            }
            InstallStep::InstallDedup => self.install_dedup(&mut part.state.dedup),
            InstallStep::ResetPrepareLog => self.stage = Stage::Log,
            InstallStep::SetPoints {
                commit_op,
                commit_max,
                prepare_checksum,
            } => {
                // The replica is no longer detached, and moves its commit points to the new state.
                part.replica.attach();
                // If the op's prepare came with the state, it enters the log at the end, so that
                // the replica can name it in a view change. Until then the replica is one op below.
                let (op, checksum) = match (self.end().prepare, commit_op.previous()) {
                    (Some(prepare), Some(below)) if below >= part.replica.commit_min() => {
                        (below, Some(prepare.header::<PrepareHeader>().parent()))
                    }
                    _ => (commit_op, prepare_checksum),
                };
                let state = &mut part.state;
                let out = &mut cx.scratch.vsr;
                // Tell the replica that its state includes every op up to `op`, the "floor".
                part.replica
                    .install_floor(op, checksum, commit_max, state, out);
                return Some(InstallEvent::Advanced);
            }
        }
        None
    }

    fn write_frontier(
        &mut self,
        frontier: u64,
        superblock: &mut Superblock,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        self.stage = Stage::Superblock(frontier);
        superblock.write(frontier, part, cx);
        if let Some(record) = superblock.durable().record.filter(|_| superblock.is_idle()) {
            self.on_frontier(record.offset_frontier);
        }
    }

    /// Returns the starts of the first and the last of the kept local segments with which the new
    /// state begins.
    fn kept_prefix(&self, part: &Partition) -> Option<(u64, u64)> {
        let first = self.segments.first()?.start;
        let own = part.stored_segments().skip_while(|own| own.start < first);
        let pairs = self.segments.iter().zip(own);
        let same =
            pairs.take_while(|(new, own)| new.start == own.start && self.kept.contains(&own.start));
        Some((first, same.last()?.1.start))
    }

    /// Returns the ops that remove the segments that are not kept. They are quarantined instead if
    /// they may contain messages that the group has lost.
    fn removal(
        &self,
        prefix: Option<(u64, u64)>,
        part: &Partition,
        cx: &mut Context,
    ) -> Vec<DiskOp> {
        // The empty segments that begin gaps within that kept range stay too.
        let begins_gap = |start: u64| {
            prefix.is_some_and(|(first, last)| (first..last).contains(&start))
                && self
                    .segment_before(start)
                    .is_some_and(|before| before.next == start)
        };
        let is_removed =
            |segment: &&Segment| !self.kept.contains(&segment.start) && !begins_gap(segment.start);
        let paths = &part.paths;
        let mut steps = Vec::new();
        if (part.state.stored_messages.is_diverged() || self.shows_divergence(part))
            && part.stored_segments().any(|it| is_removed(&it))
        {
            part.report_loss(LossCause::Diverged, cx);
            let path = paths.quarantine_dir(cx.wall_micros.max(cx.now));
            steps.push(DiskOp::CreateDirs { path: path.clone() });
            steps.extend(
                part.stored_segments()
                    .filter(is_removed)
                    .filter_map(|segment| {
                        let from = paths.log(segment.start);
                        let to = path.join(from.name()).ok()?;
                        Some(RemovalReason::Diverged.move_away(from, to))
                    }),
            );
            steps.push(DiskOp::SyncDir { path });
        }
        let gone = part.segments.iter().filter(is_removed);
        steps.extend(
            gone.flat_map(|segment| RemovalReason::Installed.remove_segment(paths, segment.start)),
        );
        steps.push(paths.sync_dir());
        steps
    }

    /// Whether the new state lacks messages that the replica has committed. A replica that was far
    /// behind learns only here that it has diverged.
    pub(super) fn shows_divergence(&self, part: &Partition) -> bool {
        if self.offsets.purge_generation != self.old_generation
            || part.state.stored_messages.is_incomplete()
        {
            return false;
        }
        let is_short = if part.state.has_memory_log() {
            part.stored_segments()
                .filter_map(|own| part.segments.gap_runs.messages_end(own))
                .any(|end| self.lacks_message_before(end))
        } else {
            // After a restart the segments may be ahead of the applied op, and so of an offer.
            LastBatch::of(part)
                .zip(self.end().prepare)
                .is_some_and(|(own, prepare)| {
                    own.timestamp <= prepare.header::<PrepareHeader>().timestamp()
                        && self.lacks_message_before(own.end)
                })
        };
        is_short || self.contradicts_own
    }

    /// Whether the new state has skipped the offset before `end`, or has not reached it.
    fn lacks_message_before(&self, end: u64) -> bool {
        end > self
            .segment_before(end)
            .map_or(self.plan.next_offset(), |new| new.next)
    }

    /// Returns the last new segment that starts below an offset.
    fn segment_before(&self, offset: u64) -> Option<&Segment> {
        self.segments[..self.segments.partition_point(|new| new.start < offset)].last()
    }

    /// Makes the new segments current. It creates an empty segment at the start of each gap, and at
    /// `next_offset` if the last segment does not end there.
    fn open_segments(&mut self, next_offset: u64, part: &mut Partition) {
        let mut list: Vec<Segment> = Vec::new();
        let stored = std::mem::take(&mut self.segments);
        let is_continued = stored.last().is_some_and(|last| last.next == next_offset);
        let active = (!is_continued).then(|| Segment::empty(next_offset));
        for segment in stored.into_iter().chain(active) {
            let gap_start = list
                .last()
                .map(|last| last.next)
                .filter(|next| *next < segment.start);
            list.extend(gap_start.map(Segment::empty));
            list.push(segment);
        }
        let empty = list.iter().filter(|segment| segment.size == 0);
        let finish_renames = [
            removal::discard(part.paths.file(PROGRESS_LOG_NAME)),
            part.paths.sync_dir(),
        ];
        let created = empty.flat_map(|segment| part.paths.create_segment(segment.start));
        self.write(finish_renames.into_iter().chain(created), part);
        list.iter_mut()
            .rev()
            .skip(1)
            .for_each(|it| it.sealed = true);
        part.segments = Segments::recovered(list, part.spec.options.segment_size);
        part.segments.sums = std::mem::take(&mut self.sums);
        part.segments.gap_runs = std::mem::take(&mut self.gap_runs);
    }

    fn replace_offsets(&mut self, part: &mut Partition) {
        let (consumers, groups) = (self.offsets.consumers.iter(), self.offsets.groups.iter());
        let consumers = consumers.map(|row| (ConsumerKey::Consumer(row.id), row.offset));
        let groups = groups.map(|row| (ConsumerKey::Group(row.id), row.offset));
        let end = self.plan.next_offset();
        let clamp = |(key, offset): (ConsumerKey, u64)| Some((key, key.clamp_to_end(offset, end)?));
        let rows: Vec<_> = consumers.chain(groups).filter_map(clamp).collect();
        let mut gone = part.take_offset_files();
        let paths = &part.paths;
        let state = &mut part.state;
        gone.retain(|key| rows.iter().all(|row| row.0 != *key));
        let removals = gone.iter().map(|key| removal::discard(paths.offset(*key)));
        let mut steps: Vec<_> = removals.collect();
        state.offsets.clear();
        for (key, offset) in rows {
            steps.push(paths.write_offset(key, offset, state.has_prepare_log()));
            state.offsets.restore(key, offset);
            part.manifest.offset_files.insert(key);
        }
        steps.extend(paths.offset_folders().map(paths::sync_dir));
        self.write(steps, part);
    }

    fn install_dedup(&self, dedup: &mut Dedup) {
        let rows = transfer::newest_dedup(&self.offsets.dedup, dedup.capacity());
        dedup.install(rows.into_iter().map(|row| {
            let entry = dedup::Entry {
                user_id: row.user_id,
                watermark: row.watermark,
                // Bit `k` says that request `watermark - k` is committed.
                window: row.committed_window,
                latest_commit: row.latest_commit.0,
            };
            (row.client.0, entry)
        }));
    }
}

#[cfg(test)]
mod tests;
