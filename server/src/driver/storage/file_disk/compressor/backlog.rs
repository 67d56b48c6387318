//! The jobs that the scans have found, their order, and the bytes that compression saves. It has a
//! few entries for each plain candidate, and one for each partition with compressed segments.

use std::collections::{BTreeMap, BTreeSet};

use super::changes::{Partition, Scope};
use super::choice::Job;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// `needed` is the free space that its last attempt has lacked, or 0.
    Waiting { needed: u64 },
    /// Its samples did not shrink. It is kept so that the next scan does not add it again.
    Incompressible,
}

/// What the compressor can do now.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Run(Job),
    /// The least demanding job needs so many free bytes.
    LacksSpace(u64),
    Nothing,
}

#[derive(Debug, Default)]
pub(super) struct Backlog {
    jobs: BTreeMap<Job, State>,
    /// The waiting jobs by needed space and size, without those that wait for a retry.
    queue: BTreeSet<(u64, u64, Job)>,
    /// The waiting jobs whose last attempt has failed.
    failed: BTreeSet<Job>,
    saved: BTreeMap<Partition, i64>,
    saved_bytes: i64,
    waiting_bytes: u64,
}

impl Backlog {
    pub(super) fn saved_bytes(&self) -> i64 {
        self.saved_bytes
    }

