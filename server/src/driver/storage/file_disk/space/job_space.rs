//! Divides the free space between sends and the jobs that compress segments.
//!
//! A job writes the compressed file before it removes the plain one, so it needs space most when
//! there is least. A node that compresses therefore stops sends earlier, by the *room* for jobs.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::{RESERVE_FILE, Usage};

/// The size of the largest segment.
const ROOM_MAX: u64 = 1 << 30;

/// Returns the room on a file system of `total` bytes.
pub(crate) fn room_for_jobs(total: u64) -> u64 {
    ROOM_MAX.min(total / 10)
}

/// Shared by the compressor and the thread that watches the free space.
#[derive(Debug)]
pub(crate) struct JobSpace {
    /// `partition.min_free_space`.
    min_free: Option<u64>,
    keeps_room: AtomicBool,
    /// The room at the last check.
    room: AtomicU64,
    /// The bytes that the running job has written.
    used: AtomicU64,
}

/// The file system as a job sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FreeForJobs {
    pub(crate) bytes: u64,
    /// Whether sends are refused for lack of space.
    pub(crate) is_disk_full: bool,
}

impl JobSpace {
    pub(super) fn new(min_free: Option<u64>) -> Self {
        Self {
            min_free,
            keeps_room: AtomicBool::new(false),
            room: AtomicU64::new(0),
            used: AtomicU64::new(0),
        }
    }

    /// A minimum of 0 turns off every check of the free space, and so the room.
    pub(crate) fn keep_room(&self, is_wanted: bool) {
        let keeps_room = is_wanted && self.min_free != Some(0);
        self.keeps_room.store(keeps_room, Ordering::Relaxed);
    }

    pub(crate) fn room(&self) -> u64 {
        self.room.load(Ordering::Relaxed)
    }

    pub(crate) fn set_used(&self, bytes: u64) {
        self.used.store(bytes, Ordering::Relaxed);
    }

    /// Returns `usage` without the part of the room that is still free. So a job within its room
    /// never stops sends.
    pub(super) fn for_sends(&self, usage: Usage) -> Usage {
        let keeps_room = self.keeps_room.load(Ordering::Relaxed);
        let room = u64::from(keeps_room) * room_for_jobs(usage.total);
        self.room.store(room, Ordering::Relaxed);
        let unused = room.saturating_sub(self.used.load(Ordering::Relaxed));
        Usage {
            free: usage.free.saturating_sub(unused),
            ..usage
        }
    }

    /// Measures the file system of the data folder.
    pub(crate) fn free(&self, folder: &Path) -> FreeForJobs {
        match Usage::of(folder).filter(|usage| usage.total > 0) {
            Some(usage) => self.free_of(usage, folder.join(RESERVE_FILE).exists()),
            None => FreeForJobs {
                bytes: u64::MAX,
                is_disk_full: false,
            },
        }
    }

    /// A job may go below `partition.min_free_space`, or a disk that was full before the setting
    /// would stay so. It leaves a little for small files, and a released reserve whole.
    fn free_of(&self, usage: Usage, has_reserve_file: bool) -> FreeForJobs {
        let floor = usage.reserve() / if has_reserve_file { 4 } else { 1 };
        FreeForJobs {
            bytes: usage.free.saturating_sub(floor),
            is_disk_full: self.for_sends(usage).is_low(self.min_free),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn usage(free: u64, total: u64) -> Usage {
        Usage {
            free: free * MIB,
            writable: free * MIB,
            total: total * MIB,
            inodes: None,
        }
    }

    #[test]
    fn sends_stop_earlier_by_the_room_whatever_a_job_has_taken_of_it() {
        let space = JobSpace::new(None);
        let is_full = |free, total| space.free_of(usage(free, total), true).is_disk_full;
        assert!(is_full(255, 100_000) && !is_full(256, 100_000));
        space.keep_room(true);
        assert!(is_full(1_279, 100_000) && !is_full(1_280, 100_000));
        assert!(is_full(14, 100) && !is_full(15, 100));
        space.set_used(300 * MIB);
        assert!(is_full(979, 100_000) && !is_full(980, 100_000));

        let unchecked = JobSpace::new(Some(0));
        unchecked.keep_room(true);
        assert_eq!(unchecked.for_sends(usage(9, 100)).free, 9 * MIB);
    }

    #[test]
    fn a_job_may_use_the_minimum_but_not_a_released_reserve() {
        let space = JobSpace::new(None);
        let free = |free, has_file| space.free_of(usage(free, 100_000), has_file).bytes / MIB;
        assert_eq!(free(250, true), 234);
        assert_eq!((free(250, false), free(64, false)), (186, 0));
    }
}
