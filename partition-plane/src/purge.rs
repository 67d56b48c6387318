//! Purge of a partition: its messages and consumer offsets go, its offsets start at 0 again
//! (chapter 06 section 15.3).
//!
//! A purge is committed in the metadata group, and every replica learns of it in its own time. But
//! it happens at one op: the primary stops assigning offsets and puts a marker into its log (see
//! [`Marker::Purge`]), and every replica purges when it applies that marker. Until then it answers
//! as if it were empty. A replica that the log does not bring there installs a state from after it.
//!
//! An Apache Iggy primary writes no marker. Its first batch with base offset 0 stands for one.
//!
//! `purge.floor` records a purge before anything is removed, and again when it has finished. A
//! start finishes one that was interrupted (see [`crate::recovery`]).

use biplane_journal::DiskCompletion;
use biplane_vsr as vsr;
use biplane_wire::Op;

use crate::format::marker::Marker;
use crate::format::own_request::OWN_TOKEN;
use crate::format::paths;
use crate::format::removal::{self, Reason};
use crate::format::segments::Segments;
use crate::log::acks::Obstacle;
use crate::log::history::Replay;
use crate::log::partition::Partition;
use crate::log::stats::PartitionStats;
use crate::node::context::{Context, while_busy};
use crate::node::script::{Progress, Script};
use crate::storage::Storage;

/// The purge of one group.
#[derive(Debug, Default)]
pub(crate) struct Purge {
    stage: Stage,
    /// The generation that the files have seen, and the one that metadata has committed.
    applied: u64,
    wanted: u64,
    /// Only `purge.gen` says that `applied` is above `wanted`. Either the metadata here is behind,
    /// or that file is damaged and would hide the next purges.
    is_in_doubt: bool,
    /// While `applied` is above `wanted`: the round of the read index that shows whether the
    /// metadata here is merely behind.
    confirming_round: Option<u64>,
    /// Tick since which a backup waits for the marker.
    since: u64,
    /// Applying the log came to this purge, perhaps while an earlier one is running.
    reached: Option<Target>,
}

/// What a purge is to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Target {
    /// The state after this op is empty.
    op: Op,
    generation: u64,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    /// The frontier 0 is being written.
    Frontier(Target),
    /// The prepare log is replacing what it had at the op that will be recorded.
    Log(Target),
    /// Files are removed and created.
    Files(Target, Script),
    /// No purge runs: the files are given the generation of the metadata, which is lower.
    Lowering(Script),
}

/// What the group has to do for its purge.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PurgeEvent {
    /// Cancel the state transfer and call [`Purge::begin`], unless files are being written.
    Due(Target),
    /// The partition is empty in memory: tell the other machines, then call [`Purge::retry`].
    Emptied,
    /// No marker has come for a heartbeat timeout: fetch the primary's state.
    NeedsTransfer,
    /// The files name a purge that the cluster's metadata lacks, so they would ignore the next one:
    /// call [`Purge::lower_generation`], unless files are being written.
    Uncommitted,
}

impl Purge {
    /// Of files that have seen the generation `applied`.
    pub(crate) fn new(applied: u64, is_in_doubt: bool, part: &mut Partition, now: u64) -> Self {
        let mut purge = Self {
            applied,
            is_in_doubt,
            ..Self::default()
        };
        purge.want(part.spec.purge_generation, part, now);
        purge
    }

    pub(crate) fn wake(&self) -> u64 {
        while_busy(self.is_due() || self.applied > self.wanted)
    }

    /// The generation the files have seen.
    pub(crate) fn applied(&self) -> u64 {
        self.applied
    }

    /// Whether a committed purge is not applied yet.
    pub(crate) fn is_wanted(&self) -> bool {
        self.wanted > self.applied
    }

    /// Whether the log has yet to commit the marker of the last purge.
    pub(crate) fn awaits_marker(&self) -> bool {
        let running = match self.stage {
            Stage::Idle | Stage::Lowering(_) => None,
            Stage::Frontier(target) | Stage::Log(target) | Stage::Files(target, _) => Some(target),
        };
        let mut committed = self.reached.into_iter().chain(running);
        self.is_wanted() && committed.all(|target| target.generation < self.wanted)
    }

    /// Whether a purge is wanted, reached or running.
    pub(crate) fn is_due(&self) -> bool {
        self.is_wanted() || self.is_reached()
    }

    /// Whether the log has come to a purge that is not over.
    pub(crate) fn is_reached(&self) -> bool {
        self.reached.is_some() || self.is_running()
    }

    /// Whether messages from behind the marker are applied, and wait for the new files.
    pub(crate) fn hides_messages(&self, part: &Partition) -> bool {
        matches!(self.stage, Stage::Files(..)) && part.state.committed_next > 0
    }