    /// Returns the plain bytes that wait to be compressed.
    pub(super) fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes
    }

    pub(super) fn has_compressed_files(&self) -> bool {
        !self.saved.is_empty()
    }

    pub(super) fn failures(&self) -> usize {
        self.failed.len()
    }

    fn jobs_in(&self, scope: Scope) -> impl Iterator<Item = Job> {
        let first = Job {
            partition: *scope.range().start(),
            ..Job::default()
        };
        let jobs = self.jobs.range(first..).map(|(job, _)| *job);
        jobs.take_while(move |job| scope.range().contains(&job.partition))
    }

    /// Returns the partitions in `scope` that have jobs or compressed segments.
    pub(super) fn partitions_in(&self, scope: Scope) -> impl Iterator<Item = Partition> {
        let compressed = self.saved.range(scope.range()).map(|(it, _)| *it);
        compressed.chain(self.jobs_in(scope).map(|job| job.partition))
    }

    /// Records a scan of `partition`. The jobs that it has found before keep their state.
    pub(super) fn on_scan(&mut self, partition: Partition, jobs: Vec<Job>, saved: Option<i64>) {
        let mut new = BTreeSet::from_iter(jobs);
        for known in Vec::from_iter(self.jobs_in(Scope::only(partition))) {
            if !new.remove(&known) {
                self.remove(known);
            }
        }
        for job in new {
            self.set(job, State::Waiting { needed: 0 });
        }
        let before = match saved {
            Some(saved) => self.saved.insert(partition, saved),
            None => self.saved.remove(&partition),
        };
        self.saved_bytes += saved.unwrap_or(0) - before.unwrap_or(0);
    }

    /// Returns the smallest job, which frees space soonest and needs the least. Jobs that have
    /// lacked space come last, and only once `free` has enough.
    pub(super) fn next(&self, free: impl FnOnce() -> u64) -> Next {
        match self.queue.first() {
            None => Next::Nothing,
            Some(&(needed, ..)) if needed > 0 && needed > free() => Next::LacksSpace(needed),
            Some(&(_, _, job)) => Next::Run(job),
        }
    }

    /// Forgets a job. The next scan of its partition adds it again if it is still due.
    pub(super) fn remove(&mut self, job: Job) {
        self.failed.remove(&job);
        if let Some(State::Waiting { needed }) = self.jobs.remove(&job) {
            self.queue.remove(&(needed, job.bytes, job));
            self.waiting_bytes -= if job.is_fold { 0 } else { job.bytes };
        }
    }

    fn set(&mut self, job: Job, state: State) {
        self.remove(job);
        self.jobs.insert(job, state);
        if let State::Waiting { needed } = state {
            self.queue.insert((needed, job.bytes, job));
            self.waiting_bytes += if job.is_fold { 0 } else { job.bytes };
        }
    }

    /// Records that a plain segment now takes `stored` bytes.
    pub(super) fn on_compressed(&mut self, job: Job, stored: u64) {
        self.remove(job);
        let saved = job.bytes as i64 - stored as i64;
        *self.saved.entry(job.partition).or_default() += saved;
        self.saved_bytes += saved;
    }

    pub(super) fn on_incompressible(&mut self, job: Job) {
        self.set(job, State::Incompressible);
    }

    pub(super) fn on_lack_of_space(&mut self, job: Job, needed: u64) {
        self.set(job, State::Waiting { needed });
    }

    /// Leaves a job out until [`Self::retry_failed`], so that it delays no other.
    pub(super) fn on_failure(&mut self, job: Job) {
        self.set(job, State::Waiting { needed: 0 });
        self.queue.remove(&(0, job.bytes, job));
        self.failed.insert(job);
    }

    /// Queues the failed jobs. They count as failures until they have another outcome.
    pub(super) fn retry_failed(&mut self) {
        let entries = self.failed.iter().map(|job| (0, job.bytes, *job));
        self.queue.extend(entries);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Partition = Partition([0, 0, 1]);
    const OTHER: Partition = Partition([0, 0, 2]);

    fn job(partition: Partition, bytes: u64) -> Job {
        Job {
            partition,
            start: bytes,
            bytes,
            ..Job::default()
        }
    }

    #[test]
    fn the_smallest_job_of_all_partitions_comes_first_and_the_figures_follow() {
        let mut backlog = Backlog::default();
        backlog.on_scan(ONE, vec![job(ONE, 300), job(ONE, 100)], None);
        backlog.on_scan(OTHER, vec![job(OTHER, 200)], Some(7));
        assert_eq!((backlog.waiting_bytes(), backlog.saved_bytes()), (600, 7));
        for expected in [job(ONE, 100), job(OTHER, 200), job(ONE, 300)] {
            assert_eq!(backlog.next(|| 0), Next::Run(expected));
            backlog.on_compressed(expected, 10);
        }
        assert_eq!(backlog.next(|| 0), Next::Nothing);
        assert_eq!((backlog.waiting_bytes(), backlog.saved_bytes()), (0, 577));
        for partition in [ONE, OTHER] {
            backlog.on_scan(partition, Vec::new(), None);
        }
        assert_eq!(backlog.saved_bytes(), 0);
        assert!(!backlog.has_compressed_files() && backlog.jobs.is_empty());
    }

    #[test]
    fn an_incompressible_segment_is_sampled_once_and_its_successor_after_a_purge_again() {
        let mut backlog = Backlog::default();
        let first = job(ONE, 100);
        backlog.on_scan(ONE, vec![first], None);
        backlog.on_incompressible(first);
        backlog.on_scan(ONE, vec![first], None);
        assert_eq!(backlog.next(|| 0), Next::Nothing);
        assert_eq!(backlog.waiting_bytes(), 0);
        let successor = Job {
            max_timestamp: 1,
            ..first
        };
        backlog.on_scan(ONE, vec![successor], None);
        assert_eq!(backlog.next(|| 0), Next::Run(successor));
        assert_eq!(backlog.jobs.len(), 1);
    }

    #[test]
    fn a_job_that_fails_or_lacks_space_delays_no_other_and_returns() {
        let mut backlog = Backlog::default();
        let jobs = [100, 200, 300].map(|bytes| job(ONE, bytes));
        backlog.on_scan(ONE, jobs.into(), None);
        backlog.on_failure(jobs[0]);
        backlog.on_lack_of_space(jobs[1], 50);
        backlog.on_scan(ONE, jobs.into(), None);
        assert_eq!(backlog.next(|| 49), Next::Run(jobs[2]));
        backlog.on_compressed(jobs[2], 10);
        assert_eq!(backlog.next(|| 49), Next::LacksSpace(50));
        assert_eq!(backlog.next(|| 50), Next::Run(jobs[1]));
        backlog.retry_failed();
        assert_eq!(backlog.next(|| 0), Next::Run(jobs[0]));
        assert_eq!((backlog.failures(), backlog.waiting_bytes()), (1, 300));
        backlog.on_scan(ONE, Vec::new(), None);
        assert_eq!((backlog.failures(), backlog.waiting_bytes()), (0, 0));
        assert_eq!(backlog.next(|| 0), Next::Nothing);
    }
}
