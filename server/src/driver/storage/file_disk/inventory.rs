//! The data files that must exist and their least lengths, by which a running node notices that
//! another program has deleted, replaced or truncated one.
//!
//! A write through an open file succeeds after its name is gone, and a write after the file was
//! closed would create it again. Either way the node would go on acknowledging, and only its next
//! start would find the loss. Link counts are not used, since some file systems misreport them.
//!
//! # Invariants
//!
//! - The node's own changes raise no alarm. Each retires the entries of its paths before its system
//!   call, and no entry is made for them until it has ended. A check reads `is_retired` after it
//!   has looked at the file.
//! - An entry is made before its file is looked at, so a change in between retires it.
//! - No write creates a file again that has an entry.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::ops::{Bound, Deref};
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

use biplane_journal::DiskPath;
use parking_lot::Mutex;
use tracing::{error, warn};

use super::data_paths::DataPath;
use super::location::{FileId, Location};
use crate::driver::limits::descriptors::retrying;

const DELETED: &str = "deleted or moved";
const REPLACED: &str = "replaced";
const TRUNCATED: &str = "truncated or replaced";

/// What is known of one file.
#[derive(Default)]
pub(super) struct Entry {
    /// False until the file has been seen.
    exists: AtomicBool,
    len_min: AtomicU64,
    /// Whether the entry has left the inventory, and so says nothing about its path any more.
    is_retired: AtomicBool,
}

impl Entry {
    fn confirm(&self, found: &Metadata) {
        self.len_min.fetch_max(found.len(), SeqCst);
        self.exists.store(true, SeqCst);
    }
}

/// An open file, which reports its growth to the inventory if it is a data file.
pub(super) struct OpenFile {
    file: File,
    entry: Option<(Arc<Entry>, FileId)>,
    is_written: AtomicBool,
}

impl From<File> for OpenFile {
    fn from(file: File) -> Self {
        Self {
            file,
            entry: None,
            is_written: AtomicBool::new(false),
        }
    }
}

impl Deref for OpenFile {
    type Target = File;

    fn deref(&self) -> &File {
        &self.file
    }
}

impl OpenFile {
    /// Records a completed write that has ended at position `end`.
    #[inline]
    pub(super) fn record_written(&self, end: u64) {
        if let Some((entry, _)) = &self.entry {
            entry.len_min.fetch_max(end, SeqCst);
            self.is_written.store(true, Relaxed);
        }
    }

    /// Whether this is a data file that has been written since it was opened.
    pub(super) fn is_written(&self) -> bool {
        self.is_written.load(Relaxed)
    }
}

pub(super) struct Inventory {
    location: Arc<Location>,
    has_peers: bool,
    /// No system call is made under this lock.
    state: Mutex<State>,
    loss: OnceLock<String>,
}

#[derive(Default)]
struct State {
    files: BTreeMap<DiskPath, Arc<Entry>>,
    /// The files and folders that the node is changing now.
    changing: Vec<DiskPath>,
}

impl State {
    /// Retires the entry of a file, or those of all files below a folder.
    fn retire(&mut self, path: &DiskPath) {
        let following = self.files.range(path..).map(|(file, _)| file);
        let within: Vec<DiskPath> = following
            .take_while(|file| file.as_str().starts_with(path.as_str()))
            .filter(|file| file.is_within(path))
            .cloned()
            .collect();
        for entry in within.iter().filter_map(|file| self.files.remove(file)) {
            entry.is_retired.store(true, SeqCst);
        }
    }

    /// Whether `path` is a segment that has a successor. Their names sort by offset.
    fn is_sealed_segment(&self, path: &DiskPath) -> bool {
        let is_segment = |path: &DiskPath| DataPath::of(path) == Some(DataPath::Segment);
        let mut later = self.files.range((Bound::Excluded(path), Bound::Unbounded));
        let is_successor = |next: &DiskPath| is_segment(next) && next.parent() == path.parent();
        is_segment(path) && later.next().is_some_and(|(next, _)| is_successor(next))
    }
}

impl Inventory {
    pub(super) fn new(location: Arc<Location>, has_peers: bool) -> Self {
        Self {
            location,
            has_peers,
            state: Mutex::default(),
            loss: OnceLock::new(),
        }
    }

    /// Returns a sentence about the first file that was lost.
    pub(super) fn loss(&self) -> Option<&str> {
        self.loss.get().map(String::as_str)
    }

    /// Runs `action`, by which the node itself removes, renames, replaces or truncates these files
    /// or folders. The caller then closes their open files, and [adds](Self::add_tree) what
    /// is left.
    pub(super) fn change<T>(&self, paths: &[&DiskPath], action: impl FnOnce() -> T) -> T {
        let mut state = self.state.lock();
        for &path in paths {
            state.retire(path);
            state.changing.push(path.clone());
        }
        drop(state);
        let result = action();
        let changing = &mut self.state.lock().changing;
        for &path in paths {
            let position = changing.iter().position(|other| other == path);
            changing.swap_remove(position.expect("it was pushed above"));
        }
        result
    }

    /// Adds a data file, or all those below a folder.
    pub(super) fn add_tree(&self, path: &DiskPath) {
        let mut pending = vec![path.clone()];
        while self.add_next(&mut pending) {}
    }

