//! Compares the data folder with the [`Inventory`] once a second, and notices a move of the folder.
//!
//! The system calls run on a thread of their own, since a failing disk can block them. A node may
//! have far more files than it can check in a second, so each check continues where the last one
//! has ended. The files that are being written have a turn of their own, because their loss also
//! takes the next acknowledged writes.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use biplane_journal::DiskPath;
use crossbeam::channel::{self, RecvTimeoutError};
use parking_lot::Mutex;
use tracing::warn;

use super::execute::Files;
use super::inventory::OpenFile;
use crate::core::monitor::OperatorWarning;

const CHECK_PERIOD: Duration = Duration::from_secs(1);
/// The most files that one check takes from those that are being written, and from all files.
const FILES_PER_CHECK: usize = 2_000;
/// The time after which a check leaves the rest of all files to the next one. Their inodes may have
/// to be read from a slow disk.
const CHECK_TIME_MAX: Duration = Duration::from_millis(50);
/// The same for the last check, at a stop.
const LAST_CHECK_TIME_MAX: Duration = Duration::from_secs(2);

const MOVED_ADVICE: &str = "move it back, or give the next start the new path: a start at the old \
    path begins without data";

/// The node's end of the watching thread. Dropping it ends the thread.
pub(super) struct FolderWatch {
    files: Arc<Files>,
    moved_to: Arc<Mutex<Option<PathBuf>>>,
    _alive: channel::Sender<()>,
}

impl FolderWatch {
    pub(super) fn start(files: &Arc<Files>) -> io::Result<Self> {
        let (alive, ended) = channel::bounded(0);
        let mut watcher = Watcher::new(files);
        let watch = Self {
            files: Arc::clone(files),
            moved_to: Arc::clone(&watcher.moved_to),
            _alive: alive,
        };
        let run = move || {
            let mut unlisted = vec![DiskPath::root()];
            loop {
                // The first listing has no pauses, since a file is unprotected until it is listed.
                let next_check = Instant::now() + CHECK_PERIOD;
                let inventory = &watcher.files.inventory;
                while Instant::now() < next_check && inventory.add_next(&mut unlisted) {}
                if ended.recv_deadline(next_check) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
                watcher.check_location();
                watcher.check_files(FILES_PER_CHECK, CHECK_TIME_MAX);
            }
        };
        let builder = thread::Builder::new().name("folder-watch".to_owned());
        builder.spawn(run)?;
        Ok(watch)
    }

    /// Checks once more on the calling thread, so that a stop right after a deletion notices it.
    pub(super) fn check_now(&self) {
        Watcher::new(&self.files).check_files(usize::MAX, LAST_CHECK_TIME_MAX);
    }

    pub(super) fn warning(&self) -> Option<OperatorWarning> {
        let moved_to = self.moved_to.lock().clone()?;
        let original = self.files.location.original();
        let message = format!("the data folder was moved from {original:?} to {moved_to:?}");
        Some(OperatorWarning::new("folder_moved", message, MOVED_ADVICE))
    }
}

struct Watcher {
    files: Arc<Files>,
    /// The written files that still wait for their turn. They may be closed meanwhile.
    written: Vec<(DiskPath, Weak<OpenFile>)>,
    /// The last of all files that was checked.
    position: DiskPath,
    moved_to: Arc<Mutex<Option<PathBuf>>>,
}

impl Watcher {
    fn new(files: &Arc<Files>) -> Self {
        Self {
            files: Arc::clone(files),
            written: Vec::new(),
            position: DiskPath::root(),
            moved_to: Arc::default(),
        }
    }

    fn check_location(&self) {
        let found = self.files.location.moved_to();
        let known = std::mem::replace(&mut *self.moved_to.lock(), found.clone());
        if let Some(to) = found.filter(|to| known.as_ref() != Some(to)) {
            let from = self.files.location.original();
            warn!(
                ?from,
                ?to,
                advice = MOVED_ADVICE,
                "the data folder was moved"
            );
        }
    }

    fn check_files(&mut self, count_max: usize, time_max: Duration) {
        let inventory = &self.files.inventory;
        if self.written.is_empty() {
            self.written = self.files.handles.written_files();
        }
        let rest = self.written.len().saturating_sub(count_max);
        for (path, file) in self.written.drain(rest..) {
            if let Some(file) = file.upgrade() {
                inventory.check_open(&path, &file);
            }
        }
        let deadline = Instant::now() + time_max;
        for _ in (0..count_max).take_while(|_| Instant::now() < deadline) {
            let Some(checked) = inventory.check_after(&self.position) else {
                self.position = DiskPath::root();
                return;
            };
            self.position = checked;
        }
    }
}
