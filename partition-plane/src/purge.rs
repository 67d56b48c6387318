//! Purges a partition: removes its messages and consumer offsets (chapter 06 section 15.3). The
//! *purge generation* is the number of purges that a partition has had.
//!
//! A running consumer drops offsets that it has seen. So a partition with a stored offset keeps its
//! numbering, and any other restarts at 0. The primary decides, and its marker names the *start*:
//! the offset of the next message.
//!
//! Retention must go on waiting for the consumer groups whose offsets a purge removes. So the
//! primary then stores "nothing read yet" for each of them.
//!
//! A purge commits in the metadata group, and each replica learns of it at a different time. But
//! all replicas must purge at the same op. So the primary stops assigning offsets and puts a marker
//! into its log (see [`Marker::Purge`]), and each replica purges when it applies that marker. Until
//! then it answers as if it were empty. A replica that cannot reach the marker through the log
//! installs a later state by state transfer.
//!
//! An Apache Iggy primary writes no marker. Its first batch with base offset 0 takes that role.
//!
//! `purge.floor` records a purge before anything is removed, and again when it has finished.
//! Startup finishes a purge that was interrupted (see [`crate::recovery`]).

use biplane_journal::DiskCompletion;
use biplane_vsr as vsr;
use biplane_wire::Op;

use crate::format::consumer_offsets::{self, ConsumerKey, Meaning};
use crate::format::marker::Marker;
use crate::format::own_request::{self, SERVER_REQUEST_TOKEN};
use crate::format::paths;
use crate::format::removal::{self, RemovalReason};
use crate::format::segments::{Segment, Segments};
use crate::log::acks::WithholdReason;
use crate::log::message_status::SegmentOverlap;
use crate::log::partition::Partition;
use crate::log::stats::PartitionStats;
use crate::node::context::{Context, while_busy};
use crate::node::disk::io_sequence::{IoSequence, Progress};
use crate::storage::Storage;

/// The purge state machine of one partition.
#[derive(Debug, Default)]
pub(crate) struct Purge {
    stage: Stage,
    /// The purge generation of the files.
    applied: u64,
    /// The purge generation that metadata has committed.
    committed: u64,
    /// Whether only the file `purge.gen`, which has no checksum, says that `applied` is above
    /// `committed`. Either this node's metadata is behind, or that file is damaged and would hide
    /// the next purges.
    is_unverified: bool,
    /// While `applied` is above `committed`: the round of the read index that shows whether the
    /// metadata here is merely behind.
    confirming_round: Option<u64>,
    /// The tick since which a backup has been waiting for the marker.
    since: u64,
    /// The purge whose marker is next to be applied. An earlier purge may still be running.
    reached_marker: Option<PurgeTarget>,
    /// The "nothing read yet" keys that are still to be stored. Backups have them too, in case the
    /// primary fails first.
    unheld_groups: Vec<ConsumerKey>,
}

/// The op, the generation and the start of one purge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PurgeTarget {
    /// The state after this op is empty.
    op: Op,
    generation: u64,
    pub(crate) start: u64,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// The superblock is being written with the start as its offset frontier.
    ResettingFrontier(PurgeTarget),
    /// The purge waits until the prepare log on disk has dropped a replaced record at the purge's
    /// op, which a restart would take for the applied one, and its references from that op on.
    AwaitingLog(PurgeTarget),
    /// The old files are being removed, and the empty segment created.
    ReplacingFiles(PurgeTarget, IoSequence),
    /// No purge runs: the files are given the generation of the metadata, which is lower.
    LoweringGeneration(IoSequence),
}

/// What the group has to do for its purge.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PurgeEvent {
    /// Cancel any state transfer and call [`Purge::begin`], unless files are being written.
    Due(PurgeTarget),
    /// The partition is now empty in memory. Tell the other state machines, then call
    /// [`Purge::retry`].
    Emptied,
    /// No marker has come for a heartbeat timeout, so the group must fetch the primary's state.
    NeedsTransfer,
    /// The files name a purge that the cluster's metadata lacks, so they would ignore the next one:
    /// call [`Purge::lower_generation`], unless files are being written.
    Uncommitted,
}

