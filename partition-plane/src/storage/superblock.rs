//! Persists a group's view and log view, which a replica must not forget in a restart (chapter 06
//! sections 2.2 and 3.3).
//!
//! A group with files has its own superblock. It writes new views to the shared `views.superblocks`
//! first, where many groups need only one sync, and copies them to its superblock later. A dormant
//! group has only a row ([`DormantViews`]) in the shared `dormant.superblocks`.
//!
//! A dormant group takes part in everything that needs no log: heartbeats, probes, and elections
//! with an empty log. Anything that would add an op to its log or write to its files waits until
//! the folder, the first segment and the superblock exist and the row is removed. Once their
//! creation has begun, no view is written to the row, so the superblock is never older than the
//! row.

use biplane_journal::{
    DiskCompletion, LoadedSuperblock, Persist, SuperblockFile, SuperblockRecord,
};
use biplane_wire::{Op, View};

use super::opening;
use crate::format::checkpoint::CHECKPOINTS_FILE;
use crate::format::{paths, segment_manifest};
use crate::log::partition::Partition;
use crate::node::context::{Context, NEVER, while_busy};
use crate::node::disk::io_sequence::{IoSequence, Progress};
use crate::node::disk::write_backlog::FailingSince;
use crate::node::shared_files::rows::DormantViews;
use crate::recovery::{self, Recovered, Views};

/// Where the views are stored.
#[derive(Debug)]
enum Location {
    /// In the group's row of `dormant.superblocks`. This is the row that was last requested.
    Dormant(DormantViews),
    /// The files are being created, with this record in the superblock.
    Creating(Box<(IoSequence, SuperblockRecord)>),
    /// The files exist, and the row is being removed.
    RemovingRow,
    /// In the group's own superblock.
    Own,
}

/// The persisted views of one group, and the frontier and the checkpoint that are stored with them.
pub(crate) struct Superblock {
    location: Location,
    /// The tick from which the creation of the files counts as late: a heartbeat timeout after it
    /// began.
    late_from: u64,
    creation_failing_since: FailingSince,
    /// Writes the two copies of the group's own superblock, and retries a failed write.
    file: SuperblockFile,
    /// A record that was requested while the group moves to its own superblock, and is written
    /// afterwards.
    pending: Option<SuperblockRecord>,
    /// The views that went to `views.superblocks`, and have not been submitted to the superblock
    /// yet.
    views: Option<Views>,
    /// A lower bound on the next offset. It keeps offsets from being reused when the partition has
    /// no segments (chapter 06 section 16.3).
    frontier: u64,
    /// The op up to which all effects are in synced files. A restart applies the log from here.
    checkpoint: Op,
}

impl Superblock {
    pub(crate) fn new(
        file: SuperblockFile,
        row: Option<DormantViews>,
        found: &Recovered,
        checkpoint: Op,
    ) -> Self {
        let record = found.superblock.record;
        Self {
            location: row.map_or(Location::Own, Location::Dormant),
            late_from: NEVER,
            creation_failing_since: FailingSince::default(),
            file,
            pending: None,
            views: found.views,
            frontier: record.map_or(0, |record| record.offset_frontier),
            checkpoint,
        }
    }

    pub(crate) fn wake(&self) -> u64 {
        let is_failing = matches!(&self.location, Location::Creating(it) if it.0.is_failing());
        // A failed write needs every tick, for its retry.
        while_busy(is_failing || self.file.failures() > 0).min(self.late_from())
    }

    /// Returns the tick from which the group has waited too long for its first files.
    pub(crate) fn late_from(&self) -> u64 {
        match self.location {
            Location::Creating(_) | Location::RemovingRow => self.late_from,
            Location::Dormant(_) | Location::Own => NEVER,
        }
    }

    /// Returns the tick since which the creation of the group's first files has kept failing.
    pub(super) fn creation_failing_since(&self) -> Option<u64> {
        self.creation_failing_since.tick()
    }

    /// Whether the group has its own files, and no row in `dormant.superblocks`.
    pub(crate) fn has_files(&self) -> bool {
        matches!(self.location, Location::Own)
    }

    pub(crate) fn is_dormant(&self) -> bool {
        matches!(self.location, Location::Dormant(_))
    }