    /// Whether files are being moved by a purge.
    pub(crate) fn is_running(&self) -> bool {
        !matches!(self.stage, Stage::Idle)
    }

    /// Whether offsets may be assigned: not while it is open where the present ones end.
    pub(crate) fn allows_offsets(&self, part: &Partition) -> bool {
        !self.is_due() && !part.state.unapplied.has_purge()
    }

    /// Metadata committed a purge.
    pub(crate) fn want(&mut self, generation: u64, part: &mut Partition, now: u64) {
        if generation > self.wanted {
            (self.wanted, self.since) = (generation, now);
            self.is_in_doubt &= self.applied > generation;
            self.publish(part);
        }
    }

    /// The messages in memory are of the new generation as soon as the old ones are gone.
    fn publish(&self, part: &mut Partition) {
        let generation = match &self.stage {
            Stage::Files(target, _) => target.generation,
            _ => self.applied,
        };
        part.state.owes_purge = self.wanted > generation;
    }

    /// The next committed operation is a marker.
    pub(crate) fn reach_marker(&mut self, op: Op, generation: u64) {
        self.reached = Some(Target { op, generation });
    }

    /// The next committed operation is a batch at offset 0, without a marker before it.
    pub(crate) fn reach_batch(&mut self, op: Op) {
        self.reach_marker(Op(op.0 - 1), self.wanted);
    }

    /// The next committed operation may have changed. Applying finds a purge again.
    pub(crate) fn forget_reached(&mut self) {
        self.reached = None;
    }

    /// A transfer brought the state of this generation.
    pub(crate) fn on_installed(&mut self, generation: u64, part: &mut Partition) {
        self.applied = generation;
        (self.is_in_doubt, self.confirming_round) = (false, None);
        self.reached.take_if(|_| !vsr::mutated!(PurgeAfterInstall));
        self.publish(part);
    }

