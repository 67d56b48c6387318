//! Open files, the least recently used closed first.
//!
//! Each queue has its own, since a request changes how its file is read and written. A write
//! through a handle whose name is gone would be lost silently. So a rename or a removal of a file
//! closes the files of its folder, and that of a folder closes all files.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use biplane_journal::{DiskPath, QueueId};
use biplane_vsr::constants::ticks_from_secs;
use parking_lot::Mutex;
use rustc_hash::{FxHashMap, FxHashSet};

use super::inventory::OpenFile;
use crate::driver::limits::Borrower;

/// A full cache closes one file in so many beyond its surplus, and at most this many.
const CLOSED_SHARE: usize = 8;
const CLOSED_MAX: usize = 512;
/// The ticks between two sweeps, which close the files that no request has used since the last.
const SWEEP_TICKS: u64 = ticks_from_secs(10);

type Key = (QueueId, DiskPath);

/// The cache. Files are opened and closed without its lock, because either can wait for the disk.
pub(super) struct Handles {
    /// Files kept open at most without a loan.
    own: usize,
    cache: Mutex<Cache>,
    is_sweep_due: AtomicBool,
}

#[derive(Default)]
struct Cache {
    /// Each file with the clock at its last use.
    open: FxHashMap<Key, (Arc<OpenFile>, u64)>,
    by_folder: FxHashMap<Option<DiskPath>, FxHashSet<Key>>,
    borrowed: usize,
    clock: u64,
    /// Rises when names change.
    generation: u64,
    swept_clock: u64,
    swept_tick: u64,
}

impl Cache {
    fn find(&mut self, key: &Key) -> Option<Arc<OpenFile>> {
        self.clock += 1;
        let (file, used) = self.open.get_mut(key)?;
        *used = self.clock;
        Some(Arc::clone(file))
    }

    fn insert(&mut self, key: Key, file: Arc<OpenFile>) {
        let siblings = self.by_folder.entry(key.1.parent()).or_default();
        siblings.insert(key.clone());
        self.open.insert(key, (file, self.clock));
    }

    /// Takes the oldest files if there are more than `own` and the borrowed ones.
    fn take_surplus(&mut self, own: usize) -> Vec<Arc<OpenFile>> {
        let most = own + self.borrowed;
        if self.open.len() <= most {
            return Vec::new();
        }
        let count = self.open.len() - most + (most / CLOSED_SHARE).min(CLOSED_MAX);
        let mut uses: Vec<u64> = self.open.values().map(|(_, used)| *used).collect();
        let (_, last, _) = uses.select_nth_unstable(count - 1);
        self.take_unused_after(*last)
    }

    fn take_unused_after(&mut self, clock: u64) -> Vec<Arc<OpenFile>> {
        let mut files = Vec::new();
        for (key, (file, _)) in self.open.extract_if(|_, (_, used)| *used <= clock) {
            let folder = key.1.parent();
            if let Some(siblings) = self.by_folder.get_mut(&folder)
                && siblings.remove(&key)
                && siblings.is_empty()
            {
                self.by_folder.remove(&folder);
            }
            files.push(file);
        }
        files
    }
}

impl Handles {
    pub(super) fn new(own: usize) -> Self {
        Self {
            own,
            cache: Mutex::default(),
            is_sweep_due: AtomicBool::new(false),
        }
    }

    /// Closes what `take` removes from the cache, once the lock is free.
    fn close<T>(&self, take: impl FnOnce(&mut Cache) -> T) {
        let files = take(&mut self.cache.lock());
        drop(files);
    }

    pub(super) fn close_all(&self) {
        self.close(|cache| {
            cache.generation += 1;
            let keys = std::mem::take(&mut cache.by_folder);
            (keys, std::mem::take(&mut cache.open))
        });
    }

    /// Closes the file `path` and the others of its folder.
    pub(super) fn close_beside(&self, path: &DiskPath) {
        self.close(|cache| {
            cache.generation += 1;
            let keys = cache.by_folder.remove(&path.parent()).unwrap_or_default();
            Vec::from_iter(keys.iter().map(|key| cache.open.remove(key)))
        });
    }

