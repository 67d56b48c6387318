//! The compressor's thread: it scans, runs one job at a time, and reports what keeps it from that.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::File;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use biplane_journal::DiskPath;
use biplane_partition_plane::offline::host_queue;
use tracing::{debug, warn};

use super::super::execute::{Files, Worker};
use super::super::space::FreeForJobs;
use super::super::{DataFolder, FileView};
use super::backlog::{Backlog, Next};
use super::changes::{Partition, Scope};
use super::choice::{self, Job};
use super::forced::Forced;
use super::{Figures, Shared, scan};
use crate::core::monitor::OperatorWarning;
use crate::driver::os::platform;
use crate::driver::storage::compression::{Gain, Outcome, Progress};

/// Added to the thread's niceness. It still gets a tenth of a CPU that another thread keeps busy.
const NICENESS: i32 = 10;
/// The changes of this time share one scan.
const SCAN_PAUSE_MIN: Duration = Duration::from_millis(100);
/// A scan opens every compressed segment of its partitions, so it is followed by a pause this many
/// times as long as it took, unless the disk is full.
const SCAN_PAUSE_FACTOR: u32 = 20;
const SCAN_PAUSE_MAX: Duration = Duration::from_secs(60);
/// The time between two checks while jobs wait for free space.
const SPACE_PERIOD: Duration = Duration::from_secs(1);
/// The pause before failed jobs and scans are repeated. It doubles while any of them fails.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(2);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(600);
/// The least time between two log lines for the same kind of warning.
const LOG_PERIOD: Duration = Duration::from_secs(60);

/// The failures that wait for a retry. The backlog has the failed jobs themselves.
struct Failures {
    /// Partitions whose folders could not be read or cleaned.
    partitions: BTreeSet<Partition>,
    /// Whether a folder above partitions could not be listed.
    is_walk_incomplete: bool,
    /// The last error, with its path.
    last: String,
    retry_at: Option<Instant>,
    pause: Duration,
}

impl Failures {
    fn record(&mut self, error: impl Display) {
        self.last = error.to_string();
        self.retry_at
            .get_or_insert_with(|| Instant::now() + self.pause);
    }
}

pub(super) struct Runner {
    files: Arc<Files>,
    view: FileView,
    worker: Worker,
    shared: Arc<Shared>,
    /// The lock of the data folder. A job keeps it, so that no other node of this process opens the
    /// folder before the job has ended.
    lock: Weak<File>,
    /// Whether plain segments get jobs.
    compresses: bool,
    forced: Option<Forced>,
    backlog: Backlog,
    failures: Failures,
    /// The end of the last scan, and the pause after it.
    last_scan: (Instant, Duration),
    /// The codes of the warnings that were logged lately, and when.
    logged: Vec<(&'static str, Instant)>,
}

impl Runner {
    pub(super) fn new(
        folder: &DataFolder,
        files: &Arc<Files>,
        shared: &Arc<Shared>,
        compresses: bool,
        forced: Option<Forced>,
    ) -> Self {
        files.changes.set_watched(true);
        Self {
            files: Arc::clone(files),
            view: folder.view(),
            worker: Worker::new(Arc::clone(files)),
            shared: Arc::clone(shared),
            lock: Arc::downgrade(&folder.lock),
            compresses,
            forced,
            backlog: Backlog::default(),
            failures: Failures {
                partitions: BTreeSet::new(),
                is_walk_incomplete: false,
                last: String::new(),
                retry_at: None,
                pause: RETRY_PAUSE_MIN,
            },
            last_scan: (Instant::now(), Duration::ZERO),
            logged: Vec::new(),
        }
    }

    pub(super) fn run(mut self) {
        if let Err(error) = platform::lower_thread_priority(NICENESS) {
            debug!(%error, "the compressor keeps its priority");
        }
        self.walk(&[]);
        while !self.is_stopped() {
            self.scan_changes();
            self.retry();
            self.force();
            let next = self.next();
            self.publish(&next);
            let is_busy = matches!(next, Next::Run(_));
            self.shared.is_busy.store(is_busy, Ordering::Relaxed);
            match next {
                Next::Run(job) => self.run_job(job),
                _ if !self.compresses && !self.backlog.has_compressed_files() => break,
                waiting => self.sleep(waiting != Next::Nothing),
            }
        }
        self.files.changes.set_watched(false);
        self.files.changes.take();
    }

    fn is_stopped(&self) -> bool {
        self.shared.is_stopped.load(Ordering::Relaxed)
    }

