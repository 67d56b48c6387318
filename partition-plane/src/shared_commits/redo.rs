//! Writes commits to the redo files in batches, and later puts their writes into their own files.
//!
//! ```text
//!   Absent ─► Creating ─► Open ─► Draining ─► WritingBack ─► Finishing ─► Absent
//! ```
//!
//! While the files are open, an epoch ends when its half of them is full, when it is old, or when a
//! request waits for one of its writes. Its *write-back* writes each file again, because a failed
//! background write may have dropped the bytes, and syncs it. The next batch retires the epoch.
//!
//! A stop and every failure take the same way out: all pending writes are written back, and the
//! redo files are removed. The writes of a file that still fails are saved as [kept
//! commits](KeptCommits) first. So that file stops only its own partition, and the others continue
//! with syncs of their own until it works again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use biplane_journal::{
    Chunk, DiskCompletion, DiskErrorKind, DiskOp, DiskPath, DiskRequest, DiskVerb,
    GroupCommitConfig, Mirrors, QueueId,
};
use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};
use biplane_vsr::mutated;

use super::SHARED_BYTES_MAX;
use super::pending::{ReadPatch, Writes};
use crate::format::{paths, removal};
use crate::node::disk::queues::take_token;
use crate::recovery::kept_commits::KeptCommits;

/// The pause before a failed write-back, or a failed removal of the redo files, is repeated.
const RETRY_TICKS: u64 = ticks_from_millis(500);
/// The pause after a failure before the redo files are created again, which takes megabytes.
const RECREATE_TICKS: u64 = ticks_from_secs(60);
/// The redo files are created only while the free space is this many times the size of one.
const FREE_SPACE_FACTOR: u64 = 8;

/// The next batch need not wait for one with at most this many commits. Otherwise a producer and a
/// consumer would each wait for the other's sync before their own. Under more load, waiting makes
/// batches larger and saves device writes.
const SMALL_BATCH_COMMITS: usize = 2;

/// Requests of one queue that become durable together.
pub(super) type Commit = Vec<DiskRequest>;

/// How a request relates to the pending writes.
pub(super) enum Conflict {
    None,
    /// It overwrites pending bytes, and can follow them in a batch.
    SmallOverwrite,
    /// It has to wait until they are no longer pending.
    Retirement,
    /// That may never happen, because their write-back has failed with this error.
    FileFails(DiskErrorKind),
}

#[derive(Debug)]
enum Phase {
    Absent,
    Creating(Steps),
    Open,
    /// No batch begins any more, and the requests in flight complete.
    Draining,
    /// All pending writes are being written back.
    WritingBack,
    /// The steps update the files of kept commits, and remove the redo files. The writes are those
    /// that stay pending afterwards.
    Finishing(Steps, Writes),
}

/// Operations of which each runs after the previous one has succeeded.
#[derive(Debug)]
struct Steps {
    ops: VecDeque<DiskOp>,
    is_running: bool,
}

impl Steps {
    fn new(ops: Vec<DiskOp>) -> Self {
        Self {
            ops: ops.into(),
            is_running: false,
        }
    }
}

/// A batch that does not count as durable yet.
#[derive(Debug)]
struct Batch {
    commits: Vec<Commit>,
    retires_previous: bool,
    /// The tokens of its writes that have not completed.
    writes: Vec<u64>,
    has_failed: bool,
}

