//! Open files, the least recently used closed first.
//!
//! Each queue has its own, since a request changes how its file is read and written. A rename or a
//! removal closes them all: a write through a handle whose name is gone would be lost silently.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;
use std::sync::Arc;

use biplane_journal::{DiskPath, QueueId};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use crate::driver::limits::descriptors::retrying;

/// A full cache closes one file in so many.
const CLOSED_SHARE: usize = 8;

/// The cache. Files are opened and closed without its lock, because either can wait for the disk.
pub(super) struct Handles {
    /// Files kept open at most.
    max: usize,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    /// Each file with the clock at its last use.
    open: FxHashMap<(QueueId, DiskPath), (Arc<File>, u64)>,
    clock: u64,
    /// Rises when names change.
    generation: u64,
}

impl Cache {
    fn find(&mut self, queue: QueueId, path: &DiskPath) -> Option<Arc<File>> {
        self.clock += 1;
        let (file, used) = self.open.get_mut(&(queue, path.clone()))?;
        *used = self.clock;
        Some(Arc::clone(file))
    }

    fn take_oldest(&mut self) -> Vec<Arc<File>> {
        let mut uses: Vec<u64> = self.open.values().map(|(_, used)| *used).collect();
        let (_, last, _) = uses.select_nth_unstable(self.open.len() / CLOSED_SHARE);
        let oldest = self.open.extract_if(|_, (_, used)| used <= last);
        oldest.map(|(_, (file, _))| file).collect()
    }
}

impl Handles {
    pub(super) fn new(max: usize) -> Self {
        Self {
            max,
            cache: Mutex::default(),
        }
    }

    pub(super) fn names_changed(&self) {
        let mut cache = self.cache.lock();
        cache.generation += 1;
        let closed = std::mem::take(&mut cache.open);
        drop(cache);
        drop(closed);
    }

    /// The file `path` if it is open. Nothing is opened or closed.
    pub(super) fn peek(&self, queue: QueueId, path: &DiskPath) -> Option<Arc<File>> {
        self.cache.lock().find(queue, path)
    }

    /// The file `path` below `root`, opened for reading and writing; created when `create`.
    pub(super) fn get(
        &self,
        root: &Path,
        queue: QueueId,
        path: &DiskPath,
        create: bool,
    ) -> io::Result<Arc<File>> {
        let mut cache = self.cache.lock();
        if let Some(file) = cache.find(queue, path) {
            return Ok(file);
        }
        let generation = cache.generation;
        drop(cache);

        let mut options = OpenOptions::new();
        options
            .read(true)
            .write(true)
            .create(create)
            .truncate(false);
        let file = Arc::new(retrying(|| options.open(root.join(path.as_str())))?);

        let mut cache = self.cache.lock();
        let closed = (cache.open.len() >= self.max).then(|| cache.take_oldest());
        if cache.generation == generation {
            let entry = (Arc::clone(&file), cache.clock);
            cache.open.insert((queue, path.clone()), entry);
        }
        drop(cache);
        drop(closed);
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_files_are_closed_first_and_a_removal_closes_all() {
        let root = tempfile::tempdir().unwrap();
        let handles = Handles::new(4);
        let path = DiskPath::new("segment").unwrap();
        let open = || -> Vec<u64> {
            let is_open = |queue: &u64| handles.peek(QueueId(*queue), &path).is_some();
            (0..6).filter(is_open).collect()
        };
        for queue in [0, 1, 2, 3, 0, 4, 5] {
            handles
                .get(root.path(), QueueId(queue), &path, true)
                .unwrap();
        }
        assert_eq!(open(), [0, 3, 4, 5]);
        handles.names_changed();
        assert!(open().is_empty());
    }
}
