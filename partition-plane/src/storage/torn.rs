//! Removing the segments that a start has set aside behind a torn write, once the replica has
//! synced a message at each of their offsets again. Otherwise they would outlive their topic.

use std::ops::Range;

use biplane_journal::{DiskCompletion, DiskPath};

use crate::format::paths;
use crate::format::removal::Reason;
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::recovery::fenced::{self, TornFolder};

/// The torn folders of one group.
#[derive(Debug, Default)]
pub(crate) struct TornFolders {
    waiting: Vec<TornFolder>,
    /// With the token of each removal.
    removing: Vec<(u64, DiskPath)>,
}

impl TornFolders {
    pub(crate) fn new(mut waiting: Vec<TornFolder>, cx: &Context) -> Self {
        if !cx.is_replicated() {
            // No peer brings these messages back.
            for folder in waiting.drain(..) {
                fenced::log_kept(&folder.path);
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

    /// Decides on the folders whose offsets the synced segments have passed. The caller knows that
    /// those segments are the group's.
    pub(crate) fn advance(&mut self, part: &Partition, cx: &mut Context) {
        // Without jumps, other messages may have taken the offsets of lost ones.
        if !cx.peers.know_jumps || part.faults.is_damaged() {
            return;
        }
        let is_passed = |folder: &mut TornFolder| {
            let last = folder.offsets.last();
            last.is_none_or(|offsets| offsets.end <= part.ledger.synced.next)
        };
        for TornFolder { path, offsets } in self.waiting.extract_if(.., is_passed) {
            if offsets.iter().all(|range| has_messages(range, part)) {
                let queue = part.queues.removal();
                let token = cx.submit(queue, Reason::Refetched.remove_tree(path.clone()));
                cx.submit(queue, paths::sync_dir(part.paths.parent()));
                self.removing.push((token, path));
            } else {
                fenced::log_kept(&path);
            }
        }
    }

    /// A completion that may be of a removal. The next start repeats one that has failed.
    pub(crate) fn complete(&mut self, done: &DiskCompletion) {
        let is_answered = |(token, _): &mut (u64, DiskPath)| *token == done.token;
        for (_, path) in self.removing.extract_if(.., is_answered) {
            match &done.result {
                Ok(_) => tracing::info!(%path, "removed segments that peers have replaced"),
                Err(error) => tracing::warn!(%path, %error, "cannot remove a quarantined folder"),
            }
        }
    }
}

fn has_messages(offsets: &Range<u64>, part: &Partition) -> bool {
    let filled = part.segments.gap_runs.iter().map(|run| run.offsets.clone());
    let mut gaps = part.gaps().chain(filled);
    part.segments.start() <= offsets.start
        && gaps.all(|gap| gap.end <= offsets.start || offsets.end <= gap.start)
}
