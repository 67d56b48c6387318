//! Loads a group into the CPU cache before it handles an input.
//!
//! The state of hundreds of groups does not fit the cache. A send then waits for dozens of cache
//! misses in a row, each time it reaches another field. Prefetching lets the CPU fetch them all at
//! once. It changes no result, so a part that is missing here only costs time.

use biplane_wire::{ClientId, ReplicaFrame, prefetch};

use super::Group;

impl Group {
    /// Prefetches the group, and those of its allocations that a send touches.
    pub(crate) fn prefetch(&self) {
        prefetch::value(self);
        let part = &self.part;
        let storage = &self.storage;
        prefetch::back(&part.state.resident);
        part.state.unapplied.prefetch();
        part.state.dedup.prefetch();
        prefetch::value(part.segments.active());
        self.clients.prefetch();
        storage.deferred.prefetch();
        storage.tail_records.prefetch();
        storage.checkpoints.prefetch();
        part.replica.prefetch();
    }

    pub(crate) fn prefetch_for_write(&self, client: ClientId) {
        self.prefetch();
        // This comes last, because finding the row has to wait for the table's hashes.
        self.part.state.dedup.prefetch_row(client);
    }

    pub(crate) fn prefetch_for_frame(&self, frame: &ReplicaFrame) {
        match frame {
            ReplicaFrame::Prepare(it) => self.prefetch_for_write(it.header().client()),
            // The heartbeat of an idle group reads too little to gain from a prefetch.
            ReplicaFrame::Commit(_) if self.part.has_applied_whole_log() => {}
            ReplicaFrame::Commit(_) | ReplicaFrame::PrepareOk(_) => self.prefetch(),
            _ => {}
        }
    }
}
