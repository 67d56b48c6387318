//! Shared commits: on a node without peers, the small synced writes of all `persisted` partitions
//! share one sync of the redo files.
//!
//! [`SharedCommits`] sits between the planes of a node and its disk, and keeps the contract of
//! [`DiskOp`]: a plane cannot tell it from a disk that syncs quickly. The plane marks the requests
//! that may be shared. A *commit* is one or two such requests, which become durable together:
//!
//! - For a small flush: the write of its messages, which the segment already has unsynced, and the
//!   write of `segments.end`.
//! - For an offset store: the replacement of an offset file by one of the same length.
//!
//! A write is *pending* from its batch until a later batch records that its own file has synced it.
//! A start applies all pending writes again, so it must never find one that is out of date:
//!
//! - A small synced write over pending bytes goes into a batch too.
//! - Any other change of those bytes, and the removal or renaming of their file, waits.
//! - A read does not wait. It gets the pending bytes laid over what the file has.
//!
//! While there are no redo files, the requests of a commit go to the disk one after the other.
//!
//! `redo` writes the batches and retires them, `pending` stores the pending writes, and `replay`
//! plans the work of a start. `recovery::kept_commits` saves the writes that their files refuse.
//! `docs/protocol/shared-commits.md` has the formats and the reasons.

mod pending;
mod redo;
mod replay;

use std::collections::{BTreeMap, VecDeque};

use biplane_journal::{
    DiskCompletion, DiskError, DiskErrorKind, DiskOp, DiskReply, DiskRequest, DiskView,
    GroupCommit, GroupCommitConfig, Overlay, QueueId,
};

use self::pending::ReadPatch;
use self::redo::{Commit, Conflict, Redo};
pub use self::replay::{CommitReplay, FolderReplay};
use crate::config::options::RecoveryOptions;
use crate::node::context::Context;
use crate::node::io::Output;
use crate::recovery::kept_commits::KeptCommits;

/// The largest flush that is shared, in bytes. A shared byte is written three times, which a cloud
/// volume cannot afford for more than a few pages.
pub(crate) const SHARED_BYTES_MAX: u64 = 16 << 10;

/// The bit in the token of a commit's last request.
const ENDS_COMMIT: u64 = 1 << 63;
/// The bit in the token of a commit's first request, if the next request belongs to it too.
const BEGINS_COMMIT: u64 = 1 << 62;

/// Submits a commit of one request, and returns its token.
pub(crate) fn submit_one(queue: QueueId, op: DiskOp, cx: &mut Context) -> u64 {
    submit_marked(queue, op, ENDS_COMMIT, cx)
}

/// Submits a commit of two requests, and returns their tokens. The second never becomes durable
/// without the first.
pub(crate) fn submit_pair(
    queue: QueueId,
    [first, second]: [DiskOp; 2],
    cx: &mut Context,
) -> [u64; 2] {
    let first = submit_marked(queue, first, BEGINS_COMMIT, cx);
    [first, submit_one(queue, second, cx)]
}

fn submit_marked(queue: QueueId, op: DiskOp, mark: u64, cx: &mut Context) -> u64 {
    let token = cx.token() | mark;
    cx.out.push(Output::Disk(DiskRequest { queue, token, op }));
    token
}

/// The unit in which requests wait for their turn.
#[derive(Debug)]
enum Work {
    Request(DiskRequest),
    Commit(Commit),
    /// The second request of a commit that is not shared. It runs once the first has succeeded.
    Dependent(DiskRequest),
}

/// What happens to a request that is not part of a shared commit.
#[derive(Clone, Copy)]
enum Route {
    Disk,
    Batch,
    Wait,
    Fail(DiskErrorKind),
}

/// Counts the work in flight of one queue. Only one of the counts is above zero at a time, so that
/// the requests keep their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct InFlight {
    commits: usize,
    requests: usize,
}

/// Lets the small synced writes of all partitions share syncs, on a node without peers.
///
/// The host gives it every disk request of its planes, in order, and passes its answers back.
/// Before the host creates it, a [`CommitReplay`] must have applied what the last process left,
/// or the host passes it to [`Self::take_over`].
#[derive(Debug)]
pub struct SharedCommits {
    redo: Redo,
    /// The first request of a commit whose second has not been submitted yet.
    first_of_pair: Option<DiskRequest>,
    /// An idle queue's entry stays until the next tick, since it will probably be used again.
    in_flight: BTreeMap<QueueId, InFlight>,
    waiting: BTreeMap<QueueId, VecDeque<Work>>,
    /// The pending bytes in the range of each read in flight, by its queue and token.
    patches: BTreeMap<(QueueId, u64), ReadPatch>,
    answers: VecDeque<DiskCompletion>,
    is_closed: bool,
}