    /// The loop calls this, and leaves the closing to a disk thread.
    pub(super) fn tick(&self, now: u64) {
        if let Some(mut cache) = self.cache.try_lock()
            && now >= cache.swept_tick + SWEEP_TICKS
        {
            cache.swept_tick = now;
            self.is_sweep_due.store(true, Ordering::Relaxed);
        }
    }

    /// Whether the caller must [sweep](Self::sweep).
    pub(super) fn claim_sweep(&self) -> bool {
        self.is_sweep_due.swap(false, Ordering::Relaxed)
    }

    /// Closes the unused files. A reader then also notices a file that an operator has replaced.
    pub(super) fn sweep(&self) {
        self.close(|cache| {
            let last_sweep = std::mem::replace(&mut cache.swept_clock, cache.clock);
            cache.take_unused_after(last_sweep)
        });
    }

    /// The file `path` if it is open. Nothing is opened or closed.
    pub(super) fn peek(&self, queue: QueueId, path: &DiskPath) -> Option<Arc<OpenFile>> {
        self.cache.lock().find(&(queue, path.clone()))
    }

    /// Returns the open data files that have been written.
    pub(super) fn written_files(&self) -> Vec<(DiskPath, Weak<OpenFile>)> {
        let cache = self.cache.lock();
        let written = cache.open.iter().filter(|(_, (file, _))| file.is_written());
        written
            .map(|((_, path), (file, _))| (path.clone(), Arc::downgrade(file)))
            .collect()
    }

    /// The file `path` from the cache, or else from `open`.
    pub(super) fn get(
        &self,
        queue: QueueId,
        path: &DiskPath,
        open: impl FnOnce() -> io::Result<OpenFile>,
    ) -> io::Result<Arc<OpenFile>> {
        let key = (queue, path.clone());
        let mut cache = self.cache.lock();
        if let Some(file) = cache.find(&key) {
            return Ok(file);
        }
        let generation = cache.generation;
        drop(cache);

        let file = Arc::new(open()?);

        self.close(|cache| {
            if cache.generation == generation {
                cache.insert(key, Arc::clone(&file));
            }
            cache.take_surplus(self.own)
        });
        Ok(file)
    }
}

impl Borrower for Handles {
    fn set_loan(&self, descriptors: usize) {
        self.close(|cache| {
            cache.borrowed = descriptors;
            cache.take_surplus(self.own)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Queues with even and with odd numbers use a folder each.
    fn path_of(queue: u64) -> DiskPath {
        DiskPath::new(&format!("{}/segment", queue % 2)).unwrap()
    }

    fn use_files(handles: &Handles, queues: &[u64]) {
        for &queue in queues {
            let open = || tempfile::tempfile().map(OpenFile::from);
            handles.get(QueueId(queue), &path_of(queue), open).unwrap();
        }
    }

    fn open_queues(handles: &Handles) -> Vec<u64> {
        let is_open = |queue: &u64| handles.peek(QueueId(*queue), &path_of(*queue)).is_some();
        (0..6).filter(is_open).collect()
    }

    #[test]
    fn the_oldest_files_are_closed_first_and_a_removal_closes_those_of_its_folder() {
        let handles = Handles::new(4);
        use_files(&handles, &[0, 1, 2, 3, 0, 4, 5]);
        assert_eq!(open_queues(&handles), [0, 3, 4, 5]);
        handles.close_beside(&path_of(1));
        assert_eq!(open_queues(&handles), [0, 4]);
        handles.close_all();
        assert!(open_queues(&handles).is_empty());
    }

    #[test]
    fn a_smaller_loan_closes_files_at_once() {
        let handles = Handles::new(2);
        handles.set_loan(4);
        use_files(&handles, &[0, 1, 2, 3, 4, 5]);
        assert_eq!(open_queues(&handles).len(), 6);
        handles.set_loan(1);
        assert_eq!(open_queues(&handles), [3, 4, 5]);
    }

    #[test]
    fn a_sweep_closes_the_files_that_were_unused_since_the_last() {
        let handles = Handles::new(6);
        for (now, queues) in [(SWEEP_TICKS, [0, 1]), (2 * SWEEP_TICKS, [1, 2])] {
            use_files(&handles, &queues);
            handles.tick(now);
            if handles.claim_sweep() {
                handles.sweep();
            }
        }
        assert_eq!(open_queues(&handles), [1, 2]);
    }
}
