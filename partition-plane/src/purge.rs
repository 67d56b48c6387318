//! Purge of a partition: its messages and consumer offsets go, its offsets start at 0 again
//! (chapter 06 section 15.3).
//!
//! A purge is committed in the metadata group and every replica learns of it in its own time. A
//! batch stamped before it and one stamped after it must not be mixed up, so the primary stops
//! assigning offsets, lets its log drain and puts a marker into it (see [`purge_marker`]); every
//! replica purges when it comes to the marker. Until then it goes on as before.
//!
//! An Apache Iggy primary writes no marker. A backup detects its purge by a batch with base offset
//! 0, and purges before it takes that batch. And a backup that cannot reach a marker by its log any
//! more, because it lost the log or its peers have dropped that part, purges at once: it holds no
//! marker, so all it holds is from before it. Such a replica is *ahead* of the log: what the log
//! brings is without effect until offsets restart at 0.
//!
//! Where the purge took place is recorded first, that it took place last: one that is
//! interrupted is finished when the partition is opened again.

use biplane_journal::{DiskCompletion, DiskOp};
use biplane_vsr as vsr;
use biplane_wire::{Op, ReplicaId, View};

use crate::format::own_request::{self, OWN_TOKEN};
use crate::format::purge_record::{self, Floor};
use crate::format::segments::Segments;
use crate::format::{paths, purge_marker};
use crate::log::partition::Partition;
use crate::log::stats::PartitionStats;
use crate::node::context::{Context, while_busy};
use crate::node::script::{Progress, Script};
use crate::storage::Storage;
use crate::storage::wal::PrepareLog;

/// Ticks a primary waits for its log to drain before it puts a marker into it.
const DRAIN_TICKS: u64 = 200;
/// Ticks of silence after which a backup purges without a marker, and after which a primary
/// does that cannot get its marker committed.
const MARKER_TIMEOUT_TICKS: u64 = 1000;

/// The purge of one group.
#[derive(Debug, Default)]
pub(crate) struct Purge {
    stage: Stage,
    /// The generation that the files have seen, and the one that metadata has committed.
    applied: u64,
    wanted: u64,
    /// Tick at which that was learned, and the last tick at which the log's head moved.
    since: u64,
    moved: (u64, Op),
    /// Applying the log came to this purge, perhaps while an earlier one is running.
    reached: Option<Target>,
    /// The log alone does not lead to the purge any more.
    is_stuck: bool,
    /// What the folder says of where the last purge was.
    recorded: Option<Floor>,
    /// The primary of this view sent its state at this op, and a purge had left nothing of it.
    sent_empty: Option<(View, Op)>,
}

/// What a purge is to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Target {
    /// Ops up to here lose their effect.
    floor: Op,
    generation: u64,
    kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A committed marker, at the floor.
    Marker,
    /// A committed batch above the floor begins at offset 0.
    Batch,
    /// The log does not say where it ends: the floor is taken anew when it is used.
    Own,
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
    /// The record of where the last purge was is being corrected.
    Correcting(Script),
}

/// What the group has to do for its purge.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PurgeEvent {
    /// Cancel the state transfer and call [`Purge::begin`], unless files are being written.
    Due(Target),
    /// The partition is empty in memory: tell the other machines, then call [`Purge::retry`].
    Emptied,
    /// The purge of a backup that its log did not lead there is over: fetch the primary's state.
    NeedsTransfer,
}

impl Target {
    fn new(floor: Op, generation: u64, kind: Kind) -> Self {
        Self {
            floor,
            generation,
            kind,
        }
    }
}

impl Purge {
    pub(crate) fn new(applied: u64, recorded: Option<Floor>, wanted: u64, now: u64) -> Self {
        Self {
            applied,
            wanted,
            since: now,
            moved: (now, Op::ZERO),
            recorded,
            ..Self::default()
        }
    }

    pub(crate) fn wake(&self, part: &Partition) -> u64 {
        let owes_marker = part.state.is_ahead && part.replica.is_primary();
        while_busy(self.is_due() || self.is_correcting() || self.is_outdated(part) || owes_marker)
    }

    /// The generation the files have seen.
    pub(crate) fn applied(&self) -> u64 {
        self.applied
    }

    /// What the folder says of where the last purge was.
    pub(crate) fn recorded(&self) -> Option<Floor> {
        self.recorded
    }

    /// Whether that is being written.
    pub(crate) fn is_correcting(&self) -> bool {
        matches!(self.stage, Stage::Correcting(_))
    }

