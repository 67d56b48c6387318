//! Stands for what the driver measures of its disk: free space and syncs.

use biplane_journal::{DiskCompletion, DiskErrorKind};
use biplane_server_core::Input;
use biplane_server_core::disk::SyncTotals;

use super::PlanesNode;

/// Ticks for which a write without space makes the disk count as full.
const FULL_TICKS: u64 = 100;
const COMPRESSION_ROOM: u64 = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct SpaceWatch {
    /// The disk counts as full until this tick.
    full_until: u64,
    /// The stop has closed the connections, and now saves the messages in memory.
    pub(super) is_saving: bool,
    pub(super) syncs: SyncTotals,
}

impl SpaceWatch {
    pub(super) fn note_completion(&mut self, done: &DiskCompletion, tick: u64) {
        if matches!(&done.result, Err(error) if error.kind == DiskErrorKind::NoSpace) {
            self.full_until = tick + FULL_TICKS;
        }
    }
}

impl PlanesNode {
    pub(crate) fn counts_as_full(&self) -> bool {
        self.core.tick() < self.space.full_until
    }

    /// With a tight budget the free space is tight too. A node that compresses also runs out of it
    /// now and then, for too short a time to count as full.
    pub(super) fn disk_room(&self) -> u64 {
        // A conversion would wait for the space of a whole prepare log.
        let has_conversions = self.variation.has_conversions;
        let budget = self.variation.budget.filter(|_| !has_conversions);
        let room = budget.map_or(u64::MAX, |it| it as u64 / 2);
        let has_run_out = self.variation.has_compression && self.core.tick() % 310 >= 300;
        if self.counts_as_full() || has_run_out {
            0
        } else {
            room
        }
    }

    /// The driver's own compression works for a fifth of each second. Its room is small enough for
    /// the backups of a full node to be throttled.
    pub(super) fn compressor_state(&self) -> Input {
        let has_compression = self.variation.has_compression;
        Input::Compressor {
            is_busy: has_compression && self.core.tick() % 100 < 20,
            room: u64::from(has_compression) * COMPRESSION_ROOM,
        }
    }

    /// The disk counts as full for as long as its reserve is released.
    pub(crate) fn note_released_reserve(&mut self) {
        self.space.full_until = self.core.tick() + FULL_TICKS;
    }

    pub(crate) fn note_syncs(&mut self, totals: SyncTotals) {
        self.space.syncs = totals;
    }

    pub(crate) fn waives_reserve(&self) -> bool {
        self.space.is_saving
    }
}
