//! The data folder that a restore fills.
//!
//! A marker file is made durable before the first file is written, and is removed after the last.
//! No node starts while it exists, and it proves that everything else in the folder belongs to an
//! unfinished restore. Files are not synced one by one: a sync of the file system precedes each
//! change of the marker.

use std::fs::{self, DirBuilder};
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use biplane_journal::{DiskOp, DiskView as _};
use biplane_partition_plane::REGISTRY_FILE;
use biplane_wire::{GroupId, HEADER_SIZE};

use super::metadata::{JOURNAL, SUPERBLOCK, superblock_without_snapshot};
use super::record::Record;
use super::segments::{Folder, disk_path, io_error};
use super::standby_reader::StandbyReadError;
use super::{Node, RestoreError};
use crate::core::boot::migrate;
use crate::core::boot::{
    CLEAN_STOP, FRESH_UNFINISHED, Folder as _, Origin, RESTORE_UNFINISHED, RESTORE_UNUSED, levels,
};
use crate::core::used_keys::UsedKeys;
use crate::driver::os::{atomic_file, platform};
use crate::driver::storage::boot_folder::{BootFolder, FINGERPRINT, RESTORE_ID};
use crate::driver::storage::file_disk::LOCK;
use crate::tools::files::{self, At as _, FileError, Lock, Owner};

/// The file with the metrics of a standby, such as its age.
pub(super) const METRICS: &str = "standby.prom";
/// Locked by a run that waits for a follower to end.
const HANDOVER: &str = "restore.handover";
/// Commands that read the folder of a standby share a lock on it.
const READERS: &str = "restore.readers";
/// How often both sides of a handover poll.
pub(super) const HANDOVER_PERIOD: Duration = Duration::from_millis(20);
/// What a finish writes beside `metadata` and `streams`.
const MARKS: [&str; 6] = [
    CLEAN_STOP,
    levels::RECORD_FILE,
    FINGERPRINT,
    UsedKeys::FILE,
    RESTORE_ID,
    Origin::FILE,
];
/// The files in which a failed start may have recorded the identity and the generation with which
/// the restore was finished.
const START_FILES: [&str; 6] = [
    "redo.in-use",
    "commits",
    REGISTRY_FILE,
    "partitions.view",
    "roster.history",
    "roster.progress",
];

/// What a data folder holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Empty,
    Unfinished,
    /// A finished restore on which no node has started.
    Unused,
    /// Anything else. A restore never changes it.
    Taken,
}

impl State {
    pub(super) fn of(node: &Node) -> Result<Self, FileError> {
        let names = files::list(&node.data)?;
        let has = |name: &str| node.data.join(name).exists();
        // A start that has failed leaves the marker of an unused folder too.
        let runtime = &node.config.runtime.path;
        let has_run = migrate::has_run_without_levels(runtime, has) || has_served(&node.data);
        Ok(if has(FRESH_UNFINISHED) {
            Self::Taken
        } else if has(RESTORE_UNFINISHED) {
            Self::Unfinished
        } else if has(RESTORE_UNUSED) && !has_run {
            Self::Unused
        } else if names.iter().all(|name| name == LOCK) {
            Self::Empty
        } else {
            Self::Taken
        })
    }
}

/// Whether the metadata log has more than a finish writes. Each login adds to it.
pub(super) fn has_served(root: &Path) -> bool {
    fs::metadata(root.join(JOURNAL)).is_ok_and(|log| log.len() > HEADER_SIZE as u64)
}

/// Makes a follower keep the files of any record that is read from now on.
pub(super) fn join_readers(root: &Path) -> Result<Lock, FileError> {
    loop {
        if let Some(lock) = Lock::shared(&root.join(READERS))? {
            return Ok(lock);
        }
        // The follower holds it only while it removes and moves files.
        std::thread::sleep(HANDOVER_PERIOD);
    }
}

/// The record in a folder, which need not be locked.
pub(super) fn read_record(root: &Path) -> Result<Record, StandbyReadError> {
    let marker = files::read(&root.join(RESTORE_UNFINISHED))?;
    let bytes = marker.map_or_else(
        || files::read(&root.join(RESTORE_UNUSED)),
        |bytes| Ok(Some(bytes)),
    )?;
    Record::decode(&bytes.unwrap_or_default())
        .ok_or_else(|| StandbyReadError::UnreadableRecord(root.to_owned()))
}