    /// Whether no write of the group's own superblock is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.file.is_idle()
    }

    pub(crate) fn frontier(&self) -> u64 {
        self.frontier
    }

    pub(crate) fn checkpoint(&self) -> Op {
        self.checkpoint
    }

    /// Makes the next write record `op` as the checkpoint, unless the checkpoint is already higher.
    pub(crate) fn advance_checkpoint(&mut self, op: Op) {
        self.checkpoint = self.checkpoint.max(op);
    }

    /// Returns the superblock that recovery would load now.
    pub(crate) fn durable(&self) -> LoadedSuperblock {
        LoadedSuperblock {
            record: self.file.durable().copied(),
            sequence: self.file.sequence(),
        }
    }

    /// Returns the record that was requested last, wherever it is stored.
    pub(crate) fn latest(&self) -> Option<SuperblockRecord> {
        match &self.location {
            Location::Creating(creating) => self.pending.or(Some(creating.1)),
            _ => self.pending.or(self.newest_in_file()),
        }
    }

    fn newest_in_file(&self) -> Option<SuperblockRecord> {
        let record = *self.file.newest()?;
        Some(self.views.map_or(record, |views| views.applied_to(record)))
    }

    fn record(
        &self,
        (view, log_view, commit_max): (View, View, Op),
        part: &Partition,
        cx: &Context,
    ) -> SuperblockRecord {
        SuperblockRecord {
            view,
            log_view,
            commit_max,
            checkpoint_op: self.checkpoint,
            // A partition has no snapshot, and stores its incarnation in this field.
            checkpoint_checksum: recovery::encode_incarnation(part.spec.created_revision),
            offset_frontier: self.frontier,
            // The other fields name the cluster and this replica.
            ..SuperblockRecord::fresh(cx.identity.journal())
        }
    }

    /// Persists the view, the log view and the commit point. Returns `true` if they went to the
    /// shared file, in which case [`Self::write_shared_views`] must follow within the sync delay.
    pub(crate) fn persist_view(
        &mut self,
        views: (View, View, Op),
        part: &mut Partition,
        cx: &mut Context,
    ) -> bool {
        let mut record = self.record(views, part, cx);
        // Do not lower a commit point that `record_commit` has submitted: the replica will rely on
        // it.
        if let Some(latest) = self.latest().filter(|_| part.state.has_prepare_log())
            && (latest.view, latest.log_view) == (record.view, record.log_view)
        {
            record.commit_max = record.commit_max.max(latest.commit_max);
        }
        // If the host never let the plane read the shared file, a write would replace rows that it
        // has not seen.
        let is_shared = cx.files.is_loaded() && self.has_files();
        if is_shared {
            let views = Views::of(part.spec.created_revision, &record);
            cx.files.views.put(part.id(), *self.views.insert(views));
        } else {
            self.persist(record, part, cx);
        }
        is_shared
    }

    /// Records in the shared file that the applied `op` is committed. Returns `false` if that might
    /// be untrue of the log that a restart would find, as during a view change.
    pub(super) fn record_commit(&mut self, op: Op, part: &Partition, cx: &mut Context) -> bool {
        let Some(latest) = self.latest() else {
            return false;
        };
        if latest.commit_max >= op {
            return true;
        }
        let status = part.replica.status();
        let is_view_stable = part.replica.is_normal()
            && part.replica.is_member()
            && [latest.view, latest.log_view, status.log_view_durable] == [status.view; 3];
        if !(is_view_stable && cx.files.is_loaded() && self.has_files()) {
            return false;
        }
        let views = Views {
            commit_max: op,
            ..Views::of(part.spec.created_revision, &latest)
        };
        cx.files.views.put(part.id(), *self.views.insert(views));
        true
    }

    /// Copies the views in the shared file to the group's own superblock.
    pub(crate) fn write_shared_views(&mut self, part: &mut Partition, cx: &mut Context) {
        // A stop changes the view of every group that it hands over, and two syncs for each could
        // exceed its timeout. So a stop skips the copy for a group with no prepare log. A prepare
        // log is complete without the shared file only if the superblock has its log view and
        // commit point.
        let written = self.file.newest().map(|it| (it.log_view, it.commit_max));
        let may_lag = |views: Views| {
            part.state.has_memory_log() || written == Some((views.log_view, views.commit_max))
        };
        if self
            .views
            .is_some_and(|it| !(cx.is_stopping && may_lag(it)))
        {
            self.write(self.frontier, part, cx);
        }
    }

    /// Writes `frontier` and the checkpoint, with the views that were requested last.
    pub(crate) fn write(&mut self, frontier: u64, part: &mut Partition, cx: &mut Context) {
        let status = part.replica.status();
        let views = match self.newest_in_file() {
            Some(record) => (record.view, record.log_view, record.commit_max),
            None => (status.view_durable, status.log_view_durable, Op::ZERO),
        };
        self.views = None;
        self.frontier = frontier;
        self.persist(self.record(views, part, cx), part, cx);
    }

    fn persist(&mut self, record: SuperblockRecord, part: &mut Partition, cx: &mut Context) {
        match &mut self.location {
            Location::Dormant(row) => {
                *row = DormantViews::of(row.revision, &record);
                cx.files.dormant.put(part.id(), *row);
            }
            Location::Creating(_) | Location::RemovingRow => self.pending = Some(record),
            Location::Own => {
                let persist = self.file.persist(record, &mut cx.scratch.disk);
                cx.forward_disk_requests();
                if persist == Persist::AlreadyDurable {
                    // Tell the replica at once that these views are durable.
                    part.step(Views::of(0, &record).persisted_input(), cx);
                }
            }
        }
    }

    /// Handles a completion of the superblock's queue. Returns the record that has become durable.
    pub(crate) fn on_write(
        &mut self,
        done: &DiskCompletion,
        cx: &mut Context,
    ) -> Option<SuperblockRecord> {
        let durable = self.file.complete(done, &mut cx.scratch.disk);
        cx.forward_disk_requests();
        durable
    }

    /// Starts to create the files of a dormant group whose purge generation is `generation`.
    pub(crate) fn create_files(&mut self, generation: u64, part: &Partition, cx: &mut Context) {
        let Location::Dormant(row) = self.location else {
            return;
        };
        let record = self.record((row.view, row.log_view, Op::ZERO), part, cx);
        let mut steps = Vec::from(opening::folder_steps(&part.paths));
        let owner = cx.folder_owners.owner(&part.spec);
        steps.extend(owner.map(|owner| owner.write(&part.paths)));
        let converted = part.spec.converted;
        steps.extend(converted.map(|record| record.write(&part.paths, row.revision)));
        // Record the purge generation, so that a restart does not purge the new messages.
        steps.extend(opening::generation_step(
            &part.paths,
            generation,
            row.revision,
        ));
        // These need no sync: writing the superblock syncs their folder, which makes their names
        // durable.
        let create = |path| paths::write(path, 0, Vec::new(), false);
        steps.extend(part.paths.segment(0).map(create));
        steps.push(segment_manifest::create(&part.paths));
        steps.extend(
            part.state
                .has_memory_log()
                .then(|| create(part.paths.file(CHECKPOINTS_FILE))),
        );
        steps.push(paths::superblock_write(part.paths.dir(), &record, 1));
        let sequence = IoSequence::start(part.queues, steps, cx);
        self.location = Location::Creating(Box::new((sequence, record)));
        self.late_from = cx.now + u64::from(cx.timers.heartbeat);
    }

    /// Handles a completion of the disk queue for the partition's files. Once the files exist,
    /// requests the removal of the row, and returns `true`.
    pub(crate) fn on_file(
        &mut self,
        done: &DiskCompletion,
        part: &Partition,
        cx: &mut Context,
    ) -> bool {
        let Location::Creating(creating) = &mut self.location else {
            return false;
        };
        if creating.0.awaits(done) {
            self.creation_failing_since.on_completion(done, cx.now);
        }
        let is_done = creating.0.complete(done, "creating a partition", cx) == Progress::Done;
        if is_done {
            let record = Some(creating.1);
            let sequence = 1;
            let loaded = LoadedSuperblock { record, sequence };
            self.file = SuperblockFile::open(part.paths.dir(), part.queues.superblock(), &loaded)
                .expect("it fitted when the group was opened");
            self.location = Location::RemovingRow;
            cx.files
                .dormant
                .remove(part.id(), part.spec.created_revision);
        }
        is_done
    }

    /// Handles the durable removal of the row. Returns whether the group has now moved to its own
    /// superblock.
    pub(crate) fn on_row_removed(&mut self, part: &mut Partition, cx: &mut Context) -> bool {
        if !matches!(self.location, Location::RemovingRow) {
            return false;
        }
        self.location = Location::Own;
        if let Some(record) = self.pending.take() {
            self.persist(record, part, cx);
        }
        true
    }

    /// Retries the failed disk operations.
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        if let Location::Creating(creating) = &mut self.location {
            creating.0.tick(cx);
        }
        if self.file.failures() > 0 {
            self.file.tick(&mut cx.scratch.disk);
            cx.forward_disk_requests();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::{complete, partition};

    #[test]
    fn a_view_waits_while_a_dormant_group_moves_to_its_own_files() {
        let (mut part, mut cx) = partition(3);
        let found = Recovered::empty(recovery::RecoveryOutcome::Absent);
        let file = SuperblockFile::open(
            part.paths.dir(),
            part.queues.superblock(),
            &found.superblock,
        );
        let row = DormantViews::of(7, &SuperblockRecord::fresh(cx.identity.journal()));
        let mut superblock = Superblock::new(file.unwrap(), Some(row), &found, Op::ZERO);
        superblock.create_files(0, &part, &mut cx);
        superblock.persist_view((View(4), View(0), Op::ZERO), &mut part, &mut cx);
        while let Some(done) = complete(&mut cx, None).pop() {
            superblock.on_file(&done, &part, &mut cx);
        }
        assert!(!superblock.has_files() && superblock.is_idle());
        assert!(superblock.on_row_removed(&mut part, &mut cx));
        let durable = superblock.on_write(&complete(&mut cx, None)[0], &mut cx);
        assert_eq!(durable.map(|record| record.view), Some(View(4)));
    }
}