impl SharedCommits {
    /// Creates it, and changes `options` so that a plane that starts with them marks its commits.
    /// No file is created before the first commit. It reads the kept commits from `disk`, and so
    /// blocks on it.
    #[must_use]
    pub fn open(
        config: &GroupCommitConfig,
        options: &mut RecoveryOptions,
        disk: &dyn DiskView,
    ) -> Self {
        // The other half of the delay is left for the write-back.
        let mut redo = Redo::new(config, options.sync_delay_ticks / 2);
        options.commit_run_id = Some(redo.run_id());
        for (folder, commits) in KeptCommits::read_applicable(disk) {
            let runs = &mut options.runs_of_kept_commits;
            runs.insert(folder.clone(), commits.run_id);
            redo.resume_kept(folder, commits.run_id, &commits.writes);
        }
        Self {
            redo,
            first_of_pair: None,
            in_flight: BTreeMap::new(),
            waiting: BTreeMap::new(),
            patches: BTreeMap::new(),
            answers: VecDeque::new(),
            is_closed: false,
        }
    }

    /// Takes over a replay that the start could not finish, as on a full disk. Its writes become
    /// pending again, and the old redo files stay until all of them are written back or kept. Call
    /// it before a plane starts with `options`.
    ///
    /// # Panics
    ///
    /// Unless the replay [allows that](CommitReplay::can_be_taken_over).
    pub fn take_over(&mut self, replay: CommitReplay, options: &mut RecoveryOptions) {
        assert!(replay.can_be_taken_over());
        for partition in replay.folders {
            let (folder, run_id) = (partition.folder, partition.commits.run_id);
            options.runs_of_kept_commits.insert(folder.clone(), run_id);
            let writes = partition.writes.unwrap_or_default();
            self.redo.resume_kept(folder, run_id, &writes);
        }
        self.redo.inherit_files();
    }

    /// Takes a request of a plane. Call [`Self::flush`] after all that have arrived together.
    pub fn submit(&mut self, request: DiskRequest, out: &mut Vec<DiskRequest>) {
        let queue = request.queue;
        let work = if request.token & BEGINS_COMMIT != 0 {
            return self.first_of_pair = Some(request);
        } else if request.token & ENDS_COMMIT != 0 {
            let first = self.first_of_pair.take();
            Work::Commit(first.into_iter().chain([request]).collect())
        } else {
            Work::Request(request)
        };
        if let Some(waiting) = self.waiting.get_mut(&queue) {
            waiting.push_back(work);
        } else if let Some(work) = self.start(queue, work, out) {
            self.waiting.insert(queue, VecDeque::from([work]));
        }
    }

    /// Handles the completion of any request that this has passed to the disk. Then fetch the
    /// results with [`Self::next_answer`], and call [`Self::flush`].
    pub fn complete(&mut self, mut done: DiskCompletion, out: &mut Vec<DiskRequest>) {
        if GroupCommit::owns(done.queue) {
            for commit in self.redo.complete(&done) {
                self.in_flight_of(commit[0].queue).commits -= 1;
                self.answers.extend(commit.iter().map(succeeded));
            }
            return self.resume_all(out);
        }
        let queue = done.queue;
        self.in_flight_of(queue).requests -= 1;
        if let Ok(DiskReply::Data(bytes)) = &mut done.result {
            let patch = self.patches.remove(&(queue, done.token));
            patch.into_iter().for_each(|patch| patch.apply(bytes));
        } else if let Err(error) = &done.result {
            self.patches.remove(&(queue, done.token));
            if done.token & BEGINS_COMMIT != 0 {
                let error = error.clone();
                self.answers.push_back(done);
                self.fail_dependent(queue, error);
                return self.resume(queue, out);
            }
        }
        self.answers.push_back(done);
        if !self.waiting.is_empty() {
            self.resume(queue, out);
        }
    }

    /// Returns the next completion, which the host passes to the plane that made the request.
    pub fn next_answer(&mut self) -> Option<DiskCompletion> {
        self.answers.pop_front()
    }

    /// Starts the next batch with all commits that wait for one, and any other work that is due.
    pub fn flush(&mut self, out: &mut Vec<DiskRequest>) {
        let fronts = self.waiting.values().filter_map(VecDeque::front);
        let blocked = fronts.filter_map(|work| match work {
            Work::Request(request) | Work::Dependent(request) => Some(&request.op),
            Work::Commit(_) => None,
        });
        // These commits are not shared after all. They precede the waiting work of their queues.
        for commit in self.redo.advance(blocked, out).into_iter().rev() {
            let queue = commit[0].queue;
            self.in_flight_of(queue).commits -= 1;
            let waiting = self.waiting.entry(queue).or_default();
            waiting.push_front(Work::Commit(commit));
        }
        self.resume_all(out);
    }

    /// The part of [`Self::tick`] that does not depend on the planes' conditions.
    pub(crate) fn advance(&mut self, disk_room: u64) {
        self.is_closed = self.redo.is_closed();
        self.in_flight.retain(|_, it| *it != InFlight::default());
        self.redo.tick(disk_room);
    }

    pub(crate) fn has_kept_commits(&self) -> bool {
        self.redo.has_kept_commits()
    }

