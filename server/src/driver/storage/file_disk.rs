//! The disk of a real node: requests of the planes executed on files by a pool of threads.
//!
//! Requests of a queue run in order; different queues run side by side. Completions go to one
//! channel that never refuses: a plane would wait for a lost completion forever.

pub(crate) mod compressor;
mod data_paths;
mod direct;
mod execute;
mod file_systems;
mod folder_watch;
mod handles;
mod inventory;
mod location;
pub(crate) mod modes;
mod new_folders;
mod page_cache;
mod pieces;
mod pool;
mod preallocate;
mod race;
mod reserve_guard;
mod shared_sync;
pub(crate) mod space;
pub(crate) mod sync_meter;
mod view;
mod writeback;

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use biplane_journal::{
    DiskCompletion, DiskError, DiskErrorKind, DiskOp, DiskPath, DiskRequest, DiskVerb,
};
use biplane_vsr::constants::ticks_from_millis;
use biplane_wire::{Recycler, ReplicaId};
use rustix::fs::Access;

use crate::core::disk::{Scheduler, SyncTotals};
use crate::core::monitor::OperatorWarning;
use crate::driver::limits::Borrower;
use crate::driver::limits::descriptors;
use crate::driver::os::mailbox::Post;
use crate::driver::os::platform;
use crate::driver::storage::compression::Layer;
use compressor::Changes;
pub(crate) use execute::clear_unreadable;
pub(super) use execute::remove_tree;
use execute::{Files, Worker};
use file_systems::FileSystems;
pub(crate) use file_systems::sync_inherited;
use folder_watch::FolderWatch;
use handles::Handles;
use inventory::Inventory;
use location::Location;
use pool::Pool;
use reserve_guard::ReserveGuard;
use sync_meter::{SyncMeter, SyncTimes};
pub(crate) use view::FileView;

/// Each sync has a file open, so there is one at a time for so many handles, and at most this many.
const HANDLES_PER_SYNC: usize = 8;
const SYNCS_MAX: usize = 32;
/// With this many requests waiting, the loop is the bottleneck. It counts as such for some ticks,
/// since a burst of requests also arrives in small groups.
const CROWD_REQUESTS: usize = 12;
const CROWD_TICKS: u64 = ticks_from_millis(500);
/// A busy loop hands this many small writes to the threads at once.
const GATHERED_MAX: usize = 48;
/// The largest read that the node's loop executes itself.
const QUICK_READ_MAX: u32 = 2 << 20;
/// Held while a process runs on the folder.
pub(crate) const LOCK: &str = "biplane.lock";

/// The data folder cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    /// It cannot be created or written.
    #[error("the data folder {} cannot be used: {source}", path.display())]
    Unusable {
        /// The folder.
        path: PathBuf,
        /// What the operating system said.
        #[source]
        source: io::Error,
    },
    /// Another process has it.
    #[error("the data folder {} is in use by another process", path.display())]
    InUse {
        /// The folder.
        path: PathBuf,
    },
}

/// The data folder, held exclusively for as long as this value lives.
#[derive(Debug)]
pub struct DataFolder {
    root: PathBuf,
    location: Arc<Location>,
    lock: Arc<File>,
    systems: Arc<FileSystems>,
    layer: Arc<Layer>,
}

impl DataFolder {
    /// Creates the folder when it is missing, closes it to other users, and takes it for this
    /// process alone.
    ///
    /// # Errors
    /// [`FolderError`] with a sentence for the operator.
    pub fn open(root: &Path) -> Result<Self, FolderError> {
        let unusable = |source| FolderError::Unusable {
            path: root.to_owned(),
            source,
        };
        let parent = root.parent().filter(|it| !it.as_os_str().is_empty());
        create_durably(parent.unwrap_or(Path::new(".")), modes::ORDINARY).map_err(unusable)?;
        create_durably(root, modes::ROOT).map_err(unusable)?;
        let root = fs::canonicalize(root).map_err(unusable)?;
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(root.join(LOCK))
            .map_err(unusable)?;
        match lock.try_lock() {
            Ok(()) => {
                // The creator of the folder of a first start may not have synced its name. A parent
                // that cannot be read or synced is no reason to refuse it.
                if let Some(Ok(parent)) = root.parent().map(File::open) {
                    let _ = parent.sync_all();
                }
                space::release_if_full(&root);
                modes::close_to_others(&root);
                let systems = Arc::new(FileSystems::of(&root));
                Ok(Self {
                    location: Arc::new(Location::following(&root)),
                    root,
                    lock: Arc::new(lock),
                    systems,
                    layer: Arc::default(),
                })
            }
            Err(fs::TryLockError::WouldBlock) => Err(FolderError::InUse { path: root }),
            Err(fs::TryLockError::Error(source)) => Err(unusable(source)),
        }
    }

