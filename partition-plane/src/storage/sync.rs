//! Syncing in the background what a `replicated` topic has written.
//!
//! No reply waits for it. It bounds what a loss of power on all nodes can take.

use std::collections::BTreeSet;

use biplane_journal::{DiskCompletion, DiskErrorKind, DiskOp};

use super::superblock::Superblock;
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::paths;
use crate::log::partition::Partition;
use crate::node::context::{Context, NEVER};
use crate::node::queues;

/// Files that were written and not synced since.
#[derive(Debug, Default)]
pub(crate) struct Syncer {
    /// Tick at which they are synced.
    due: Option<u64>,
    has_segment: bool,
    offsets: BTreeSet<ConsumerKey>,
    /// Start of the active segment when its directory was last synced.
    named: Option<u64>,
    in_flight: Vec<u64>,
    /// The node is about to stop: nothing waits for its tick.
    is_forced: bool,
}

impl Syncer {
    pub(super) fn wake(&self) -> u64 {
        self.due.unwrap_or(NEVER)
    }

    pub(crate) fn force(&mut self) {
        self.is_forced = true;
    }

    pub(super) fn is_forced(&self) -> bool {
        self.is_forced
    }

    /// Whether a stop still waits for a sync.
    pub(super) fn holds_stop(&self, superblock: &Superblock) -> bool {
        let is_busy = !self.in_flight.is_empty() || !superblock.is_idle();
        self.is_forced && (self.due.is_some() || is_busy)
    }

    /// The active segment, or the file of a consumer offset, was written without a sync.
    pub(crate) fn note(&mut self, offset: Option<ConsumerKey>, part: &Partition, cx: &Context) {
        if !part.spec.options.needs_prepare_log() {
            self.has_segment |= offset.is_none();
            self.offsets.extend(offset);
            self.schedule(part, cx);
        }
    }

    /// Some tick in the second half of the delay: thousands of groups are written at once.
    pub(crate) fn schedule(&mut self, part: &Partition, cx: &Context) {
        let delay = cx.options.sync_delay_ticks;
        self.due
            .get_or_insert(cx.now + delay - part.jitter(delay / 2 + 1));
    }

    /// Starts the syncs if they are due, or if the node stops and everything is written.
    pub(super) fn start(
        &mut self,
        part: &Partition,
        superblock: &Superblock,
        is_stopping: bool,
        cx: &mut Context,
    ) -> bool {
        if is_stopping && !self.holds_stop(superblock) {
            self.is_forced = false;
        }
        let is_due = self.due.is_some_and(|due| due <= cx.now || is_stopping);
        if !is_due || !self.in_flight.is_empty() {
            return false;
        }
        self.due = None;
        let offsets = std::mem::take(&mut self.offsets);
        let mut files: Vec<_> = offsets.iter().map(|key| part.paths.offset(*key)).collect();
        let mut folders: BTreeSet<_> = files.iter().filter_map(|path| path.parent()).collect();
        if std::mem::take(&mut self.has_segment) {
            // An index is rebuilt from its segment, and a sealed segment is synced as it is sealed.
            let start = part.segments.active().start;
            files.push(part.paths.log(start));
            if self.named.replace(start) != Some(start) {
                folders.insert(part.paths.dir().clone());
            }
        }
        let files = files.into_iter().map(|path| DiskOp::Sync { path });
        for op in files.chain(folders.into_iter().map(paths::sync_dir)) {
            self.in_flight.push(cx.submit(part.queues.spool(), op));
        }
        true
    }

    /// A completion that may belong to such a sync.
    pub(crate) fn complete(&mut self, done: &DiskCompletion, part: &Partition, cx: &Context) {
        // A file that is gone was purged, replaced or deleted meanwhile.
        if queues::take_token(&mut self.in_flight, done.token)
            && let Err(error) = &done.result
            && error.kind != DiskErrorKind::NotFound
        {
            tracing::warn!(group = %part.id(), %error, "background sync failed");
            (self.named, self.is_forced) = (None, false);
            self.note(None, part, cx);
        }
    }
}
