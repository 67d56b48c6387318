//! The background thread that compresses sealed segments, and folds the patches of repaired ones.
//!
//! The layer in [`crate::driver::storage::compression`] keeps the contract of every disk op,
//! whichever segments are compressed. So nothing here can lose data: it decides only what that
//! costs and gains.
//!
//! ```text
//!   disk threads ─► changes ─► scan ─► choice ─► backlog ─► one job at a time
//! ```
//!
//! The thread *scans* every partition's folder once after a start, and later only those in which
//! the disk threads have changed something. It sleeps while it has nothing to do. Without
//! `partition.compress`, it ends after the first scan unless that has found compressed files.

mod backlog;
mod changes;
mod choice;
mod forced;
pub(super) mod requested;
mod runner;
mod scan;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crossbeam::channel;
use parking_lot::Mutex;
use serde::Serialize;

pub(super) use self::changes::Changes;
use self::runner::Runner;
use super::execute::Files;
use super::space::JobSpace;
use super::{DataFolder, FileDisk};
use crate::core::monitor::OperatorWarning;

/// A stop cancels the running job, and gives it this long to remove its temporary file.
const CANCEL_WAIT_MAX: Duration = Duration::from_millis(250);

/// How much of a node's segments is compressed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(crate) struct CompressionReport {
    /// The setting `partition.compress`.
    pub(crate) enabled: bool,
    /// The bytes of all messages, as limits and `topic list` count them.
    pub(crate) plain_bytes: u64,
    /// What those take on the disk.
    pub(crate) stored_bytes: u64,
    /// The plain bytes of the segments that wait to be compressed.
    pub(crate) waiting_bytes: u64,
    /// The free space that is kept for jobs, by which sends stop earlier.
    pub(crate) room_bytes: u64,
}

/// What the thread has last published.
#[derive(Debug, Clone, Default)]
struct Figures {
    /// Plain minus stored bytes. Patches can make a file larger than its plain form.
    saved_bytes: i64,
    waiting_bytes: u64,
    warnings: Vec<OperatorWarning>,
}

/// What the node and the thread share.
#[derive(Debug)]
pub(super) struct Shared {
    figures: Mutex<Figures>,
    is_stopped: AtomicBool,
    /// Whether the thread runs a job, or has yet to finish its first scan.
    is_busy: AtomicBool,
    space: Arc<JobSpace>,
}

/// The node's end of the thread. Dropping it ends the thread.
pub(crate) struct Compressor {
    files: Arc<Files>,
    shared: Arc<Shared>,
    /// The setting `partition.compress`.
    is_enabled: bool,
    /// The setting, or the test switch.
    is_wanted: bool,
    has_level: bool,
    /// Disconnects when the thread ends.
    ended: channel::Receiver<()>,
}

impl Compressor {
    /// `is_enabled` is `partition.compress`.
    ///
    /// # Errors
    /// When the operating system refuses a thread.
    pub(crate) fn start(
        folder: &DataFolder,
        disk: &FileDisk,
        space: &Arc<JobSpace>,
        is_enabled: bool,
    ) -> io::Result<Self> {
        let files = Arc::clone(disk.caller.files());
        let shared = Arc::new(Shared {
            figures: Mutex::default(),
            is_stopped: AtomicBool::new(false),
            is_busy: AtomicBool::new(true),
            space: Arc::clone(space),
        });
        files.compressor.get_or_init(|| Arc::clone(&shared));
        let forced = forced::Forced::if_switched_on();
        let is_wanted = is_enabled || forced.is_some();
        let runner = Runner::new(folder, &files, &shared, is_wanted, forced);
        let (alive, ended) = channel::bounded(0);
        let builder = thread::Builder::new().name("compress".to_owned());
        builder.spawn(move || {
            runner.run();
            drop(alive);
        })?;
        Ok(Self {
            files,
            shared,
            is_enabled,
            is_wanted,
            has_level: false,
            ended,
        })
    }

    /// Sets whether the folder has the feature level that compressed files need.
    pub(crate) fn set_has_level(&mut self, has_level: bool) {
        if std::mem::replace(&mut self.has_level, has_level) == has_level {
            return;
        }
        let may_compress = self.is_wanted && has_level;
        self.files
            .may_compress
            .store(may_compress, Ordering::Relaxed);
        self.shared.space.keep_room(self.is_enabled && has_level);
        self.files.changes.wake();
    }

    /// Whether the thread is working off its backlog, which will free space.
    pub(crate) fn is_busy(&self) -> bool {
        self.shared.is_busy.load(Ordering::Relaxed)
    }

    /// `plain_bytes` is the size of all partitions.
    pub(crate) fn report(&self, plain_bytes: u64) -> CompressionReport {
        let figures = self.shared.figures.lock();
        CompressionReport {
            enabled: self.is_enabled,
            plain_bytes,
            stored_bytes: plain_bytes.saturating_add_signed(-figures.saved_bytes),
            waiting_bytes: figures.waiting_bytes,
            room_bytes: self.shared.space.room(),
        }
    }

    pub(crate) fn warnings(&self) -> Vec<OperatorWarning> {
        self.shared.figures.lock().warnings.clone()
    }

    /// Cancels the running job. One that hangs in a system call is left behind, which is as safe as
    /// a crash.
    pub(crate) fn shut_down(&self) {
        self.cancel();
        let _ = self.ended.recv_timeout(CANCEL_WAIT_MAX);
    }

    fn cancel(&self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        self.files.changes.wake();
    }
}

impl Drop for Compressor {
    fn drop(&mut self) {
        self.cancel();
    }
}