    /// Stays the same for as long as unsynced writes to the folder cannot have been lost.
    pub(crate) fn page_cache_id(&self) -> u64 {
        platform::cache_id(&self.lock)
    }

    /// Absolute path.
    pub(crate) fn path(&self) -> &Path {
        &self.root
    }

    /// A path that leads to the folder even if it has been moved, while this value lives.
    pub(crate) fn current_path(&self) -> &Path {
        self.location.current()
    }

    /// Whether a reboot takes any of the data.
    pub(crate) fn is_in_memory(&self) -> bool {
        let is_in_memory = |name: &&str| platform::is_in_memory(&self.root.join(name));
        file_systems::FOLDERS.iter().any(is_in_memory)
    }

    /// Blocking reads, for opening.
    pub(crate) fn view(&self) -> FileView {
        FileView {
            location: Arc::clone(&self.location),
            layer: Arc::clone(&self.layer),
            needs: Access::WRITE_OK,
        }
    }
}

/// Creates a directory and its missing ancestors, and syncs the parent of each.
pub(crate) fn create_durably(path: &Path, mode: u32) -> io::Result<()> {
    let sync = |parent: &Path| File::open(parent)?.sync_all();
    new_folders::create_dirs(&std::path::absolute(path)?, mode, sync)
}

/// Which replica the disk belongs to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OwnReplica {
    pub(crate) id: ReplicaId,
    /// It has no peers, so its replies wait for writes, and no backup waits for its heartbeats.
    pub(crate) is_alone: bool,
}

/// The threads.
pub(crate) struct FileDisk {
    pool: Arc<Pool>,
    /// Waking a thread and being woken by it costs more than a copy to or from the page cache. So
    /// the caller executes such a request itself, if it has little else to do.
    caller: Worker,
    completions: Post<DiskCompletion>,
    /// The caller counts as busy until this tick.
    busy_until: u64,
    /// The small writes that a busy caller has submitted since [`Self::hand_over`].
    gathered: Vec<DiskRequest>,
    tick: u64,
    watch: FolderWatch,
}

impl std::fmt::Debug for FileDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FileDisk")
    }
}

impl FileDisk {
    /// Starts the threads on `folder`. Every completion goes to `completions`.
    ///
    /// # Errors
    /// When the operating system refuses a thread.
    pub(crate) fn start(
        folder: &DataFolder,
        replica: OwnReplica,
        guard: &Arc<ReserveGuard>,
        memory: &Arc<dyn Recycler>,
        completions: &Post<DiskCompletion>,
    ) -> io::Result<Self> {
        let handles_max = descriptors::storage_max();
        let syncs_max = SYNCS_MAX.min(handles_max / HANDLES_PER_SYNC);
        let mut scheduler = Scheduler::new(syncs_max);
        if !folder.systems.can_share() {
            scheduler.stop_sharing();
        }
        let files = Arc::new(Files {
            location: Arc::clone(&folder.location),
            inventory: Inventory::new(Arc::clone(&folder.location), !replica.is_alone),
            replica,
            handles: Arc::new(Handles::new(handles_max)),
            systems: Arc::clone(&folder.systems),
            layer: Arc::clone(&folder.layer),
            syncs_max,
            throttles_reads: false.into(),
            may_compress: false.into(),
            changes: Changes::default(),
            compressor: OnceLock::new(),
            meter: SyncMeter::default(),
            guard: Arc::clone(guard),
            memory: Arc::clone(memory),
        });
        Ok(Self {
            watch: FolderWatch::start(&files)?,
            pool: Pool::start(scheduler, Arc::clone(&files), completions.clone())?,
            caller: Worker::new(files),
            completions: completions.clone(),
            busy_until: 0,
            gathered: Vec::new(),
            tick: 0,
        })
    }