impl Purge {
    /// Creates the state machine for files of the purge generation `applied`.
    pub(crate) fn new(applied: u64, is_unverified: bool, part: &mut Partition, now: u64) -> Self {
        let mut purge = Self {
            applied,
            is_unverified,
            ..Self::default()
        };
        purge.on_committed(part.spec.purge_generation, part, now);
        purge
    }

    /// Returns the next tick at which this state machine must run.
    pub(crate) fn wake(&self) -> u64 {
        while_busy(self.is_due() || self.applied > self.committed || !self.unheld_groups.is_empty())
    }

    /// Returns the purge generation of the files.
    pub(crate) fn applied(&self) -> u64 {
        self.applied
    }

    /// Whether a committed purge is not applied yet.
    pub(crate) fn has_unapplied(&self) -> bool {
        self.committed > self.applied
    }

    /// Whether the log has yet to commit the marker of the last purge.
    pub(crate) fn awaits_marker(&self) -> bool {
        let running = match self.stage {
            Stage::Idle | Stage::LoweringGeneration(_) => None,
            Stage::ResettingFrontier(target)
            | Stage::AwaitingLog(target)
            | Stage::ReplacingFiles(target, _) => Some(target),
        };
        let mut committed = self.reached_marker.into_iter().chain(running);
        self.has_unapplied() && committed.all(|target| target.generation < self.committed)
    }

    /// Whether a purge is committed and not applied, has reached its marker, or is running.
    pub(crate) fn is_due(&self) -> bool {
        self.has_unapplied() || self.has_reached_marker()
    }

    /// Whether the log has reached the marker of a purge that has not finished.
    pub(crate) fn has_reached_marker(&self) -> bool {
        self.reached_marker.is_some() || self.is_running()
    }

    /// Whether messages that follow the marker are applied, but must wait for the new files.
    pub(crate) fn hides_messages(&self, part: &Partition) -> bool {
        let next = part.state.committed_next;
        matches!(self.stage, Stage::ReplacingFiles(target, _) if next > target.start)
    }

    /// Whether a purge is changing the files.
    pub(crate) fn is_running(&self) -> bool {
        !matches!(self.stage, Stage::Idle)
    }

    /// Whether the primary may assign offsets. It may not while a purge is pending, because the
    /// next offset is then undecided.
    pub(crate) fn allows_offsets(&self, part: &Partition) -> bool {
        !self.is_due() && !part.state.unapplied.has_purge()
    }

    /// Records that metadata has committed a purge.
    pub(crate) fn on_committed(&mut self, generation: u64, part: &mut Partition, now: u64) {
        if generation > self.committed {
            self.committed = generation;
            self.since = now;
            self.is_unverified &= self.applied > generation;
            self.update_pending_flag(part);
        }
    }

    /// Tells the partition whether its messages are still to be purged. Memory is of the new
    /// generation as soon as it is emptied, before the files are.
    fn update_pending_flag(&self, part: &mut Partition) {
        let generation = match &self.stage {
            Stage::ReplacingFiles(target, _) => target.generation,
            _ => self.applied,
        };
        part.state.has_pending_purge = self.committed > generation;
    }

    /// Records that the next op to apply is a purge marker.
    pub(crate) fn reach_marker(&mut self, op: Op, generation: u64, start: u64) {
        self.reached_marker = Some(PurgeTarget {
            op,
            generation,
            start,
        });
    }

    /// Records that the next op to apply is a batch at offset 0 with no marker before it, as an
    /// Apache Iggy primary writes it. The purge then takes effect at the op before it.
    pub(crate) fn reach_batch(&mut self, op: Op) {
        self.reach_marker(Op(op.0 - 1), self.committed, 0);
    }

    /// Forgets the reached marker, because the next op to apply may have changed. Applying the log
    /// will find it again.
    pub(crate) fn forget_marker(&mut self) {
        self.reached_marker = None;
    }

    /// Records that a state transfer has installed a state of this generation.
    pub(crate) fn on_installed(&mut self, generation: u64, part: &mut Partition) {
        self.applied = generation;
        self.is_unverified = false;
        self.confirming_round = None;
        // The mutation keeps the marker, so that the purge deletes the newer, installed state.
        self.reached_marker
            .take_if(|_| !vsr::mutated!(PurgeAfterInstall));
        self.update_pending_flag(part);
    }