    /// A tick of a group that has files.
    pub(crate) fn tick(
        &mut self,
        part: &mut Partition,
        storage: &mut Storage,
        cx: &mut Context,
    ) -> Option<PurgeEvent> {
        match self.stage {
            Stage::Log(target) => return self.empty(target, part, storage),
            Stage::Frontier(_) | Stage::Files(..) | Stage::Lowering(_) => self.retry(cx),
            Stage::Idle if self.reached.is_some() => return self.reached.map(PurgeEvent::Due),
            Stage::Idle if self.applied > self.wanted => return self.check_generation(cx),
            Stage::Idle if !self.is_wanted() => {}
            Stage::Idle if part.replica.is_primary() => self.propose_marker(part, cx),
            Stage::Idle if vsr::mutated!(PurgeAtOnce) => {
                self.reach_marker(part.replica.commit_min(), self.wanted);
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
    /// `purge.gen` may be damaged, or `recover force-lead` has discarded the purge from metadata.
    fn check_generation(&mut self, cx: &mut Context) -> Option<PurgeEvent> {
        // A mistake would purge twice, so a proven purge yields only if the host allows that.
        if !self.is_in_doubt && !cx.read_index.confirms_purges {
            return None;
        }
        let round = *(self.confirming_round).get_or_insert(cx.read_index.next_round());
        (cx.read_index.confirms(round)).then_some(PurgeEvent::Uncommitted)
    }

    /// Gives the files the generation of the metadata, and keeps their messages.
    pub(crate) fn lower_generation(
        &mut self,
        part: &mut Partition,
        storage: &mut Storage,
        cx: &mut Context,
    ) {
        let (group, found) = (part.id(), self.applied);
        tracing::warn!(%group, found, "purge.gen names a purge that the metadata does not have");
        (self.applied, self.is_in_doubt, self.confirming_round) = (self.wanted, false, None);
        storage.checkpoints.set_generation(self.applied, part, cx);
        storage.syncer.hasten(cx);
        let (op, revision) = (part.ledger.purged_at, part.spec.created_revision);
        let steps = part.paths.record_purge(self.applied, op, revision);
        self.stage = Stage::Lowering(Script::new(part.queues, Vec::from(steps)));
        self.retry(cx);
    }

    /// Submits the disk work that waits.
    pub(crate) fn retry(&mut self, cx: &mut Context) {
        if let Stage::Files(_, script) | Stage::Lowering(script) = &mut self.stage {
            script.tick(cx);
        }
    }

    /// A primary says in the log where the purge is, unless what it inherited or queued may say so.
    fn propose_marker(&self, part: &mut Partition, cx: &mut Context) {
        let is_open = !part.replica.has_applied_view() || part.replica.status().requests_queued > 0;
        if !is_open && !part.state.unapplied.has_purge() {
            let generation = self.wanted;
            let marker = Marker::Purge { generation }.frame(part.id());
            // Refused, it is proposed again on a later tick.
            let _ = part.admit(OWN_TOKEN, marker, cx);
        }
    }

    /// The frontier first: should anything after it be cut short, offsets start at 0 all the same.
    pub(crate) fn begin(
        &mut self,
        target: Target,
        part: &mut Partition,
        storage: &mut Storage,
        cx: &mut Context,
    ) -> Option<PurgeEvent> {
        self.stage = Stage::Frontier(target);
        part.state.acks.hold(Obstacle::Purge);
        storage.superblock.write(0, part, cx);
        let is_durable = storage.superblock.is_idle();
        is_durable.then(|| self.on_frontier(0, part, storage))?
    }

    /// The superblock carries `frontier` now.
    pub(crate) fn on_frontier(
        &mut self,
        frontier: u64,
        part: &mut Partition,
        storage: &mut Storage,
    ) -> Option<PurgeEvent> {
        match self.stage {
            Stage::Frontier(target) if frontier == 0 => self.empty(target, part, storage),
            _ => None,
        }
    }

    /// Plans the disk work. Memory follows at once: from here on the partition is empty.
    fn empty(
        &mut self,
        mut target: Target,
        part: &mut Partition,
        storage: &mut Storage,
    ) -> Option<PurgeEvent> {
        if !storage.log.may_restart_at(target.op) {
            self.stage = Stage::Log(target);
            return None;
        }
        if !std::mem::take(&mut self.is_in_doubt) {
            target.generation = target.generation.max(self.applied);
        }
        let Target { op, generation } = target;
        // `segments.end` is emptied first. A start that finds it empty beside this floor knows that
        // nothing was written after the purge.
        let mut steps = Vec::from(part.reset_ledger(|_| false));
        steps.push(
            part.paths
                .begin_purge(generation, op, part.spec.created_revision),
        );
        part.ledger.purged_at = op;
        let keys = part.take_offset_files();
        let Partition {
            paths,
            state,
            segments,
            spec,
            ..
        } = part;
        let files = segments
            .iter()
            .flat_map(|segment| Reason::Purged.remove_segment(paths, segment.start));
        steps.extend(files.chain(paths.create_segment(0)));
        steps.extend(keys.iter().map(|key| removal::discard(paths.offset(*key))));
        steps.extend(paths.offset_folders().map(paths::sync_dir));
        steps.extend(paths.record_purge(generation, op, spec.created_revision));

        *segments = Segments::fresh(0, spec.options.segment_size);
        state.offsets.clear();
        state.replay = Replay::Over;
        state.reset(0, op);
        state.receipts.forget_producers();
        // What stays in memory for repair holds messages that no longer exist.
        state.leave_to_disk(0);
        part.stats = PartitionStats::default();
        if part.state.is_in_memory() {
            let marker = part.replica.log().header(op).copied();
            steps.insert(
                0,
                storage
                    .checkpoints
                    .restart_at(op, marker.as_ref(), generation, part),
            );
        }
        self.stage = Stage::Files(target, Script::new(part.queues, steps));
        self.reached = None;
        self.publish(part);
        Some(PurgeEvent::Emptied)
    }

    /// A completion of the files' queue.
    pub(crate) fn on_file(
        &mut self,
        done: &DiskCompletion,
        part: &mut Partition,
        cx: &mut Context,
    ) {
        if let Stage::Files(target, script) = &mut self.stage
            && script.complete(done, "purge step", cx) == Progress::Done
        {
            tracing::info!(group = %part.id(), floor = %target.op, "purged");
            (self.applied, self.stage) = (target.generation, Stage::Idle);
            self.confirming_round = None;
            part.state.acks.release(Obstacle::Purge);
        } else if let Stage::Lowering(script) = &mut self.stage
            && script.complete(done, "purge record", cx) == Progress::Done
        {
            self.stage = Stage::Idle;
        }
    }
}

#[cfg(test)]
mod tests {
    use biplane_journal::SuperblockFile;

    use super::*;
    use crate::log::testing::{commit_batch, complete, partition};
    use crate::recovery::{Recovered, Verdict};
    use crate::storage::superblock::Superblock;
    use crate::storage::wal::PrepareLog;

    #[test]
    fn memory_is_emptied_at_once_and_the_generation_counts_when_the_files_are() {
        let ((mut part, mut cx), found) = (partition(1), Recovered::empty(Verdict::Absent));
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
        purge.reach_marker(Op(2), 1);
        let Some(PurgeEvent::Due(target)) = purge.tick(&mut part, &mut storage, &mut cx) else {
            panic!("a marker that was reached is due");
        };
        let event = purge.empty(target, &mut part, &mut storage);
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
