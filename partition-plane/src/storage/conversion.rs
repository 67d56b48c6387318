//! Syncs all files of a `replicated` partition, so that it can continue as a `persisted` one, whose
//! recovery assumes that the files have the effects of all ops up to its checkpoint.

use biplane_vsr::mutated;
use biplane_wire::{Op, View};

use super::Storage;
use crate::log::partition::Partition;
use crate::node::context::Context;

impl Storage {
    /// Whether the effects of all ops up to `op` are written, and the checkpoint says so.
    pub(crate) fn has_checkpoint_at(&self, op: Op, part: &Partition) -> bool {
        self.is_written(part) && self.deferred.is_empty() && self.checkpoints.written_op(part) >= op
    }

    /// Schedules a sync round for everything, after it has recorded `view` in the checkpoint.
    pub(crate) fn sync_everything(
        &mut self,
        view: Option<View>,
        part: &Partition,
        cx: &mut Context,
    ) {
        if let Some(view) = view.filter(|_| !mutated!(SyncedInEarlierView)) {
            self.checkpoints.set_view(view, part, cx);
        }
        // An earlier process may have left any offset file unsynced.
        for key in part.state.offsets.keys() {
            self.syncer.on_written(Some(key), part, cx);
        }
        self.syncer.schedule_now(cx);
    }

    /// Whether nothing is left to write or to sync, and no write is in flight.
    pub(crate) fn is_durable(&self, part: &Partition) -> bool {
        self.is_flushed(part)
            && self.is_idle()
            && self.syncer.is_idle()
            && self.superblock.is_idle()
            && !self.checkpoints.needs_sync()
    }
}