    /// Whether a committed purge is not applied yet.
    pub(crate) fn is_wanted(&self) -> bool {
        self.wanted > self.applied
    }

    /// Whether a purge is wanted, reached or running.
    pub(crate) fn is_due(&self) -> bool {
        self.is_wanted() || self.reached.is_some() || self.is_running()
    }

    /// Whether files are being moved by a purge.
    pub(crate) fn is_running(&self) -> bool {
        !matches!(self.stage, Stage::Idle | Stage::Correcting(_))
    }

    /// Whether peers should wait until it is applied here before they ask for the log.
    pub(crate) fn is_imminent(&self, now: u64) -> bool {
        self.is_running() || self.is_wanted() && now - self.since < DRAIN_TICKS
    }

    /// Whether offsets may be assigned: not while it is open where the present ones end.
    pub(crate) fn allows_offsets(&self, part: &Partition) -> bool {
        !self.is_due() && !part.state.is_ahead && !part.state.unapplied.has_marker()
    }

    /// Whether this replica has to purge before it catches up by other means than its log.
    pub(crate) fn precedes_transfer(&self, part: &Partition) -> bool {
        self.is_wanted() && !part.replica.is_primary()
    }

    /// The log alone cannot bring this backup further: it purges without a marker.
    pub(crate) fn set_stuck(&mut self) {
        self.is_stuck = true;
    }

    pub(crate) fn is_stuck(&self, part: &Partition) -> bool {
        self.is_stuck && self.precedes_transfer(part)
    }

    /// Metadata committed a purge.
    pub(crate) fn want(&mut self, generation: u64, part: &Partition, now: u64) {
        if generation > self.wanted {
            (self.wanted, self.since) = (generation, now);
            self.moved = (now, part.replica.op_head());
        }
    }

    /// The next committed operation is a marker.
    pub(crate) fn reach_marker(&mut self, op: Op, generation: u64) {
        self.reached = Some(Target::new(op, generation, Kind::Marker));
    }

    /// The next committed operation is a batch at offset 0, without a marker before it.
    pub(crate) fn reach_batch(&mut self, op: Op) {
        self.reached = Some(Target::new(Op(op.0 - 1), self.wanted, Kind::Batch));
    }

    /// A transfer brought the state after `op`: a purge up to there that was reached and has not
    /// begun would take that state.
    pub(crate) fn skip_through(&mut self, op: Op) {
        self.reached = self
            .reached
            .filter(|target| target.floor > op || vsr::mutated!(PurgeAfterInstall));
    }

    /// A transfer brought the state after this generation.
    pub(crate) fn advance_to(&mut self, generation: u64) {
        self.applied = self.applied.max(generation);
        (self.reached, self.is_stuck) = (None, false);
    }

    /// The state of `peer` was installed.
    pub(crate) fn on_installed(&mut self, peer: ReplicaId, part: &Partition) {
        let is_purged = self.applied > 0 && part.state.committed_next == 0;
        let place = (part.replica.view(), part.state.installed);
        self.sent_empty = (is_purged && peer == part.replica.primary()).then_some(place);
    }

    /// Whether a batch at `op` that does not begin at 0 shows the primary to be ahead of its log:
    /// its state right below that op is empty. An offer has no way to say so.
    pub(crate) fn is_primary_ahead_at(&self, op: Op, part: &Partition) -> bool {
        let is_below = |(view, sent): (View, Op)| view == part.replica.view() && sent.next() == op;
        self.sent_empty.is_some_and(is_below) && !vsr::mutated!(EmptyStateAgain)
    }

    /// A tick of a group that has files.
    pub(crate) fn tick(
        &mut self,
        part: &mut Partition,
        log: &PrepareLog,
        cx: &mut Context,
    ) -> Option<PurgeEvent> {
        if let Stage::Log(target) = self.stage {
            return self.empty(target, part, log);
        }
        if !self.is_running()
            && let Some(target) = self.target(part, cx.now)
        {
            return Some(PurgeEvent::Due(target));
        }
        if let Stage::Idle = self.stage
            && let Some(step) = self.correct_floor(part)
        {
            self.stage = Stage::Correcting(Script::new(part.queues, vec![step]));
        }
        self.retry(cx);
        if !self.is_running() {
            self.propose_marker(part, cx);
        }
        None
    }

    /// Submits the disk work that waits.
    pub(crate) fn retry(&mut self, cx: &mut Context) {
        if let Stage::Files(_, script) | Stage::Correcting(script) = &mut self.stage {
            script.tick(cx);
        }
    }

