//! What the file systems of a data folder can do: sync all files with one call, and compress.
//!
//! One sync replaces the syncs of single files only where it reports a failed write: on ext4 and
//! XFS from Linux 5.17. It reports one once, and does not name the file. So after a failure each
//! file has its own sync again, for the life of the process.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use biplane_journal::DiskPath;
use parking_lot::Mutex;
use tracing::warn;

use crate::driver::os::platform::{self, FileSystem, OwnCompression};

/// The data folder and those of its folders that may be mount points.
pub(super) const FOLDERS: [&str; 3] = ["", "metadata", "streams"];
/// A sync waits so long for one that has lost its race, so that few threads gather behind that.
const TURN_WAIT_MAX: Duration = Duration::from_secs(2);

/// The file systems of a data folder on which one sync can stand for many.
#[derive(Debug)]
pub(super) struct FileSystems {
    all: Vec<FileSystem>,
    has_failed: AtomicBool,
    /// Held during a sync. Of two at once, only one would be told of a failure.
    turn: Mutex<()>,
    /// That of the file system with the segments.
    compression: Option<OwnCompression>,
}

impl FileSystems {
    pub(super) fn of(root: &Path) -> Self {
        let mut all: Vec<FileSystem> = Vec::new();
        let open = |name| FileSystem::open(&root.join(name));
        for system in FOLDERS.into_iter().filter_map(open) {
            if all.iter().all(|known| known.device() != system.device()) {
                all.push(system);
            }
        }
        // A new data folder has no `streams` yet.
        let streams = root.join("streams");
        Self {
            compression: OwnCompression::of(if streams.exists() { &streams } else { root }),
            all,
            has_failed: AtomicBool::new(false),
            turn: Mutex::new(()),
        }
    }

    /// Whether `file` is a segment that the file system compresses by itself. Direct writes and
    /// preallocation would leave it at its plain size.
    pub(super) fn compresses_segment(&self, path: &DiskPath, file: &File) -> bool {
        self.compression
            .is_some_and(|it| path.name().contains(".log") && it.covers(file))
    }

    pub(super) fn can_share(&self) -> bool {
        !self.all.is_empty() && !self.has_failed.load(Ordering::Relaxed)
    }

    /// Whether all that was written to this device is durable now.
    pub(super) fn sync(&self, device: u64) -> bool {
        let Some(_turn) = self.turn.try_lock_for(TURN_WAIT_MAX) else {
            return false;
        };
        let system = self.all.iter().find(|system| system.device() == device);
        let Some(system) = system.filter(|_| self.can_share()) else {
            return false;
        };
        let synced = system.sync();
        if let Err(error) = &synced {
            warn!(%error, "a sync of the file system failed; each file gets its own from now on");
            self.has_failed.store(true, Ordering::Relaxed);
        }
        synced.is_ok()
    }
}

/// Makes durable what a process that was killed has left in the page cache. A failure is no reason
/// to refuse the start: the planes sync their logs and segments again, and learn of it then.
pub(crate) fn sync_inherited(root: &Path) {
    let mut devices = Vec::new();
    for path in FOLDERS.map(|name| root.join(name)) {
        let Ok(folder) = File::open(&path) else {
            continue;
        };
        let device = folder.metadata().map(|found| found.dev()).ok();
        if !devices.contains(&device) {
            devices.push(device);
            if let Err(error) = platform::sync_tree(&path) {
                warn!(%error, "cannot sync what the last process has written");
            }
        }
    }
}
