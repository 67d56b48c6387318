//! Fails the writes that would take more of a released reserve than [their kind](reserve_floor)
//! may use.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use biplane_journal::DiskPath;

use crate::core::disk::reserve_floor;

/// Shared by the disk threads and the thread that watches the free space.
#[derive(Debug, Default)]
pub(crate) struct ReserveGuard {
    /// Bytes of the reserve while it is released, and otherwise 0.
    released: AtomicU64,
    is_waived: AtomicBool,
    /// Bytes that the disk threads have written. They tell the free space between two checks.
    written: AtomicU64,
    /// The count of written bytes at which no space is left.
    full_at: AtomicU64,
    /// Held from the check of a write until it is counted, so that no two get the same space.
    turn: Mutex<()>,
}

/// The permission for one write.
pub(super) struct Grant<'a> {
    guard: &'a ReserveGuard,
    /// The space that it takes, if it had to be checked.
    checked: Option<(u64, MutexGuard<'a, ()>)>,
}

impl Grant<'_> {
    pub(super) fn record_written(self, len: u64) {
        let bytes = self.checked.as_ref().map_or(len, |(growth, _)| *growth);
        self.guard.written.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl ReserveGuard {
    pub(super) fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Guards a reserve of so many bytes, or none with 0.
    pub(super) fn set_released(&self, bytes: u64) {
        self.released.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn set_full_at(&self, written: u64) {
        self.full_at.store(written, Ordering::Relaxed);
    }

    /// Checks a write to `path` that takes `growth` bytes of the disk.
    ///
    /// # Errors
    /// As from a full disk.
    pub(super) fn admit(
        &self,
        path: &DiskPath,
        is_replaced: bool,
        growth: impl FnOnce() -> u64,
    ) -> io::Result<Grant<'_>> {
        let mut grant = Grant {
            guard: self,
            checked: None,
        };
        let released = self.released.load(Ordering::Relaxed);
        if released == 0 || self.is_waived.load(Ordering::Relaxed) {
            return Ok(grant);
        }
        let floor = reserve_floor(path, is_replaced, released);
        let growth = if floor > 0 { growth() } else { 0 };
        if growth > 0 {
            let turn = self.turn.lock().unwrap_or_else(PoisonError::into_inner);
            let full_at = self.full_at.load(Ordering::Relaxed);
            if full_at.saturating_sub(self.written()) < floor + growth {
                return Err(io::ErrorKind::StorageFull.into());
            }
            grant.checked = Some((growth, turn));
        }
        Ok(grant)
    }

    /// A stopping node has no better use for the reserve than the messages in its memory.
    pub(crate) fn waive(&self) {
        self.is_waived.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_use_a_released_reserve_down_to_their_floor_and_all_of_it_at_a_stop() {
        let guard = ReserveGuard::default();
        let write = |name: &str, growth| {
            let path = DiskPath::new(&format!("streams/0/topics/0/partitions/0/{name}")).unwrap();
            let grant = guard.admit(&path, false, || growth);
            grant.map(|grant| grant.record_written(growth)).is_ok()
        };
        guard.set_released(100);
        guard.set_full_at(100);
        assert!(!write("0.log", 51) && write("0.log", 50) && !write("0.log", 1));
        assert!(write("prepares-1/prepares.wal", 25) && !write("prepares-1/prepares.wal", 1));
        assert!(write("checkpoints", 10) && write("0.log", 0));
        guard.waive();
        assert!(write("0.log", 15));
    }
}
