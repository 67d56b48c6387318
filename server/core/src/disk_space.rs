//! Reserves disk space for the messages that are still in memory.
//!
//! A `replicated` message is acknowledged before it is written, so a node must not accept more than
//! fits on its disk. Asking the partitions for their unwritten bytes is too slow for every send. So
//! the node adds up the sends and prepares that arrive, and *counts* the unwritten bytes only when
//! that sum exceeds a quarter of the free space or a send does not fit.
//!
//! This is only bookkeeping, and is separate from the reserve that a node keeps for a full disk.

use biplane_partition_plane::{Conditions, PartitionPlane};
use biplane_vsr::constants::ticks_from_millis;
use biplane_wire::ReplicaFrame;

use super::Core;
use super::invariants::Leak;
use super::monitor::Planes;

/// The interval between two counts while no messages arrive.
const IDLE_TICKS: u64 = ticks_from_millis(100);

#[derive(Debug)]
pub(super) struct DiskSpace {
    /// The bytes that messages may take on the disk. Unlimited until the driver reports it.
    free: u64,
    /// An upper bound on the bytes that wait to be written.
    reserved: u64,
    /// The tick of the last count, and its result. A result of `u64::MAX` requests a new count.
    counted: (u64, u64),
    is_compressor_busy: bool,
    /// The free bytes beyond `free` that are kept for compression.
    compression_room: u64,
}

impl Default for DiskSpace {
    fn default() -> Self {
        Self {
            free: u64::MAX,
            reserved: 0,
            counted: (0, 0),
            is_compressor_busy: false,
            compression_room: 0,
        }
    }
}

impl DiskSpace {
    pub(super) fn set_free(&mut self, bytes: u64) {
        self.free = bytes;
    }

    pub(super) fn set_compressor(&mut self, is_busy: bool, room: u64) {
        (self.is_compressor_busy, self.compression_room) = (is_busy, room);
    }

    /// Tells the partition planes of the free space.
    pub(super) fn report(&self, conditions: &mut Conditions) {
        conditions.disk_room = self.free;
        conditions.is_compressor_busy = self.is_compressor_busy;
        conditions.compression_room = self.compression_room;
    }

    /// Reserves space for a send of this size, and returns whether it fits.
    pub(super) fn try_reserve(&mut self, bytes: usize) -> bool {
        let reserved = self.reserved.saturating_add(bytes as u64);
        let fits = reserved <= self.free;
        if fits {
            self.reserved = reserved;
        } else if self.reserved > 0 {
            // The sum is only an upper bound, so the send may fit after a recount.
            self.counted.1 = u64::MAX;
        }
        fits
    }

    /// Reserves space for a prepare without a check, since its primary has admitted it. Only the
    /// partition plane decides whether a backup drops one.
    pub(super) fn record_frame(&mut self, frame: &ReplicaFrame) {
        if let ReplicaFrame::Prepare(_) | ReplicaFrame::RepairPrepare(_) = frame {
            self.reserved = self.reserved.saturating_add(frame.message().size() as u64);
        }
    }

    fn needs_count(&self, tick: u64) -> bool {
        let (at, result) = self.counted;
        let pause = if self.reserved == result {
            IDLE_TICKS
        } else {
            1
        };
        (self.reserved > self.free / 4 || result == u64::MAX) && tick >= at + pause
    }

    fn on_counted(&mut self, tick: u64, bytes: u64) {
        self.reserved = bytes;
        self.counted = (tick, bytes);
    }

    pub(super) fn check_invariants(&self, now: u64) {
        let (at, result) = self.counted;
        assert!(at <= now, "the last count is in the past");
        assert!(
            result == u64::MAX || self.reserved >= result,
            "only a count frees disk space"
        );
    }

    /// Names a reservation that is left after all clients are gone. It is a leak only above a
    /// quarter of the free space, because a smaller sum is never recounted.
    pub(super) fn find_leak(&self) -> Leak {
        (self.reserved > self.free / 4).then_some("reserved disk space")
    }
}

impl Core {
    /// Recounts the unwritten bytes if that is due and no shard is lent. The count is not delayed
    /// for long, because the node's periodic readiness check needs all shards back too.
    pub(super) fn recount_disk_space(&mut self) {
        if self.space.needs_count(self.tick)
            && let Some(planes) = Planes::of(&self.metadata, &self.shards)
        {
            let deferred: u64 = planes
                .partitions
                .planes()
                .map(PartitionPlane::held_disk_bytes)
                .sum();
            let memory = self.memory();
            let bytes = (memory.waiting + memory.pending) as u64 + deferred;
            self.space.on_counted(self.tick, bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sends_fit_beside_what_is_unwritten_and_a_count_frees_what_was_written() {
        let mut space = DiskSpace {
            free: 100,
            ..DiskSpace::default()
        };
        assert!(space.try_reserve(20) && !space.needs_count(1));
        assert!(!space.try_reserve(90) && space.needs_count(1));
        space.on_counted(1, 0);
        assert!(space.try_reserve(90) && !space.try_reserve(11) && space.try_reserve(10));
        assert!(!space.needs_count(1) && space.needs_count(2));
        space.on_counted(2, 100);
        assert!(!space.needs_count(3) && space.needs_count(2 + IDLE_TICKS));
    }
}