#[derive(Debug)]
pub(super) struct Redo {
    mirrors: Mirrors,
    phase: Phase,
    may_have_files: bool,
    /// Whether a batch has been submitted to those files.
    may_have_batches: bool,
    /// Whether a commit could not be shared because the files are absent.
    wants_files: bool,
    is_stopping: bool,
    /// The commits that wait for the next batch.
    queued: VecDeque<Commit>,
    batches: VecDeque<Batch>,
    /// The pending writes of the present epoch, and the tick at which it ends at the latest.
    current: Writes,
    current_ends_at: u64,
    epoch_ticks_max: u64,
    /// The pending writes of the previous epoch.
    retiring: Writes,
    /// The pending writes that only the files of kept commits have, or inherited redo files.
    kept: Writes,
    /// The partition folders that may have such a file, each with the run that made its writes.
    kept_folders: BTreeMap<DiskPath, u32>,
    /// Whether those files may differ from `kept`, because their update has failed.
    are_kept_files_stale: bool,
    /// The file of each write-back request in flight, by token.
    writing_back: BTreeMap<u64, DiskPath>,
    /// The files that the latest write-back has failed for.
    failed: BTreeSet<DiskPath>,
    /// The latest error of each file since the pending writes were last all in place.
    errors: BTreeMap<DiskPath, DiskErrorKind>,
    free_bytes: u64,
    now: u64,
    retry_at: u64,
    create_at: u64,
    last_token: u64,
}

/// Returns the path, position and bytes that a request of a commit writes.
fn write_of(request: &DiskRequest) -> (&DiskPath, u64, &[Chunk]) {
    match &request.op {
        DiskOp::Write {
            path, offset, data, ..
        } => (path, *offset, data),
        DiskOp::Replace { path, data } => (path, 0, data),
        _ => unreachable!("a commit only writes"),
    }
}

fn entry_bytes(commit: &Commit) -> u64 {
    let writes = commit.iter().map(write_of);
    writes
        .map(|(path, _, data)| Mirrors::entry_bytes(path, data))
        .sum()
}

impl Redo {
    pub(super) fn new(config: &GroupCommitConfig, epoch_ticks_max: u64) -> Self {
        Self {
            mirrors: Mirrors::new(config),
            phase: Phase::Absent,
            may_have_files: false,
            may_have_batches: false,
            wants_files: false,
            is_stopping: false,
            queued: VecDeque::new(),
            batches: VecDeque::new(),
            current: Writes::default(),
            current_ends_at: 0,
            epoch_ticks_max,
            retiring: Writes::default(),
            kept: Writes::default(),
            kept_folders: BTreeMap::new(),
            are_kept_files_stale: false,
            writing_back: BTreeMap::new(),
            failed: BTreeSet::new(),
            errors: BTreeMap::new(),
            free_bytes: 0,
            now: 0,
            retry_at: 0,
            create_at: 0,
            last_token: 0,
        }
    }

    pub(super) fn run_id(&self) -> u32 {
        self.mirrors.run_id()
    }

    /// Takes over the kept commits of an earlier run, and so tries to write them back.
    pub(super) fn resume_kept(&mut self, folder: DiskPath, run_id: u32, writes: &[DiskOp]) {
        for write in writes {
            if let DiskOp::Write {
                path, offset, data, ..
            } = write
            {
                self.kept.put_chunks(path, *offset, data);
            }
        }
        self.kept_folders.insert(folder, run_id);
    }

    /// Takes over the redo files of an earlier run, whose writes are all among the kept ones, and
    /// begins to give them up.
    pub(super) fn inherit_files(&mut self) {
        self.may_have_files = true;
        self.may_have_batches = true;
        self.are_kept_files_stale = true;
        self.phase = Phase::Draining;
    }

    pub(super) fn has_kept_commits(&self) -> bool {
        !self.kept.is_empty()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_stopping && !self.may_have_files && !self.has_kept_commits()
    }

    /// Whether the redo files are on their way out. They may have a batch that has failed, which a
    /// start would apply over any later write of its commits.
    pub(super) fn is_removing_files(&self) -> bool {
        self.may_have_batches && !matches!(self.phase, Phase::Open)
    }

    pub(super) fn accepts(&self, commit: &Commit) -> bool {
        matches!(self.phase, Phase::Open) && self.mirrors.can_ever_hold(entry_bytes(commit))
    }

    pub(super) fn push(&mut self, commit: Commit) {
        self.queued.push_back(commit);
    }

    pub(super) fn ask_for_files(&mut self) {
        self.wants_files = true;
    }

