//! Removes quarantined segments that peers have made redundant.
//!
//! When a restart finds a torn write, it moves the later segments into a quarantine folder. Once
//! the replica has fetched and synced a message at each of their offsets again, the folder is
//! removed. It is also removed with its partition.

use std::ops::Range;

use biplane_journal::{DiskCompletion, DiskPath};

use crate::format::paths;
use crate::format::removal::RemovalReason;
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::recovery::torn_folders::{self, TornFolder};

/// The quarantine folders of one group that may still become redundant.
#[derive(Debug, Default)]
pub(crate) struct TornFolders {
    waiting: Vec<TornFolder>,
    /// The removals in flight, each with the number that identifies its disk request.
    removing: Vec<(u64, DiskPath)>,
}

impl TornFolders {
    pub(crate) fn new(mut waiting: Vec<TornFolder>, cx: &Context) -> Self {
        if !cx.has_peers() {
            // A single node has no peer that could send these messages again.
            for folder in waiting.drain(..) {
                torn_folders::log_kept(&folder.path);
            }
        }
        for TornFolder { path, .. } in &waiting {
            tracing::info!(%path, "keeping segments behind a torn write until peers resend them");
        }
        Self {
            waiting,
            removing: Vec::new(),
        }
    }

    pub(crate) fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    pub(crate) fn paths(&self) -> Vec<DiskPath> {
        self.waiting.iter().map(|it| it.path.clone()).collect()
    }

    /// Removes or keeps each folder whose offsets all lie below the end of the synced messages.
    /// Call it only after verifying that the replica's segments have not diverged from the group's
    /// log.
    pub(crate) fn advance(&mut self, part: &Partition, cx: &mut Context) {
        // Unless all nodes support offset jumps, other messages may have reused the offsets of lost
        // ones, so a message at the same offset need not be a copy.
        if !cx.peers.all_support_jumps || part.faults.is_damaged() {
            return;
        }
        let is_passed = |folder: &mut TornFolder| {
            let last = folder.offsets.last();
            last.is_none_or(|offsets| offsets.end <= part.manifest.synced.next)
        };
        for TornFolder { path, offsets } in self.waiting.extract_if(.., is_passed) {
            if offsets.iter().all(|range| has_messages(range, part)) {
                let queue = part.queues.removal();
                let token = cx.submit(queue, RemovalReason::Refetched.remove_tree(path.clone()));
                cx.submit(queue, paths::sync_dir(part.paths.parent()));
                self.removing.push((token, path));
            } else {
                torn_folders::log_kept(&path);
            }
        }
    }

    /// Handles a disk completion that may belong to a removal. The next start repeats a failed
    /// removal.
    pub(crate) fn complete(&mut self, done: &DiskCompletion) {
        let is_completed = |(token, _): &mut (u64, DiskPath)| *token == done.token;
        for (_, path) in self.removing.extract_if(.., is_completed) {
            match &done.result {
                Ok(_) => tracing::info!(%path, "removed segments that peers have replaced"),
                Err(error) => tracing::warn!(%path, %error, "cannot remove a quarantined folder"),
            }
        }
    }
}

/// Whether the partition has a message at each of these offsets, with no gap among them.
fn has_messages(offsets: &Range<u64>, part: &Partition) -> bool {
    let filled = part.segments.gap_runs.iter().map(|run| run.offsets.clone());
    let mut gaps = part.gaps().chain(filled);
    part.segments.start() <= offsets.start
        && gaps.all(|gap| gap.end <= offsets.start || offsets.end <= gap.start)
}