/// Whether another run waits for the folder.
pub(super) fn is_wanted(root: &Path) -> bool {
    matches!(Lock::shared(&root.join(HANDOVER)), Ok(None))
}

pub(super) struct Target {
    root: PathBuf,
    /// The state of the folder when it was locked.
    pub(super) state: State,
    _lock: Lock,
}

impl Target {
    /// Locks the folder, and changes no existing file. `source` is the folder that is read, unless
    /// that is a bucket. With `follower_timeout`, a follower is asked to end, and gets that long to
    /// do so.
    pub(super) fn lock(
        node: &Node,
        source: Option<&Path>,
        follower_timeout: Option<Duration>,
    ) -> Result<Self, RestoreError> {
        let root = &node.data;
        let free_state = || match State::of(node)? {
            State::Taken => Err(RestoreError::NotEmpty(root.clone())),
            state => Ok(state),
        };
        // The state is also checked before the lock, so that a refusal leaves no file behind.
        free_state()?;
        let absolute = std::path::absolute(root).at(root)?;
        let existing = absolute
            .ancestors()
            .find_map(|folder| folder.canonicalize().ok());
        let source = source.and_then(|path| path.canonicalize().ok());
        if existing
            .zip(source)
            .is_some_and(|(existing, source)| existing.starts_with(source))
        {
            return Err(RestoreError::InsideSource(root.clone()));
        }
        let is_new = !root.exists();
        files::create_dirs(root)?;
        if is_new && let Ok(above) = Owner::of(files::parent(&absolute)) {
            give(root, above)?;
        }
        let began = Instant::now();
        let mut request = None;
        let lock = loop {
            if let Some(lock) = Lock::exclusive(&root.join(LOCK))? {
                break lock;
            }
            if follower_timeout.is_none_or(|follower_timeout| began.elapsed() > follower_timeout) {
                return Err(RestoreError::InUse(root.clone()));
            }
            if free_state()? == State::Unfinished && request.is_none() {
                request = Lock::exclusive(&root.join(HANDOVER))?;
                give_to_owner(root, &[HANDOVER])?;
            }
            std::thread::sleep(HANDOVER_PERIOD);
        };
        Ok(Self {
            root: root.clone(),
            state: free_state()?,
            _lock: lock,
        })
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    /// Locks readers out; `None` while a command reads the folder.
    pub(super) fn exclude_readers(&self) -> Result<Option<Lock>, FileError> {
        Lock::exclusive(&self.root.join(READERS))
    }

    /// Where a partition is after the last round of a restore.
    pub(super) fn folder(&self, group: GroupId) -> Folder {
        Folder::home(&self.root, group)
    }

    /// Keeps nodes from starting, and removes what an earlier finish, or a start that failed, has
    /// written outside the partitions.
    pub(super) fn begin(&self, node: &Node) -> Result<(), FileError> {
        let marker = self.root.join(RESTORE_UNFINISHED);
        match self.state {
            State::Empty => files::write(&marker, b"")?,
            State::Unused => fs::rename(self.root.join(RESTORE_UNUSED), &marker).at(&marker)?,
            State::Unfinished | State::Taken => {}
        }
        files::sync_dir(&self.root)?;
        let superblock = self.root.join(SUPERBLOCK);
        let metadata = files::parent(&superblock);
        files::create_dirs(metadata)?;
        files::replace(&superblock, &superblock_without_snapshot(node.identity))?;
        let stale = files::list(metadata)?.into_iter();
        let stale = stale.map(|name| metadata.join(name));
        stale
            .chain(MARKS.map(|name| self.root.join(name)))
            .chain(START_FILES.map(|name| self.root.join(name)))
            .chain([self.root.join(&node.config.runtime.path)])
            .filter(|path| *path != superblock)
            .try_for_each(|path| remove(&path))
    }

    /// Writes a file with its directories.
    pub(super) fn write(&self, name: impl AsRef<Path>, bytes: &[u8]) -> Result<(), FileError> {
        let path = self.root.join(name);
        create_dirs_unsynced(files::parent(&path))?;
        files::create(&path)?.write_all(bytes).at(&path)
    }

    pub(super) fn sync(&self) -> Result<(), FileError> {
        platform::sync_tree(&self.root).at(&self.root)
    }

    /// Syncs all written files, and then durably writes `record`. Returns the record's size in
    /// bytes.
    pub(super) fn commit(&self, record: &Record) -> Result<u64, FileError> {
        self.sync()?;
        let bytes = record.encode();
        files::replace(&self.root.join(RESTORE_UNFINISHED), &bytes)?;
        Ok(bytes.len() as u64)
    }

    /// Gives the files to the owner of the folder. A restore may run as root, while the node or a
    /// follower runs as that owner.
    pub(super) fn restore_ownership(&self) -> Result<(), FileError> {
        give_to_owner(&self.root, &MARKS)?;
        give_to_owner(
            &self.root,
            &[LOCK, READERS, RESTORE_UNFINISHED, "streams", "metadata"],
        )
    }

    /// Lets a node start on the folder.
    pub(super) fn finish(&self) -> Result<(), FileError> {
        let id = getrandom::u64().map_err(|error| std::io::Error::other(error.to_string()));
        let id = id.at(&self.root)?;
        self.write(RESTORE_ID, format!("{id:016x}\n").as_bytes())?;
        // Otherwise the first start would report that messages may have been lost.
        self.write(CLEAN_STOP, b"")?;
        for name in [METRICS, HANDOVER, READERS] {
            remove(&self.root.join(name))?;
        }
        self.restore_ownership()?;
        self.sync()?;
        let marker = self.root.join(RESTORE_UNFINISHED);
        fs::rename(&marker, self.root.join(RESTORE_UNUSED)).at(&marker)?;
        files::sync_dir(&self.root)
    }

    /// Removes what the restore has written. If that fails, the marker stays.
    pub(super) fn abandon(&self) -> Result<(), FileError> {
        let marker = self.root.join(RESTORE_UNFINISHED);
        files::replace(&marker, b"")?;
        for name in MARKS.iter().chain(&["streams", "metadata"]) {
            remove(&self.root.join(name))?;
        }
        files::sync_dir(&self.root)?;
        remove(&marker)?;
        files::sync_dir(&self.root)
    }
}

pub(super) fn create_dirs_unsynced(path: &Path) -> Result<(), FileError> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .at(path)
}