    /// Takes one path from `pending`. Adds it if it is a file, and queues its content if it is a
    /// folder. Returns false if there was none.
    pub(super) fn add_next(&self, pending: &mut Vec<DiskPath>) -> bool {
        let Some(path) = pending.pop() else {
            return false;
        };
        let real = || self.location.current().join(path.as_str());
        if DataPath::of(&path) == Some(DataPath::Folder) {
            let entries = retrying(|| fs::read_dir(real())).into_iter().flatten();
            let names = entries.map_while(Result::ok).map(|entry| entry.file_name());
            let first = pending.len();
            pending.extend(names.filter_map(|name| path.join(name.to_str()?).ok()));
            // This takes the metadata before the streams, which may be many.
            pending[first..].sort_unstable_by(|one, other| other.cmp(one));
        } else if let Some(entry) = self.entry(&path) {
            match fs::metadata(real()) {
                Ok(found) if found.is_file() => entry.confirm(&found),
                _ => self.discard_unseen(&path, entry),
            }
        }
        true
    }

    /// Returns the entry of a data file, a new one if it has none. A file that the node is changing
    /// gets none.
    fn entry(&self, path: &DiskPath) -> Option<Arc<Entry>> {
        DataPath::of(path).filter(|kind| *kind != DataPath::Folder)?;
        let mut state = self.state.lock();
        let is_changing = state.changing.iter().any(|other| path.is_within(other));
        (!is_changing).then(|| Arc::clone(state.files.entry(path.clone()).or_default()))
    }

    /// Removes the entry of a file that was never seen, unless another thread is about to see it.
    fn discard_unseen(&self, path: &DiskPath, entry: Arc<Entry>) {
        drop(entry);
        let mut state = self.state.lock();
        let is_unseen = |it: &Arc<Entry>| Arc::strong_count(it) == 1 && !it.exists.load(SeqCst);
        if state.files.get(path).is_some_and(is_unseen) {
            state.files.remove(path);
        }
    }

    /// Opens a file for reading and writing. `is_for_write` creates it, unless it must exist.
    ///
    /// # Errors
    /// Those of the operating system. A write to a lost file fails as if its folder were missing.
    pub(super) fn open(&self, path: &DiskPath, is_for_write: bool) -> io::Result<OpenFile> {
        let open = |create: bool| {
            let mut options = File::options();
            options.read(true).write(true).truncate(false);
            let real = self.location.current().join(path.as_str());
            retrying(|| options.create(create).open(&real))
        };
        let Some(entry) = self.entry(path) else {
            return open(is_for_write).map(OpenFile::from);
        };
        let must_exist = entry.exists.load(SeqCst);
        let len_min = entry.len_min.load(SeqCst);
        let opened = open(is_for_write && !must_exist);
        match opened.and_then(|file| Ok((file.metadata()?, file))) {
            Ok((found, file)) => {
                if found.len() < len_min && self.is_lost(path, &entry, None) && is_for_write {
                    return Err(ErrorKind::NotFound.into());
                }
                entry.confirm(&found);
                Ok(OpenFile {
                    entry: Some((entry, FileId::of(&found))),
                    ..file.into()
                })
            }
            Err(error) if !must_exist => {
                self.discard_unseen(path, entry);
                Err(error)
            }
            Err(_) if !self.is_lost(path, &entry, None) && entry.is_retired.load(SeqCst) => {
                self.open(path, is_for_write)
            }
            Err(error) => Err(error),
        }
    }

    /// Checks that the writes to an open file still reach `path`.
    pub(super) fn check_open(&self, path: &DiskPath, file: &OpenFile) {
        if let Some((entry, id)) = &file.entry {
            self.is_lost(path, entry, Some(*id));
        }
    }

    /// Checks the file that follows `previous` in the order of paths, and returns its path. Another
    /// file may have taken its place if that is long enough: checksums verify the content.
    pub(super) fn check_after(&self, previous: &DiskPath) -> Option<DiskPath> {
        let state = self.state.lock();
        let mut later = state
            .files
            .range((Bound::Excluded(previous), Bound::Unbounded));
        let (path, entry) = later.next().map(|(path, it)| (path.clone(), it.clone()))?;
        drop(state);
        self.is_lost(&path, &entry, None);
        Some(path)
    }

    /// Compares a file with its entry, and reports a loss. `open` is the id that it must have.
    fn is_lost(&self, path: &DiskPath, entry: &Entry, open: Option<FileId>) -> bool {
        if !entry.exists.load(SeqCst) {
            return false;
        }
        let len_min = entry.len_min.load(SeqCst);
        let compare = |folder: &std::path::Path| match fs::metadata(folder.join(path.as_str())) {
            Ok(found) if open.is_some_and(|id| id != FileId::of(&found)) => Some(REPLACED),
            Ok(found) if !found.is_file() => Some(REPLACED),
            Ok(found) => (found.len() < len_min).then_some(TRUNCATED),
            // Other errors are those of a failing disk, and the file may be intact.
            Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
                .then_some(DELETED),
        };
        // The whole folder may have been moved.
        let cause =
            compare(self.location.original()).and_then(|_| compare(self.location.current()));
        cause.is_some_and(|cause| self.report(path, entry, cause))
    }

    /// Returns whether the node must stop relying on its folder.
    fn report(&self, path: &DiskPath, entry: &Entry, cause: &str) -> bool {
        let mut state = self.state.lock();
        if entry.is_retired.load(SeqCst) {
            return false;
        }
        // No new message goes to a sealed segment, and its repair must be able to create it.
        let is_repairable = self.has_peers && state.is_sealed_segment(path);
        if is_repairable {
            state.retire(path);
        }
        drop(state);
        let folder = self.location.original().display();
        let loss = format!("the file {path} was {cause} while the node was running");
        if is_repairable {
            warn!(%folder, "{loss}; the next poll, scrub or start repairs it from a peer");
        } else if self.loss.set(loss.clone()).is_ok() {
            error!(%folder, "{loss}");
        }
        !is_repairable
    }
}