    /// Advances the purge by one tick. Only a partition that has files calls it.
    pub(crate) fn tick(
        &mut self,
        part: &mut Partition,
        storage: &mut Storage,
        cx: &mut Context,
    ) -> Option<PurgeEvent> {
        match self.stage {
            Stage::AwaitingLog(target) => return self.empty(target, part, storage, cx),
            Stage::ResettingFrontier(_)
            | Stage::ReplacingFiles(..)
            | Stage::LoweringGeneration(_) => self.retry(cx),
            Stage::Idle if self.reached_marker.is_some() => {
                return self.reached_marker.map(PurgeEvent::Due);
            }
            Stage::Idle if self.applied > self.committed => return self.check_generation(cx),
            Stage::Idle if !self.has_unapplied() => self.hold_for_groups(part, cx),
            Stage::Idle if part.replica.is_primary() => self.propose_marker(part, cx),
            // The mutation makes a backup purge without waiting for the marker.
            Stage::Idle if vsr::mutated!(PurgeAtOnce) => {
                let start = start_after_purge(part, cx);
                self.reach_marker(part.replica.commit_min(), self.committed, start);
            }
            Stage::Idle if !part.replica.is_normal() => self.since = cx.now,
            Stage::Idle if cx.now - self.since >= u64::from(cx.timers.heartbeat) => {
                self.since = cx.now;
                return Some(PurgeEvent::NeedsTransfer);
            }
            Stage::Idle => {}
        }
        None
    }

    /// Finds out why the files are ahead of the metadata. Usually the marker has arrived first. But
    /// `purge.gen` may be damaged, or a forced lead has discarded the purge from metadata.
    fn check_generation(&mut self, cx: &mut Context) -> Option<PurgeEvent> {
        // A mistake would purge twice. So a generation that a checksummed file proves is lowered
        // only if the host guarantees that, after a round, the plane knows every committed purge.
        if !self.is_unverified && !cx.read_index.confirms_purges {
            return None;
        }
        let round = *self
            .confirming_round
            .get_or_insert(cx.read_index.next_round());
        cx.read_index
            .confirms(round)
            .then_some(PurgeEvent::Uncommitted)
    }

    /// Gives the files the generation of the metadata, and keeps their messages.
    pub(crate) fn lower_generation(
        &mut self,
        part: &mut Partition,
        storage: &mut Storage,
        cx: &mut Context,
    ) {
        let group = part.id();
        let found = self.applied;
        tracing::warn!(%group, found, "purge.gen names a purge that the metadata does not have");
        self.applied = self.committed;
        self.is_unverified = false;
        self.confirming_round = None;
        storage.checkpoints.set_generation(self.applied, part, cx);
        storage.syncer.schedule_now(cx);
        let op = part.manifest.purge_floor;
        let revision = part.spec.created_revision;
        let steps = part.paths.record_purge(self.applied, op, revision);
        self.stage = Stage::LoweringGeneration(IoSequence::new(part.queues, Vec::from(steps)));
        self.retry(cx);
    }

    /// Submits the disk work that is waiting.
    pub(crate) fn retry(&mut self, cx: &mut Context) {
        if let Stage::ReplacingFiles(_, sequence) | Stage::LoweringGeneration(sequence) =
            &mut self.stage
        {
            sequence.tick(cx);
        }
    }

    /// Proposes the purge marker on the primary, once that has applied its whole log. Any other op
    /// may already be the marker, or may change the start.
    fn propose_marker(&self, part: &mut Partition, cx: &mut Context) {
        if has_applied_log(part) {
            let (generation, start) = (self.committed, start_after_purge(part, cx));
            let marker = Marker::Purge { generation, start }.request_frame(part.id());
            // If the marker is rejected, a later tick proposes it again.
            let _ = part.admit(SERVER_REQUEST_TOKEN, marker, cx);
        }
    }