    pub(super) fn close(&mut self) {
        self.is_stopping = true;
    }

    pub(super) fn tick(&mut self, free_bytes: u64) {
        self.now += 1;
        self.free_bytes = free_bytes;
    }

    /// The pending writes, the oldest first.
    fn layers(&self) -> [&Writes; 3] {
        [&self.kept, &self.retiring, &self.current]
    }

    pub(super) fn pending_writes(&self) -> Vec<DiskOp> {
        self.layers().into_iter().flat_map(Writes::ops).collect()
    }

    pub(super) fn read_patch(&self, path: &DiskPath, offset: u64, len: u32) -> Option<ReadPatch> {
        let mut patch = ReadPatch::new(offset..offset.saturating_add(len.into()));
        for layer in self.layers() {
            layer.add_to_patch(path, &mut patch);
        }
        Some(patch).filter(|patch| !patch.is_empty())
    }

    /// A plane changes a file from two queues only after the first change has completed. So the
    /// commits that are not durable yet need no check.
    pub(super) fn conflict(&self, op: &DiskOp) -> Conflict {
        let mut layers = self.layers().into_iter();
        let Some(file) = layers.find_map(|layer| layer.conflicting_file(op)) else {
            return Conflict::None;
        };
        let is_small = matches!(op, DiskOp::Write { data, sync: true, .. }
            if Chunk::total(data) <= SHARED_BYTES_MAX);
        match self.errors.get(file) {
            _ if is_small && matches!(self.phase, Phase::Open) => Conflict::SmallOverwrite,
            // A removal drops the kept writes of its files.
            Some(kind) if !self.may_have_files && !removal::is_removal(op) => {
                Conflict::FileFails(*kind)
            }
            _ => Conflict::Retirement,
        }
    }

