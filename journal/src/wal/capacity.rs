//! How much of its slots and bytes a log has used, from which a plane decides when to checkpoint.

use biplane_wire::Op;

use super::Wal;
use crate::disk::DiskError;

impl Wal {
    /// Ops that can still be appended above the newest one before the log is full.
    #[must_use]
    pub fn free_slots(&self) -> u64 {
        let newest = self.last_op().map_or(self.floor, |op| op.0.max(self.floor));
        self.config.slots_max.saturating_sub(newest - self.floor)
    }

    /// Bytes of records that can still be appended before the log is full.
    #[must_use]
    pub fn free_bytes(&self) -> u64 {
        let used = self.file_len().saturating_add(self.pending_bytes);
        self.config.bytes_max.saturating_sub(used)
    }

    /// Returns the error of the request that waits for free disk space, if one does. Nothing
    /// becomes durable meanwhile.
    #[must_use]
    pub fn no_room(&self) -> Option<&DiskError> {
        self.space_wait.as_ref().map(|waiting| &waiting.error)
    }

    /// Length of the file in bytes, without what is in flight. A reference counts with the prepare
    /// that it stands for, because that stays in memory, and may have to be inlined.
    #[must_use]
    pub fn file_len(&self) -> u64 {
        self.file.bytes_before(self.file.len)
    }

    /// About how many bytes the records below `op` have, whose prepares stay in memory until they
    /// are drained. The estimate assumes that the records are in the order of their ops.
    #[must_use]
    pub fn bytes_below(&self, op: Op) -> u64 {
        let offset_from = |op| {
            let first = self.slots.range(op..).next();
            let place = first.and_then(|(_, slot)| slot.place);
            let offset = place.map_or(self.file.len, |place| place.offset);
            self.file.bytes_before(offset)
        };
        offset_from(op.0).saturating_sub(offset_from(0))
    }

    /// The number of truncated, replaced or drained ops whose records stay in the file until it is
    /// rewritten.
    #[must_use]
    pub fn dead_ops(&self) -> usize {
        self.file.dead_ops()
    }
}