    /// Stores "nothing read yet" for the groups that have no position since the purge.
    fn hold_for_groups(&mut self, part: &mut Partition, cx: &mut Context) {
        self.unheld_groups
            .retain(|key| !part.state.offsets.is_stored(*key));
        if !part.replica.is_normal() || part.replica.is_primary() {
            self.since = cx.now;
        }
        // A primary that has got the purge by a state transfer does not know the groups.
        let is_overdue = cx.now - self.since >= 2 * u64::from(cx.timers.heartbeat);
        if is_overdue || !cx.peers.all_support_kept_numbering {
            self.unheld_groups.clear();
        }
        // An op in flight may be a group's own store, which must not be undone.
        if !self.unheld_groups.is_empty() && part.replica.is_primary() && has_applied_log(part) {
            for key in &self.unheld_groups {
                let request = own_request::frame(part.id(), 1, *key, Some(0));
                // If the request is rejected, a later tick proposes it again.
                let _ = part.propose(SERVER_REQUEST_TOKEN, request, cx);
            }
        }
    }

    /// Begins the purge by making its start the offset frontier in the superblock. That comes
    /// first, so that startup knows the start if a crash interrupts the later steps.
    pub(crate) fn begin(
        &mut self,
        target: PurgeTarget,
        part: &mut Partition,
        storage: &mut Storage,
        cx: &mut Context,
    ) -> Option<PurgeEvent> {
        self.stage = Stage::ResettingFrontier(target);
        // The replica acknowledges no op until the purge has finished.
        part.state.withheld_acks.withhold(WithholdReason::Purge);
        storage.superblock.write(target.start, part, cx);
        let is_durable = storage.superblock.is_idle();
        is_durable.then(|| self.on_frontier(target.start, part, storage, cx))?
    }

    /// Continues the purge once the superblock durably has `frontier`.
    pub(crate) fn on_frontier(
        &mut self,
        frontier: u64,
        part: &mut Partition,
        storage: &mut Storage,
        cx: &mut Context,
    ) -> Option<PurgeEvent> {
        match self.stage {
            Stage::ResettingFrontier(target) if frontier == target.start => {
                self.empty(target, part, storage, cx)
            }
            _ => None,
        }
    }

    /// Plans the disk work, and empties the partition in memory at once.
    fn empty(
        &mut self,
        mut target: PurgeTarget,
        part: &mut Partition,
        storage: &mut Storage,
        cx: &mut Context,
    ) -> Option<PurgeEvent> {
        // A restart follows no reference below the purge's op.
        let is_referenced = part.references.ops().any(|op| op >= target.op);
        if is_referenced {
            storage.log.inline(part, cx);
        }
        if is_referenced || !storage.log.may_restart_at(target.op) {
            self.stage = Stage::AwaitingLog(target);
            return None;
        }
        if !std::mem::take(&mut self.is_unverified) {
            target.generation = target.generation.max(self.applied);
        }
        let PurgeTarget {
            op,
            generation,
            start,
        } = target;
        // `segments.end` is emptied first. If startup finds it empty beside this `purge.floor`, it
        // knows that nothing was written after the purge.
        let mut steps = Vec::from(part.reset_manifest(|_| false));
        steps.push(
            part.paths
                .begin_purge(generation, op, part.spec.created_revision),
        );
        part.manifest.purge_floor = op;
        // The steps sync the new segment before anything is acknowledged or written to it.
        part.manifest.synced = Segment::empty(start);
        let keys = part.take_offset_files();
        let Partition {
            paths,
            state,
            segments,
            manifest,
            spec,
            ..
        } = part;
        let files = segments
            .iter()
            .flat_map(|segment| RemovalReason::Purged.remove_segment(paths, segment.start));
        steps.extend(files);
        steps.extend(keys.iter().map(|key| removal::discard(paths.offset(*key))));
        steps.extend(paths.continue_after_purge(start));
        steps.extend(paths.offset_folders().map(paths::sync_dir));
        steps.extend(paths.record_purge(generation, op, spec.created_revision));

        *segments = Segments::fresh(start, spec.options.segment_size);
        let unheld = state
            .offsets
            .committed_all()
            .into_iter()
            .filter_map(|(key, _)| match (key.owner(), key.meaning()) {
                (ConsumerKey::Group(id), Meaning::LastRead | Meaning::NothingRead) => {
                    ConsumerKey::of_group(id, Meaning::NothingRead)
                }
                _ => None,
            });
        self.unheld_groups.extend(unheld);
        state.offsets.clear();
        if let Some((key, offset)) = consumer_offsets::after_purge(start) {
            state.offsets.restore(key, offset);
            manifest.offset_files.insert(key);
        }
        // After a restart, batches may commit again that the segments already have. That overlap
        // ends here, because the segments are empty.
        state.segment_overlap = SegmentOverlap::Ended;
        state.reset(start, op);
        // The receipts of idempotent producers refer to the purged batches.
        state.receipts.forget_producers();
        // The prepares that stay in memory for the repair of peers contain purged messages, so
        // polls and flushes must not use them.
        state.clear_resident_offsets(start);
        part.stats = PartitionStats::default();
        // If the log is only in memory, a checkpoint of the new generation precedes all other
        // steps. It tells startup that this purge has begun.
        if part.state.has_memory_log() {
            let marker = part.replica.log().header(op).copied();
            steps.insert(
                0,
                storage
                    .checkpoints
                    .restart_at(op, marker.as_ref(), generation, part),
            );
        }
        self.stage = Stage::ReplacingFiles(target, IoSequence::new(part.queues, steps));
        self.reached_marker = None;
        self.update_pending_flag(part);
        Some(PurgeEvent::Emptied)
    }

