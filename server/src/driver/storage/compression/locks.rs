//! The locks of segments and folders, and the jobs that a change cancels.
//!
//! The lock of a folder excludes those of everything below it.

use biplane_journal::DiskPath;
use parking_lot::{Condvar, Mutex, MutexGuard};

#[derive(Debug, Default)]
pub(super) struct Locks {
    /// No system call is made under this mutex.
    state: Mutex<State>,
    released: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// A thread holds at most two, so the list is short.
    held: Vec<DiskPath>,
    jobs: Vec<RunningJob>,
    /// The segments of which a form has lost its name, and whose folder then failed to sync.
    unsynced: Vec<DiskPath>,
}

#[derive(Debug)]
struct RunningJob {
    segment: DiskPath,
    is_cancelled: bool,
}

impl State {
    #[inline]
    fn is_free(&self, path: &DiskPath) -> bool {
        let overlaps = |held: &DiskPath| held.is_within(path) || path.is_within(held);
        !self.held.iter().any(overlaps)
    }

    #[inline]
    fn cancel_jobs(&mut self, path: &DiskPath) {
        for job in &mut self.jobs {
            job.is_cancelled |= job.segment.is_within(path);
        }
    }
}

/// The lock of one path, which dropping releases.
pub(crate) struct Lock<'a> {
    locks: &'a Locks,
    path: DiskPath,
}

impl Drop for Lock<'_> {
    #[inline]
    fn drop(&mut self) {
        let mut state = self.locks.state.lock();
        let position = state.held.iter().position(|held| *held == self.path);
        state.held.swap_remove(position.expect("the lock is held"));
        drop(state);
        self.locks.released.notify_all();
    }
}

/// The right to write a segment's temporary file, which one job has at a time.
pub(super) struct JobPermit<'a> {
    locks: &'a Locks,
    segment: DiskPath,
}

impl<'a> JobPermit<'a> {
    /// Waits for the segment's lock. Returns `None` if the job has been cancelled.
    pub(super) fn lock(&self) -> Option<Lock<'a>> {
        let mut state = self.locks.wait_for(&[&self.segment]);
        let is_valid = |job: &RunningJob| job.segment == self.segment && !job.is_cancelled;
        let may_go_on = state.jobs.iter().any(is_valid);
        may_go_on.then(|| self.locks.take(&mut state, &self.segment))
    }
}

impl Drop for JobPermit<'_> {
    fn drop(&mut self) {
        let jobs = &mut self.locks.state.lock().jobs;
        jobs.retain(|job| job.segment != self.segment);
    }
}

impl Locks {
    /// Waits for the locks of all `paths` at once, and cancels the jobs at or below them.
    pub(super) fn lock<const N: usize>(&self, paths: [&DiskPath; N]) -> [Lock<'_>; N] {
        let mut state = self.wait_for(&paths);
        paths.map(|path| {
            state.cancel_jobs(path);
            self.take(&mut state, path)
        })
    }

    /// As [`Self::lock`], if that needs no waiting.
    #[inline]
    pub(super) fn try_lock(&self, path: &DiskPath) -> Option<Lock<'_>> {
        let mut state = self.state.lock();
        state.cancel_jobs(path);
        state.is_free(path).then(|| self.take(&mut state, path))
    }

    /// Returns `None` if the segment has a job already.
    pub(super) fn begin_job(&self, segment: &DiskPath) -> Option<JobPermit<'_>> {
        let jobs = &mut self.state.lock().jobs;
        if jobs.iter().any(|job| job.segment == *segment) {
            return None;
        }
        jobs.push(RunningJob {
            segment: segment.clone(),
            is_cancelled: false,
        });
        Some(JobPermit {
            locks: self,
            segment: segment.clone(),
        })
    }

    /// Returns the segments at or below `path` that have a job, cancelled or not.
    pub(super) fn jobs_within(&self, path: &DiskPath) -> Vec<DiskPath> {
        let state = self.state.lock();
        let segments = state.jobs.iter().map(|job| &job.segment);
        segments.filter(|it| it.is_within(path)).cloned().collect()
    }

    pub(super) fn note_unsynced(&self, segment: &DiskPath) {
        self.state.lock().unsynced.push(segment.clone());
    }

    /// Removes and returns the noted segments at or below `path`.
    pub(super) fn take_unsynced(&self, path: &DiskPath) -> Vec<DiskPath> {
        let unsynced = &mut self.state.lock().unsynced;
        unsynced.extract_if(.., |it| it.is_within(path)).collect()
    }

    fn wait_for(&self, paths: &[&DiskPath]) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        while !paths.iter().all(|path| state.is_free(path)) {
            self.released.wait(&mut state);
        }
        state
    }

    #[inline]
    fn take(&self, state: &mut State, path: &DiskPath) -> Lock<'_> {
        state.held.push(path.clone());
        Lock {
            locks: self,
            path: path.clone(),
        }
    }
}