    fn next(&self) -> Next {
        if self.compresses && !self.files.may_compress() {
            return Next::Nothing;
        }
        self.backlog.next(|| free(&self.files, &self.shared).bytes)
    }

    fn sleep(&mut self, lacks_space: bool) {
        let deadlines = [
            (!self.files.changes.is_empty())
                .then(|| self.next_scan().min(Instant::now() + SPACE_PERIOD)),
            lacks_space.then(|| Instant::now() + SPACE_PERIOD),
            self.failures.retry_at,
            self.forced.as_ref().map(|forced| forced.due),
        ];
        self.worker.release_memory();
        let deadline = deadlines.into_iter().flatten().min();
        self.files.changes.wait(deadline);
    }

    /// Inspects every partition below the stream and the topic with these ids.
    fn walk(&mut self, ids: &[u32]) {
        if self.is_stopped() {
            return;
        }
        if let Ok(ids) = ids.try_into() {
            return self.inspect(Partition(ids));
        }
        match scan::ids_below(&self.files, ids) {
            Ok(below) => {
                for id in below {
                    self.walk(&[ids, &[id]].concat());
                }
            }
            Err(error) if self.compresses && !is_other_kind(&error) => {
                self.failures.is_walk_incomplete = true;
                self.failures
                    .record(format_args!("a folder in streams: {error}"));
            }
            Err(_) => {}
        }
    }

    /// Removes what a crash has left in a partition's folder, and scans that.
    fn inspect(&mut self, partition: Partition) {
        let Some(_lock) = self.lock.upgrade() else {
            return;
        };
        self.failures.partitions.remove(&partition);
        let folder = partition.folder();
        let cleaned = match scan::has_files_of_layer(&self.files, partition) {
            Ok(true) => self.worker.remove_leftovers(host_queue(), &folder),
            Err(error) if is_other_kind(&error) => return,
            // The partition reports a folder that it cannot use.
            Ok(false) | Err(_) if !self.compresses => return,
            other => other.map(drop),
        };
        self.scan(partition);
        if let Err(error) = cleaned {
            self.failures.partitions.insert(partition);
            self.failures.record(format_args!("{folder}: {error}"));
        }
    }

    fn scan(&mut self, partition: Partition) {
        match scan::partition(&self.view, partition, self.compresses) {
            Ok(found) => self.backlog.on_scan(partition, found.jobs, found.saved),
            Err(error) => {
                self.failures.partitions.insert(partition);
                self.failures.record(error);
            }
        }
    }

    /// On a full disk, a long pause would let backups use up the room for jobs.
    fn next_scan(&self) -> Instant {
        let (ended, pause) = self.last_scan;
        let is_urgent = pause > SCAN_PAUSE_MIN && free(&self.files, &self.shared).is_disk_full;
        ended + if is_urgent { SCAN_PAUSE_MIN } else { pause }
    }

    fn scan_changes(&mut self) {
        let began = Instant::now();
        if self.files.changes.is_empty() || began < self.next_scan() {
            return;
        }
        let mut partitions = BTreeSet::new();
        for scope in self.files.changes.take() {
            partitions.extend(self.backlog.partitions_in(scope));
            // Without the setting, no other partition can gain a job or a compressed file.
            partitions.extend(scope.partition().filter(|_| self.compresses));
        }
        for partition in partitions {
            if !self.is_stopped() {
                self.scan(partition);
            }
        }
        let pause = began.elapsed() * SCAN_PAUSE_FACTOR;
        self.last_scan = (Instant::now(), pause.clamp(SCAN_PAUSE_MIN, SCAN_PAUSE_MAX));
    }

    fn retry(&mut self) {
        let failures = &mut self.failures;
        let is_due = |at: &mut Instant| *at <= Instant::now();
        if failures.retry_at.take_if(is_due).is_none() {
            return;
        }
        failures.pause = RETRY_PAUSE_MAX.min(failures.pause * 2);
        let partitions = std::mem::take(&mut failures.partitions);
        if std::mem::take(&mut failures.is_walk_incomplete) {
            self.walk(&[]);
        }
        partitions.into_iter().for_each(|it| self.inspect(it));
        self.backlog.retry_failed();
    }