    /// Handles a completion of the disk queue that changes the partition's segments and folders.
    pub(crate) fn on_file(
        &mut self,
        done: &DiskCompletion,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        if let Stage::ReplacingFiles(target, sequence) = &mut self.stage
            && sequence.complete(done, "purge step", cx) == Progress::Done
        {
            tracing::info!(group = %part.id(), floor = %target.op, "purged");
            self.applied = target.generation;
            self.since = cx.now;
            self.stage = Stage::Idle;
            self.confirming_round = None;
            part.state.withheld_acks.resume(WithholdReason::Purge);
        } else if let Stage::LoweringGeneration(sequence) = &mut self.stage
            && sequence.complete(done, "purge record", cx) == Progress::Done
        {
            self.stage = Stage::Idle;
        }
    }
}

/// Whether no op is in flight or queued.
fn has_applied_log(part: &Partition) -> bool {
    let replica = &part.replica;
    replica.has_applied_view()
        && replica.commit_min() >= replica.op_head()
        && replica.status().requests_queued == 0
}

/// Returns the offset at which the partition continues if it is purged at its applied op. The
/// record of an earlier purge that kept the numbering counts as a stored offset, and so does an
/// offset whose file awaits its repair.
fn start_after_purge(part: &Partition, cx: &Context) -> u64 {
    let has_offsets =
        !part.state.offsets.is_empty() || !part.faults.lost_consumer_offsets.is_empty();
    if has_offsets && cx.peers.all_support_kept_numbering {
        part.state.committed_next
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use biplane_journal::SuperblockFile;

    use super::*;
    use crate::log::testing::{commit_batch, complete, partition};
    use crate::recovery::{Recovered, RecoveryOutcome};
    use crate::storage::superblock::Superblock;
    use crate::storage::wal::PrepareLog;

    #[test]
    fn memory_is_emptied_at_once_and_the_generation_counts_when_the_files_are() {
        let ((mut part, mut cx), found) = (partition(1), Recovered::empty(RecoveryOutcome::Absent));
        let file = SuperblockFile::open(part.paths.dir(), part.queues.files(), &found.superblock);
        let superblock = Superblock::new(file.unwrap(), None, &found, Op::ZERO);
        let mut storage = Storage::new(
            superblock,
            PrepareLog::new(None, &part),
            Default::default(),
            &cx,
        );
        commit_batch(&mut part, &mut cx);
        part.spec.purge_generation = 1;
        let mut purge = Purge::new(0, false, &mut part, 0);
        purge.reach_marker(Op(2), 1, 0);
        let Some(PurgeEvent::Due(target)) = purge.tick(&mut part, &mut storage, &mut cx) else {
            panic!("a marker that was reached is due");
        };
        let event = purge.empty(target, &mut part, &mut storage, &mut cx);
        assert_eq!(event, Some(PurgeEvent::Emptied));
        assert_eq!((part.state.committed_next, purge.applied()), (0, 0));
        purge.retry(&mut cx);
        while let Some(done) = complete(&mut cx, None).pop() {
            assert!(!purge.allows_offsets(&part));
            purge.on_file(&done, &mut part, &mut cx);
        }
        assert_eq!((purge.applied(), purge.wake()), (1, u64::MAX));
    }
}
