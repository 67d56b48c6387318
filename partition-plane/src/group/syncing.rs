//! Syncing in the background what a `replicated` topic has written, and bringing the superblock
//! up to date with [`crate::shared_views`].
//!
//! No reply waits for it. It bounds what a loss of power on all nodes can take.

use std::collections::BTreeSet;

use biplane_journal::{DiskError, DiskErrorKind, DiskOp, DiskReply};

use super::Group;
use super::open::SPREAD;
use crate::consumer_offsets::ConsumerKey;
use crate::context::Context;

/// Files that were written and not synced since.
#[derive(Debug, Default)]
pub(super) struct Syncer {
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
    pub(super) fn due(&self) -> Option<u64> {
        self.due
    }

    pub(super) fn is_due(&self, now: u64) -> bool {
        self.due.is_some_and(|due| due <= now)
    }

    pub(super) fn force(&mut self) {
        self.is_forced = true;
    }
}

impl Group {
    /// Whether a stop still waits for a sync.
    pub(super) fn holds_stop(&self) -> bool {
        let syncer = &self.syncer;
        let is_busy = !syncer.in_flight.is_empty() || !self.superblock.is_idle();
        syncer.is_forced && (syncer.due.is_some() || is_busy)
    }

    /// The active segment, or the file of a consumer offset, was written without a sync.
    pub(super) fn note_unsynced(&mut self, offset: Option<ConsumerKey>, context: &Context<'_>) {
        if self.spec.options.needs_prepare_log() {
            return;
        }
        self.syncer.has_segment |= offset.is_none();
        self.syncer.offsets.extend(offset);
        self.schedule_sync(context);
    }

    /// Some tick in the second half of the delay: thousands of groups are written at once.
    pub(super) fn schedule_sync(&mut self, context: &Context<'_>) {
        let delay = context.node.options.sync_delay_ticks;
        let early = (self.spec.group.0.wrapping_mul(SPREAD) >> 32) % (delay / 2 + 1);
        self.syncer.due.get_or_insert(context.now + delay - early);
    }

    /// Starts the syncs that are due.
    pub(super) fn sync_written(&mut self, context: &mut Context<'_>) {
        let is_stopping = self.syncer.is_forced && self.is_written();
        if is_stopping && !self.holds_stop() {
            self.syncer.is_forced = false;
        }
        let syncer = &mut self.syncer;
        let is_due = syncer.is_due(context.now) || is_stopping && syncer.due.is_some();
        if !is_due || !syncer.in_flight.is_empty() {
            return;
        }
        syncer.due = None;
        let offsets = std::mem::take(&mut syncer.offsets);
        let mut files: Vec<_> = offsets.iter().map(|key| self.paths.offset(*key)).collect();
        let mut folders: BTreeSet<_> = files.iter().filter_map(|path| path.parent()).collect();
        if std::mem::take(&mut syncer.has_segment) {
            // An index is rebuilt from its segment, and a sealed segment is synced as it is sealed.
            let start = self.segments.active().start;
            files.push(self.paths.log(start));
            if syncer.named.replace(start) != Some(start) {
                folders.insert(self.paths.dir().clone());
            }
        }
        let files = files.into_iter().map(|path| DiskOp::Sync { path });
        let folders = folders.into_iter().map(|path| DiskOp::SyncDir { path });
        for op in files.chain(folders) {
            let token = context.submit(self.queues.spool(), op);
            syncer.in_flight.push(token);
        }
        if self.views.is_some() {
            self.persist_frontier(context);
        }
    }

    /// A completion that may belong to such a sync.
    pub(super) fn on_synced(
        &mut self,
        token: u64,
        result: &Result<DiskReply, DiskError>,
        context: &Context<'_>,
    ) {
        let Some(at) = self.syncer.in_flight.iter().position(|it| *it == token) else {
            return;
        };
        self.syncer.in_flight.swap_remove(at);
        // A file that is gone was purged, replaced or deleted meanwhile.
        if let Err(error) = result
            && error.kind != DiskErrorKind::NotFound
        {
            tracing::warn!(group = %self.spec.group, %error, "background sync failed");
            self.syncer.named = None;
            self.syncer.is_forced = false;
            self.note_unsynced(None, context);
        }
    }
}