    fn run_job(&mut self, job: Job) {
        let name = format!("{:020}.log", job.start);
        let path = job.partition.folder().join(&name).expect("a short name");
        match self.compress(&path, Some(job)) {
            Ok(End::Done(Outcome::Compressed { plain, stored })) if !job.is_fold => {
                debug!(%path, plain, stored, "compressed a segment");
                self.backlog.on_compressed(job, stored);
            }
            Ok(End::Done(Outcome::Incompressible)) => self.backlog.on_incompressible(job),
            // A scan tells what the segment has become.
            Ok(End::Done(_)) => {
                self.backlog.remove(job);
                self.files.changes.add(Scope::only(job.partition));
            }
            Ok(End::LacksSpace(needed)) => self.backlog.on_lack_of_space(job, needed),
            Err(error) => {
                self.backlog.on_failure(job);
                self.failures.record(format_args!("{path}: {error}"));
            }
        }
    }

    /// Runs a job of the test switch, if one is due.
    fn force(&mut self) {
        let Some(mut forced) = self.forced.take_if(|it| it.due <= Instant::now()) else {
            return;
        };
        if self.files.may_compress()
            && let Some(path) = forced.choose(&self.files, &self.view)
        {
            let end = self.compress(&path, None);
            debug!(%path, ?end, "forced a job");
            self.files.changes.record(&path);
        }
        forced.pause();
        self.forced = Some(forced);
    }

    /// Runs `job` on the segment `path`, or without one a forced job.
    fn compress(&mut self, path: &DiskPath, job: Option<Job>) -> io::Result<End> {
        let Some(_lock) = self.lock.upgrade() else {
            return Ok(End::Done(Outcome::Cancelled));
        };
        let (files, shared) = (&*self.files, &*self.shared);
        let free_at_start = free(files, shared).bytes;
        let (mut lacked, mut resumed) = (None, Instant::now());
        let mut proceed = |progress: Progress| {
            shared.space.set_used(progress.stored);
            let now_free = free(files, shared);
            if !choice::fits(&progress, free_at_start, now_free.bytes) {
                lacked = Some(progress.stored + choice::space_needed(&progress));
                return false;
            }
            let is_throttled = files.throttles_reads.load(Ordering::Relaxed);
            let worked = resumed.elapsed();
            thread::sleep(choice::pause(worked, is_throttled, now_free.is_disk_full));
            resumed = Instant::now();
            // A purge since the scan may have given the name to the segment that is being written.
            let is_same = job.is_none_or(|job| job.bytes == progress.plain_total);
            let is_allowed = files.may_compress() || job.is_some_and(|job| job.is_fold);
            is_same && is_allowed && !shared.is_stopped.load(Ordering::Relaxed)
        };
        let gain = job.map_or(Gain::Any, |_| Gain::Required);
        let outcome = self.worker.compress(host_queue(), path, gain, &mut proceed);
        shared.space.set_used(0);
        outcome.map(|outcome| lacked.map_or(End::Done(outcome), End::LacksSpace))
    }

    fn publish(&mut self, next: &Next) {
        let mut warnings = Vec::new();
        let failures = &mut self.failures;
        let folders = failures.partitions.len() + usize::from(failures.is_walk_incomplete);
        match self.backlog.failures() + folders {
            0 => (failures.retry_at, failures.pause) = (None, RETRY_PAUSE_MIN),
            count => warnings.push(OperatorWarning::new(
                "compression_fails",
                format!(
                    "compression fails for {count} of the files, last {}",
                    failures.last
                ),
                "check the disk, its free space and the file's permissions; the node tries again",
            )),
        }
        if let Next::LacksSpace(needed) = next {
            warnings.push(OperatorWarning::new(
                "compression_lacks_space",
                format!(
                    "the next segment needs {} MiB of free space to be compressed",
                    needed.div_ceil(1 << 20)
                ),
                "free that much once, or grow the file system; each compressed segment frees more",
            ));
        }
        self.logged.retain(|(_, at)| at.elapsed() < LOG_PERIOD);
        for it in &warnings {
            if self.logged.iter().all(|(code, _)| *code != it.code) {
                warn!(warning = it.code, advice = it.advice, "{}", it.message);
                self.logged.push((it.code, Instant::now()));
            }
        }
        *self.shared.figures.lock() = Figures {
            saved_bytes: self.backlog.saved_bytes(),
            waiting_bytes: self.backlog.waiting_bytes(),
            warnings,
        };
    }
}

/// How a job has ended.
#[derive(Debug)]
enum End {
    Done(Outcome),
    /// It needs so many free bytes.
    LacksSpace(u64),
}

fn free(files: &Files, shared: &Shared) -> FreeForJobs {
    shared.space.free(files.location.current())
}

/// Whether the error is about a file of another program that has a number as its name.
fn is_other_kind(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotADirectory
}
