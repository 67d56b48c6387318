//! Collects the partitions whose folders must be scanned again, from the ops of the disk threads.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use biplane_journal::{DiskOp, DiskPath};
use biplane_partition_plane::offline::SEGMENT_TABLE_FILE;
use crossbeam::channel;
use parking_lot::Mutex;

/// The folders that lead to a partition's. Each has a numbered folder for each id.
pub(super) const LEVELS: [&str; 3] = ["streams", "topics", "partitions"];

/// The ids of a stream, a topic and a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Partition(pub(super) [u32; 3]);

impl Partition {
    pub(super) fn folder(self) -> DiskPath {
        let [stream, topic, id] = self.0;
        let path = format!("streams/{stream}/topics/{topic}/partitions/{id}");
        DiskPath::new(&path).expect("letters and digits")
    }
}

/// The partitions from the first to the second, both included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Scope(Partition, Partition);

impl Scope {
    pub(super) fn only(partition: Partition) -> Self {
        Self(partition, partition)
    }

    /// Returns its partition, if it has only one.
    pub(super) fn partition(self) -> Option<Partition> {
        (self.0 == self.1).then_some(self.0)
    }

    pub(super) fn range(self) -> RangeInclusive<Partition> {
        self.0..=self.1
    }

    /// Returns the partitions whose segments change if `path` is replaced or removed.
    fn of(path: &DiskPath) -> Option<Self> {
        let mut parts = path.as_str().split('/');
        let (mut first, mut last) = ([0; 3], [u32::MAX; 3]);
        for (depth, level) in LEVELS.into_iter().enumerate() {
            if parts.next().is_some_and(|name| name != level) {
                return None;
            }
            if let Some(id) = parts.next() {
                first[depth] = id.parse().ok()?;
                last[depth] = first[depth];
            }
        }
        let matters = |name: &str| {
            name == SEGMENT_TABLE_FILE || name.ends_with(".log") || name.ends_with(".log.zst")
        };
        let scope = Self(Partition(first), Partition(last));
        parts.next().is_none_or(matters).then_some(scope)
    }
}

/// Shared by the disk threads and the compressor's.
#[derive(Debug)]
pub(in crate::driver::storage::file_disk) struct Changes {
    /// Whether a thread takes the changes.
    is_watched: AtomicBool,
    /// At most one entry for each folder.
    scopes: Mutex<BTreeSet<Scope>>,
    bell: (channel::Sender<()>, channel::Receiver<()>),
}

impl Default for Changes {
    fn default() -> Self {
        Self {
            is_watched: AtomicBool::new(false),
            scopes: Mutex::default(),
            bell: channel::bounded(1),
        }
    }
}

impl Changes {
    /// Records an op that has been executed, also in vain.
    pub(in crate::driver::storage::file_disk) fn on_executed(&self, op: &DiskOp) {
        match op {
            DiskOp::Rename { from, to } => {
                self.record(from);
                self.record(to);
            }
            // The first message of a segment makes the one before it a candidate.
            DiskOp::Write {
                path, offset: 0, ..
            }
            | DiskOp::Truncate { path, .. }
            | DiskOp::Remove { path }
            | DiskOp::RemoveTree { path } => self.record(path),
            _ => {}
        }
    }

    /// Records that a file or folder has changed.
    pub(in crate::driver::storage::file_disk) fn record(&self, path: &DiskPath) {
        if self.is_watched.load(Ordering::Relaxed)
            && let Some(scope) = Scope::of(path)
        {
            self.add(scope);
        }
    }

    pub(super) fn add(&self, scope: Scope) {
        let mut scopes = self.scopes.lock();
        if scopes.insert(scope) && scopes.len() == 1 {
            self.wake();
        }
    }

    pub(super) fn set_watched(&self, is_watched: bool) {
        self.is_watched.store(is_watched, Ordering::Relaxed);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.scopes.lock().is_empty()
    }

    pub(super) fn take(&self) -> BTreeSet<Scope> {
        std::mem::take(&mut self.scopes.lock())
    }

    pub(super) fn wake(&self) {
        // If the channel is full, a wake-up is pending already.
        let _ = self.bell.0.try_send(());
    }

    /// Sleeps until the first change since [`Self::take`], a call of [`Self::wake`], or `deadline`.
    pub(super) fn wait(&self, deadline: Option<Instant>) {
        match deadline {
            Some(deadline) => _ = self.bell.1.recv_deadline(deadline),
            None => _ = self.bell.1.recv(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_segments_their_table_and_the_folders_above_them_count() {
        let scope = |path: &str| Scope::of(&DiskPath::new(path).unwrap());
        let one = Some(Scope::only(Partition([1, 2, 3])));
        for (name, expected) in [
            ("", one),
            ("/00000000000000000007.log", one),
            ("/00000000000000000007.log.zst", one),
            ("/segments.table", one),
            ("/segments.end", None),
            ("/00000000000000000007.log.staging", None),
            ("/offsets/consumers/1", None),
            (".deleted.5/00000000000000000007.log", None),
        ] {
            let path = format!("streams/1/topics/2/partitions/3{name}");
            assert_eq!(scope(&path), expected, "{path}");
        }
        let topic = Scope(Partition([1, 2, 0]), Partition([1, 2, u32::MAX]));
        assert_eq!(scope("streams/1/topics/2"), Some(topic));
        assert_eq!(scope("streams/1/topics/2/partitions"), Some(topic));
        for other in ["metadata/snapshot.bin", "streams/0.tail", "roster.level"] {
            assert_eq!(scope(other), None, "{other}");
        }
    }
}
