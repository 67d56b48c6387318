//! The layer between the partition planes and the disk, by which many partitions share a sync.

use biplane_journal::{DiskCompletion, DiskRequest, GroupCommit, Overlay};
use biplane_partition_plane::{Conditions, SharedCommits};

/// A cluster syncs prepare logs, and a single node its segments and offset files.
pub(crate) enum Commit {
    PrepareLogs(Box<GroupCommit>),
    SingleNode(Box<SharedCommits>),
}

impl Commit {
    #[inline]
    pub(super) fn submit(&mut self, request: DiskRequest, out: &mut Vec<DiskRequest>) {
        match self {
            Self::PrepareLogs(commit) => commit.submit(request, out),
            Self::SingleNode(commit) => commit.submit(request, out),
        }
    }

    #[inline]
    pub(super) fn complete(&mut self, done: DiskCompletion, out: &mut Vec<DiskRequest>) {
        match self {
            Self::PrepareLogs(commit) => commit.complete(done, out),
            Self::SingleNode(commit) => commit.complete(done, out),
        }
    }

    #[inline]
    pub(super) fn next_answer(&mut self) -> Option<DiskCompletion> {
        match self {
            Self::PrepareLogs(commit) => commit.next_answer(),
            Self::SingleNode(commit) => commit.next_answer(),
        }
    }

    #[inline]
    pub(super) fn flush(&mut self, out: &mut Vec<DiskRequest>) {
        match self {
            Self::PrepareLogs(commit) => commit.flush(out),
            Self::SingleNode(commit) => commit.flush(out),
        }
    }

    /// Runs a tick before the planes, and completes their `conditions`.
    pub(super) fn tick(&mut self, conditions: &mut Conditions, out: &mut Vec<DiskRequest>) {
        match self {
            Self::PrepareLogs(commit) => {
                // If the feature level allows it, the group commit records which of its files must
                // exist, so that a restart notices a missing one.
                commit.set_file_records(conditions.features.file_records);
                commit.tick(out);
            }
            Self::SingleNode(commit) => commit.tick(conditions),
        }
    }

    /// Begins the work of a stop. The redo files of a cluster stay until its next start.
    pub(super) fn close(&mut self) {
        if let Self::SingleNode(commit) = self {
            commit.close();
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        match self {
            Self::PrepareLogs(_) => true,
            Self::SingleNode(commit) => commit.is_closed(),
        }
    }

    pub(crate) fn overlay(&self) -> Overlay {
        match self {
            Self::PrepareLogs(commit) => commit.overlay(),
            Self::SingleNode(commit) => commit.overlay(),
        }
    }
}