    /// For a stop: syncs all pending writes in their own files, and removes the redo files.
    /// Call [`Self::flush`] afterwards.
    pub fn close(&mut self) {
        self.redo.close();
    }

    /// Whether that work is done, and a tick has told the planes. They then close their marks.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Returns the pending writes, for a reader that does not submit its reads here.
    #[must_use]
    pub fn overlay(&self) -> Overlay {
        Overlay::of(&self.redo.pending_writes())
    }

    fn in_flight_of(&mut self, queue: QueueId) -> &mut InFlight {
        self.in_flight.entry(queue).or_default()
    }

    /// Starts the oldest work of a queue. Returns what has to wait of it.
    fn start(&mut self, queue: QueueId, work: Work, out: &mut Vec<DiskRequest>) -> Option<Work> {
        let in_flight = *self.in_flight_of(queue);
        match work {
            Work::Commit(commit) => self.start_commit(commit, in_flight, out),
            Work::Dependent(_) if in_flight != InFlight::default() => Some(work),
            Work::Request(request) | Work::Dependent(request) => {
                let route = self.route(&request.op, in_flight);
                self.follow(route, request, out).map(Work::Request)
            }
        }
    }

    fn start_commit(
        &mut self,
        mut commit: Commit,
        in_flight: InFlight,
        out: &mut Vec<DiskRequest>,
    ) -> Option<Work> {
        let queue = commit[0].queue;
        let is_shared = self.redo.accepts(&commit);
        if self.redo.is_removing_files() || is_shared && in_flight.requests > 0 {
            return Some(Work::Commit(commit));
        }
        if is_shared {
            self.in_flight_of(queue).commits += 1;
            self.redo.push(commit);
            return None;
        }
        self.redo.ask_for_files();
        match self.route(&commit[0].op, in_flight) {
            Route::Wait | Route::Batch => Some(Work::Commit(commit)),
            Route::Fail(kind) => {
                let answers = commit.iter().map(|request| failed(request, kind));
                self.answers.extend(answers);
                None
            }
            Route::Disk => {
                self.follow(Route::Disk, commit.remove(0), out);
                commit.pop().map(Work::Dependent)
            }
        }
    }

    fn route(&self, op: &DiskOp, in_flight: InFlight) -> Route {
        match self.redo.conflict(op) {
            Conflict::None if in_flight.commits == 0 => Route::Disk,
            Conflict::SmallOverwrite if in_flight.requests == 0 => Route::Batch,
            Conflict::FileFails(kind) if in_flight == InFlight::default() => Route::Fail(kind),
            _ => Route::Wait,
        }
    }

    /// Sends a request on its route. Returns it if it has to wait.
    fn follow(
        &mut self,
        route: Route,
        request: DiskRequest,
        out: &mut Vec<DiskRequest>,
    ) -> Option<DiskRequest> {
        match route {
            Route::Disk => {
                if let DiskOp::Read { path, offset, len } = &request.op
                    && let Some(patch) = self.redo.read_patch(path, *offset, *len)
                {
                    self.patches.insert((request.queue, request.token), patch);
                }
                self.in_flight_of(request.queue).requests += 1;
                out.push(request);
            }
            Route::Batch => {
                self.in_flight_of(request.queue).commits += 1;
                self.redo.push(vec![request]);
            }
            Route::Fail(kind) => self.answers.push_back(failed(&request, kind)),
            Route::Wait => return Some(request),
        }
        None
    }

    /// Fails the second request of a commit with the error of the first.
    fn fail_dependent(&mut self, queue: QueueId, error: DiskError) {
        let next = self.waiting.get_mut(&queue).and_then(VecDeque::pop_front);
        let Some(Work::Dependent(DiskRequest { token, .. })) = next else {
            unreachable!("the second request of a commit waits for the first");
        };
        self.answers.push_back(DiskCompletion {
            queue,
            token,
            result: Err(error),
        });
    }

    fn resume_all(&mut self, out: &mut Vec<DiskRequest>) {
        if !self.waiting.is_empty() {
            for queue in Vec::from_iter(self.waiting.keys().copied()) {
                self.resume(queue, out);
            }
        }
    }

    /// Starts the waiting work of a queue, as far as it can proceed.
    fn resume(&mut self, queue: QueueId, out: &mut Vec<DiskRequest>) {
        let Some(mut waiting) = self.waiting.remove(&queue) else {
            return;
        };
        while let Some(work) = waiting.pop_front() {
            if let Some(rest) = self.start(queue, work, out) {
                waiting.push_front(rest);
                self.waiting.insert(queue, waiting);
                return;
            }
        }
    }
}

fn succeeded(request: &DiskRequest) -> DiskCompletion {
    DiskCompletion {
        queue: request.queue,
        token: request.token,
        result: Ok(DiskReply::Done),
    }
}

fn failed(request: &DiskRequest, kind: DiskErrorKind) -> DiskCompletion {
    let (verb, path) = (request.op.verb(), request.op.path().clone());
    DiskCompletion {
        result: Err(DiskError { verb, path, kind }),
        ..succeeded(request)
    }
}