    fn target(&mut self, part: &Partition, now: u64) -> Option<Target> {
        if self.reached.is_some() {
            return self.reached;
        }
        let status = part.replica.status();
        if self.moved.1 != status.op_head {
            self.moved = (now, status.op_head);
        }
        if !self.is_wanted() {
            return None;
        }
        let own = Target::new(certain_floor(part), self.wanted, Kind::Own);
        let waited = now - self.since >= MARKER_TIMEOUT_TICKS;
        if status.is_primary {
            return (waited && part.state.unapplied.has_marker()).then_some(own);
        }
        if vsr::mutated!(PurgeAtOnce) {
            return Some(own);
        }
        if let Some(refused) = part.state.refused_stamp.filter(|it| it.base_offset == 0) {
            let floor = refused.op.previous().unwrap_or_default();
            return Some(Target::new(floor, self.wanted, Kind::Batch));
        }
        let has_log = status.commit_min > Op::ZERO || part.replica.log().span() > 0;
        let is_silent = now - self.moved.0 >= MARKER_TIMEOUT_TICKS && waited;
        (!has_log || self.is_stuck || is_silent && is_drained(part)).then_some(own)
    }

    /// Whether the folder still calls the place of the last purge unknown, and it is known.
    fn is_outdated(&self, Partition { state, .. }: &Partition) -> bool {
        !vsr::mutated!(PurgePlaceForgotten)
            && self.recorded.is_some_and(|floor| {
                floor.is_ahead && !state.is_ahead || floor.is_unmarked && !state.is_unmarked
            })
    }

    /// The write that records that the log, or an installed state, has told where the purge was.
    /// After a restart this replica would otherwise tell it anew, and take back what came since.
    pub(crate) fn correct_floor(&mut self, part: &Partition) -> Option<DiskOp> {
        let mut floor = self.recorded.filter(|_| self.is_outdated(part))?;
        floor.is_ahead &= part.state.is_ahead;
        floor.is_unmarked &= part.state.is_unmarked;
        Some(self.record(floor, part))
    }

    fn record(&mut self, floor: Floor, part: &Partition) -> DiskOp {
        self.recorded = Some(floor);
        let path = part.paths.file(purge_record::FLOOR_NAME);
        paths::replace(path, floor.encode(part.spec.created_revision))
    }