/// Replaces a file atomically, without a sync. Other users may read it whatever the umask.
pub(super) fn replace_unsynced(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    const MODE: u32 = 0o644;
    let publish = |file: &fs::File| {
        // Some file systems have no modes.
        let _ = file.set_permissions(fs::Permissions::from_mode(MODE));
        Ok(())
    };
    atomic_file::replace(path, bytes, MODE, publish).at(path)
}

/// Removes a file or a directory, if it is there.
pub(super) fn remove(path: &Path) -> Result<(), FileError> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path).at(path),
        Ok(_) => fs::remove_file(path).at(path),
        Err(_) => Ok(()),
    }
}

/// Cuts the file `name` of `folder` if it is longer than `len`. It may be a compressed segment.
pub(super) fn shorten(folder: &Path, name: &str, len: u64) -> Result<(), FileError> {
    let (mut files, path, real) = (BootFolder::of(folder), disk_path(name), folder.join(name));
    if files.len(&path).map_err(io_error).at(&real)? > Some(len) {
        files.execute(&DiskOp::Truncate { path, len }).at(&real)?;
    }
    Ok(())
}

fn give_to_owner(root: &Path, names: &[&str]) -> Result<(), FileError> {
    match Owner::of(root)? {
        Owner::Process => Ok(()),
        owner => names
            .iter()
            .try_for_each(|name| give(&root.join(name), owner)),
    }
}

fn give(path: &Path, owner: Owner) -> Result<(), FileError> {
    let Ok(found) = fs::symlink_metadata(path) else {
        return Ok(());
    };
    if found.is_dir() {
        for name in files::list(path)? {
            give(&path.join(name), owner)?;
        }
    }
    owner.take(path);
    Ok(())
}