    /// A caller with many `requests` of clients waiting leaves even quick work to the threads.
    pub(crate) fn record_waiting(&mut self, requests: usize, tick: u64) {
        if requests >= CROWD_REQUESTS {
            self.busy_until = tick + CROWD_TICKS;
        }
        if std::mem::replace(&mut self.tick, tick) != tick {
            self.pool.tick(tick);
        }
    }

    /// Executes `request` after those that its queue has already. If the caller has done so itself,
    /// no bell rings for the completion. The caller must call [`Self::hand_over`] before it sleeps.
    pub(crate) fn submit(&mut self, request: DiskRequest) {
        if self.tick < self.busy_until && Scheduler::is_small_write(&request) {
            self.gathered.push(request);
            if self.gathered.len() >= GATHERED_MAX {
                self.hand_over();
            }
            return;
        }
        self.hand_over();
        let files = self.caller.files();
        let is_cached = files.is_cached_read(&request);
        let is_for_caller = self.tick >= self.busy_until
            && match request.op {
                DiskOp::Read { len, .. } => is_cached && len <= QUICK_READ_MAX,
                _ => files.is_quick_write(&request),
            }
            && self.pool.is_idle(request.queue);
        if is_for_caller && let Some(completion) = self.caller.execute_if_open(&request) {
            self.completions.post_quietly(completion);
        } else if is_cached {
            self.pool.submit_cached(request);
        } else {
            self.pool.submit(std::iter::once(request));
        }
    }

    /// Gives the gathered writes to the threads, with one wake-up for all.
    #[inline]
    pub(crate) fn hand_over(&mut self) {
        if !self.gathered.is_empty() {
            self.pool.submit(self.gathered.drain(..));
        }
    }

    /// The cache of open files, which can use further descriptors.
    pub(crate) fn open_files(&self) -> Arc<dyn Borrower> {
        self.caller.files().handles.clone()
    }

    /// How long syncs took since the start.
    pub(crate) fn sync_times(&self) -> Vec<SyncTimes> {
        self.caller.files().meter.times()
    }

    pub(crate) fn sync_totals(&self) -> SyncTotals {
        let files = self.caller.files();
        SyncTotals {
            can_share: files.systems.can_share(),
            ..files.meter.totals()
        }
    }

    /// Returns a sentence about a data file that another program has deleted or replaced.
    pub(crate) fn lost_file(&self) -> Option<&str> {
        self.caller.files().inventory.loss()
    }

    pub(crate) fn warning(&self) -> Option<OperatorWarning> {
        self.watch.warning()
    }

    /// Executes what is queued and ends the threads. Returns the [lost file](Self::lost_file), if
    /// there is one by then.
    pub(crate) fn shut_down(mut self) -> Option<String> {
        self.hand_over();
        for thread in self.pool.close() {
            let _ = thread.join();
        }
        self.watch.check_now();
        self.lost_file().map(str::to_owned)
    }
}

impl Drop for FileDisk {
    fn drop(&mut self) {
        self.pool.close();
    }
}

/// Converts an operating system error to the journal crate's error type.
fn disk_error(verb: DiskVerb, path: &DiskPath, error: &io::Error) -> DiskError {
    let kind = match error.kind() {
        io::ErrorKind::NotFound => DiskErrorKind::NotFound,
        // A limit on the size of files is a quota, too.
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge => {
            DiskErrorKind::NoSpace
        }
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
            DiskErrorKind::Permission
        }
        io::ErrorKind::IsADirectory | io::ErrorKind::NotADirectory => DiskErrorKind::WrongKind,
        _ => DiskErrorKind::Io(error.raw_os_error()),
    };
    DiskError {
        verb,
        path: path.clone(),
        kind,
    }
}

#[cfg(test)]
mod tests;