    /// Starts the work that is due. `blocked` are the operations that wait at the front of their
    /// queues. Returns the commits that will not get a batch, in their order.
    pub(super) fn advance<'a>(
        &mut self,
        blocked: impl Iterator<Item = &'a DiskOp>,
        out: &mut Vec<DiskRequest>,
    ) -> VecDeque<Commit> {
        self.leave_resting_phase();
        if matches!(self.phase, Phase::Open) {
            self.continue_epochs(blocked, out);
            return VecDeque::new();
        }
        if !self.batches.is_empty() {
            return VecDeque::new();
        }
        let may_retry = self.writing_back.is_empty() && self.now >= self.retry_at;
        if matches!(self.phase, Phase::Draining) && may_retry {
            self.phase = Phase::WritingBack;
            self.failed.clear();
            self.write_back(out);
        }
        if matches!(self.phase, Phase::WritingBack) && self.writing_back.is_empty() {
            self.begin_finishing(&Vec::from_iter(blocked));
        }
        self.run_next_step(out);
        std::mem::take(&mut self.queued)
    }

    fn leave_resting_phase(&mut self) {
        match self.phase {
            Phase::Open if self.is_stopping => self.phase = Phase::Draining,
            Phase::Absent if !self.kept.is_empty() => self.phase = Phase::Draining,
            Phase::Absent if std::mem::take(&mut self.wants_files) => {
                let has_space = self.free_bytes >= FREE_SPACE_FACTOR * self.mirrors.file_bytes();
                if has_space && !self.is_stopping && self.now >= self.create_at {
                    self.may_have_files = true;
                    self.phase = Phase::Creating(Steps::new(self.mirrors.create()));
                }
            }
            _ => {}
        }
    }

    /// Ends the epoch if that is due, and writes the next batch.
    fn continue_epochs<'a>(
        &mut self,
        mut blocked: impl Iterator<Item = &'a DiskOp>,
        out: &mut Vec<DiskRequest>,
    ) {
        let is_large = |batch: &Batch| batch.commits.len() > SMALL_BATCH_COMMITS;
        if self.batches.len() == Mirrors::BATCHES_IN_FLIGHT_MAX || self.batches.iter().any(is_large)
        {
            return;
        }
        if self.retiring.is_empty() && !self.current.is_empty() {
            let is_full = |next: &Commit| !self.mirrors.has_space(entry_bytes(next));
            if self.now >= self.current_ends_at
                || self.queued.front().is_some_and(is_full)
                || blocked.any(|op| matches!(self.conflict(op), Conflict::Retirement))
            {
                if !self.batches.is_empty() {
                    return;
                }
                self.mirrors.begin_epoch();
                self.retiring = std::mem::take(&mut self.current);
                self.write_back(out);
            }
        }
        let mut bytes = 0;
        let fitting = self.queued.iter().take_while(|commit| {
            bytes += entry_bytes(commit);
            self.mirrors.has_space(bytes)
        });
        let count = fitting.count();
        let retires_previous = self.writing_back.is_empty() || mutated!(EpochRetiredBeforeSync);
        let must_retire = retires_previous && !self.retiring.is_empty() && self.batches.is_empty();
        if count == 0 && !must_retire {
            return;
        }
        let commits = Vec::from_iter(self.queued.drain(..count));
        let writes = commits.iter().flatten().map(write_of);
        let ops = self.mirrors.append(writes, retires_previous);
        self.may_have_batches = true;
        let writes = ops.map(|(queue, op)| self.submit(queue, op, out));
        self.batches.push_back(Batch {
            commits,
            retires_previous,
            writes: writes.into(),
            has_failed: false,
        });
    }

    fn submit(&mut self, queue: QueueId, op: DiskOp, out: &mut Vec<DiskRequest>) -> u64 {
        self.last_token += 1;
        let token = self.last_token;
        out.push(DiskRequest { queue, token, op });
        token
    }

    /// Writes and syncs each file that has pending writes.
    fn write_back(&mut self, out: &mut Vec<DiskRequest>) {
        let layers = self.layers();
        let files = BTreeSet::from_iter(layers.into_iter().flat_map(Writes::files));
        let mut ops = Vec::new();
        for path in files {
            ops.extend(layers.iter().flat_map(|layer| layer.ops_of(path)));
            ops.push(DiskOp::Sync { path: path.clone() });
        }
        for op in ops {
            let path = op.path().clone();
            let token = self.submit(Mirrors::write_back_queue(&path), op, out);
            self.writing_back.insert(token, path);
        }
    }

    /// Plans to save the writes whose files have failed, and to remove the redo files.
    fn begin_finishing(&mut self, blocked: &[&DiskOp]) {
        let mut kept = Writes::default();
        for file in &self.failed {
            // The plane no longer wants the content of a file that it removes.
            if !blocked.iter().any(|op| removal::removes(op, file)) {
                for layer in self.layers() {
                    kept.copy_file(file, layer);
                }
            }
        }
        let mut steps = Vec::new();
        if self.are_kept_files_stale || !kept.files().eq(self.kept.files()) {
            let mut by_folder = KeptCommits::by_folder(self.run_id(), kept.ops());
            for (folder, commits) in &mut by_folder {
                let known = self.kept_folders.entry(folder.clone());
                commits.run_id = *known.or_insert(commits.run_id);
            }
            for folder in self.kept_folders.keys() {
                steps.extend(match by_folder.get(folder) {
                    Some(commits) => commits.save(folder),
                    None => KeptCommits::remove(folder),
                });
            }
            self.are_kept_files_stale = true;
        }
        if self.may_have_files {
            steps.extend(self.mirrors.remove());
        }
        self.phase = Phase::Finishing(Steps::new(steps), kept);
    }

    fn run_next_step(&mut self, out: &mut Vec<DiskRequest>) {
        let (Phase::Creating(steps) | Phase::Finishing(steps, _)) = &mut self.phase else {
            return;
        };
        if steps.is_running {
            return;
        }
        let Some(op) = steps.ops.pop_front() else {
            return self.end_steps();
        };
        steps.is_running = true;
        self.submit(Mirrors::QUEUE, op, out);
    }

    /// Enters the next phase after the last step has succeeded.
    fn end_steps(&mut self) {
        let Phase::Finishing(_, kept) = std::mem::replace(&mut self.phase, Phase::Open) else {
            return;
        };
        self.phase = Phase::Absent;
        self.may_have_files = false;
        self.may_have_batches = false;
        self.current = Writes::default();
        self.retiring = Writes::default();
        let folders = BTreeSet::from_iter(kept.files().filter_map(paths::partition_folder));
        self.kept_folders
            .retain(|folder, _| folders.contains(folder));
        self.are_kept_files_stale = false;
        let kept_files = BTreeSet::from_iter(kept.files());
        self.errors.retain(|file, _| kept_files.contains(file));
        self.failed.clear();
        if !kept.is_empty() {
            self.retry_at = self.now + RETRY_TICKS;
        }
        self.kept = kept;
    }

    /// Handles a completion of its own requests. Returns the commits that are now durable.
    pub(super) fn complete(&mut self, done: &DiskCompletion) -> Vec<Commit> {
        let error = done.result.as_ref().err().map(|error| error.kind);
        if let Some(file) = self.writing_back.remove(&done.token) {
            if let Some(kind) = error {
                self.failed.insert(file.clone());
                self.errors.insert(file, kind);
                if matches!(self.phase, Phase::Open) {
                    self.give_up_files();
                }
            }
        } else if !self.batches.is_empty() {
            for batch in &mut self.batches {
                if take_token(&mut batch.writes, done.token) {
                    batch.has_failed |= error.is_some();
                }
            }
            return self.take_durable_commits();
        } else {
            // The folder of the redo files or of the kept commits may never have been created.
            let error = done.result.as_ref().err();
            self.on_step(error.is_none_or(|error| {
                (error.verb, error.kind) == (DiskVerb::SyncDir, DiskErrorKind::NotFound)
            }));
        }
        Vec::new()
    }

    fn on_step(&mut self, has_succeeded: bool) {
        let has_only_empty_files = self.may_have_files && !self.may_have_batches;
        match &mut self.phase {
            Phase::Creating(steps) | Phase::Finishing(steps, _) if has_succeeded => {
                steps.is_running = false;
            }
            // They may stay, since a start finds nothing in them to apply.
            Phase::Finishing(..) if has_only_empty_files => self.end_steps(),
            _ => {
                self.give_up_files();
                self.retry_at = self.now + RETRY_TICKS;
            }
        }
    }

    /// Ends the batches whose writes have completed, in their order. A failed one takes the later
    /// ones with it.
    fn take_durable_commits(&mut self) -> Vec<Commit> {
        let mut durable = Vec::new();
        let is_durable = |batch: &Batch| batch.writes.is_empty() && !batch.has_failed;
        while self.batches.front().is_some_and(is_durable)
            && let Some(batch) = self.batches.pop_front()
        {
            durable.extend(self.on_durable(batch));
        }
        if self.batches.iter().any(|batch| batch.has_failed) {
            self.give_up_files();
            if self.batches.iter().all(|batch| batch.writes.is_empty()) {
                let commits = self.batches.drain(..).flat_map(|batch| batch.commits);
                self.queued = commits.chain(self.queued.drain(..)).collect();
            }
        }
        durable
    }

    fn on_durable(&mut self, batch: Batch) -> Vec<Commit> {
        if batch.retires_previous {
            self.retiring = Writes::default();
        }
        if self.current.is_empty() {
            self.current_ends_at = self.now + self.epoch_ticks_max;
        }
        for (path, offset, data) in batch.commits.iter().flatten().map(write_of) {
            self.current.put_chunks(path, offset, data);
        }
        batch.commits
    }

    fn give_up_files(&mut self) {
        if matches!(self.phase, Phase::Creating(_) | Phase::Open) {
            tracing::warn!("shared commits pause after a disk error");
        }
        self.phase = Phase::Draining;
        self.create_at = self.now + RECREATE_TICKS;
    }
}