    /// A primary says in the log where its purge is.
    fn propose_marker(&self, part: &mut Partition, cx: &mut Context) {
        let is_owed =
            (self.is_wanted() || part.state.is_ahead) && !part.state.unapplied.has_marker();
        let is_draining = !is_drained(part) && cx.now - self.since < DRAIN_TICKS;
        // What is committed and not applied yet may hold the marker already.
        let is_behind = part.replica.commit_min() < part.replica.commit_max();
        if part.replica.is_primary() && is_owed && !is_behind && !is_draining {
            let generation = self.wanted.max(self.applied);
            let marker = own_request::frame(part.id(), generation, purge_marker::KEY, None);
            let (state, out) = (&mut part.state, &mut cx.scratch.vsr);
            // Refused, it is proposed again on a later tick.
            let _ = part
                .replica
                .admit(marker, OWN_TOKEN, cx.wall_micros, state, out);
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
        part.state.purge_deferred = true;
        storage.superblock.write(0, part, cx);
        let is_durable = storage.superblock.is_idle();
        is_durable.then(|| self.on_frontier(0, part, &storage.log))?
    }

    /// The superblock carries `frontier` now.
    pub(crate) fn on_frontier(
        &mut self,
        frontier: u64,
        part: &mut Partition,
        log: &PrepareLog,
    ) -> Option<PurgeEvent> {
        match self.stage {
            Stage::Frontier(target) if frontier == 0 => self.empty(target, part, log),
            _ => None,
        }
    }

    /// Plans the disk work. Memory follows at once: from here on the partition is empty.
    fn empty(
        &mut self,
        mut target: Target,
        part: &mut Partition,
        log: &PrepareLog,
    ) -> Option<PurgeEvent> {
        let is_own = target.kind == Kind::Own;
        if is_own {
            target.floor = certain_floor(part);
        }
        // Where a restart goes on: the effect of what is committed up to there is gone.
        let op = match target.kind {
            Kind::Marker => target.floor,
            Kind::Batch | Kind::Own => target.floor.min(part.replica.commit_min()),
        };
        if !log.may_restart_at(op) {
            self.stage = Stage::Log(target);
            return None;
        }
        let generation = target.generation.max(self.applied);
        let floor = Floor {
            generation,
            op,
            is_ahead: is_own,
            is_unmarked: is_own,
        };
        let mut steps = vec![self.record(floor, part)];
        steps.extend(part.reset_ledger(|_| false));
        let Partition {
            paths,
            state,
            segments,
            spec,
            ..
        } = part;
        let files = segments.iter().flat_map(|it| paths.segment(it.start));
        steps.extend(files.map(paths::remove).chain(paths.create_segment(0)));
        let files = state
            .offsets
            .keys()
            .into_iter()
            .map(|key| paths.offset(key));
        steps.extend(files.map(paths::remove));
        steps.extend(paths.offset_folders().map(paths::sync_dir));
        steps.push(paths.record_purge(generation, spec.created_revision));

        *segments = Segments::fresh(0, spec.options.segment_size);
        state.offsets.clear();
        state.purge_floor = state.purge_floor.max(target.floor);
        (state.marks, state.is_replaying) = (Vec::new(), false);
        state.reset(0, target.floor, is_own);
        // What stays in memory for repair holds messages that no longer exist.
        state.leave_to_disk(0);
        part.stats = PartitionStats::default();
        self.stage = Stage::Files(target, Script::new(part.queues, steps));
        self.reached = None;
        Some(PurgeEvent::Emptied)
    }

    /// A completion of the files' queue.
    pub(crate) fn on_file(
        &mut self,
        done: &DiskCompletion,
        part: &mut Partition,
        cx: &mut Context,
    ) -> Option<PurgeEvent> {
        let (Stage::Files(_, script) | Stage::Correcting(script)) = &mut self.stage else {
            return None;
        };
        if script.complete(done, "purge step", cx) != Progress::Done {
            return None;
        }
        let Stage::Files(target, _) = std::mem::take(&mut self.stage) else {
            return None;
        };
        self.applied = self.applied.max(target.generation);
        part.state.purge_deferred = false;
        tracing::info!(group = %part.id(), floor = %target.floor, "purged");
        let was_stuck = std::mem::take(&mut self.is_stuck);
        (was_stuck && !part.replica.is_primary()).then_some(PurgeEvent::NeedsTransfer)
    }
}

/// Whether everything in the log is applied.
fn is_drained(Partition { replica, .. }: &Partition) -> bool {
    replica.op_head() == replica.commit_min() && replica.commit_min() >= replica.commit_max()
}

/// What stands before the purge for certain: up to the last marker, or to where offsets restart,
/// or else all there is without a hole.
fn certain_floor(Partition { replica, state, .. }: &Partition) -> Op {
    let mut last = replica.commit_min();
    while replica.log().contains(last.next()) {
        last = last.next();
    }
    if let Some(marker) = state.unapplied.last_marker(last) {
        return marker;
    }
    let start = state.unapplied.first_start();
    let start = start.filter(|_| !state.is_replaying && state.committed_next > 0);
    start
        .and_then(Op::previous)
        .map_or(last, |below| last.min(below))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::{commit_batch, complete, partition};

    #[test]
    fn memory_is_emptied_at_once_and_the_generation_counts_when_the_files_are() {
        let ((mut part, mut cx), log) = (partition(1), PrepareLog::new(None));
        commit_batch(&mut part, &mut cx);
        let mut purge = Purge::new(0, None, 1, 0);
        purge.reach_marker(Op(2), 1);
        let Some(PurgeEvent::Due(target)) = purge.tick(&mut part, &log, &mut cx) else {
            panic!("a marker that was reached is due");
        };
        let event = purge.empty(target, &mut part, &log);
        assert_eq!(event, Some(PurgeEvent::Emptied));
        assert_eq!((part.state.committed_next, purge.applied()), (0, 0));
        purge.retry(&mut cx);
        while let Some(done) = complete(&mut cx, None).pop() {
            assert!(!purge.allows_offsets(&part));
            purge.on_file(&done, &mut part, &mut cx);
        }
        assert_eq!((purge.applied(), purge.wake(&part)), (1, u64::MAX));
    }

    #[test]
    fn an_install_cancels_only_a_purge_that_it_covers() {
        let mut purge = Purge::default();
        purge.reach_marker(Op(5), 1);
        purge.skip_through(Op(4));
        assert!(purge.is_due());
        purge.skip_through(Op(5));
        assert!(!purge.is_due());
    }
}
