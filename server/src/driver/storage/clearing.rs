//! Deletes what a node has written to its data folder: all of it for `--fresh`, and the files of
//! the runtime folder at each start.
//!
//! The folder may also have a user's files, as with `--data .`. So only the names in the table of
//! file kinds are deleted, and the rest is reported. Symbolic links are never followed, because a
//! copy of a data folder shares their targets with the original.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use tracing::warn;

use super::file_disk::{DataFolder, FolderError, LOCK};
use crate::config::Config;
use crate::core::boot::FRESH_UNFINISHED;
use crate::core::boot::formats::{self, CURRENT_CONFIG, RUNTIME};
use crate::core::file_kinds::{LOGS, is_own_file, is_own_folder};

/// The marker of a runtime folder that had other files before a node first used it.
const SHARED_RUNTIME: &str = "shared-with-other-files";
/// Keeps a log line about the entries that are left readable.
const NAMES_PER_LINE: usize = 20;

/// The folders below the data folder that the configuration can move.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConfiguredFolders<'a> {
    runtime: &'a Path,
    logs: &'a Path,
}

impl<'a> ConfiguredFolders<'a> {
    pub(crate) fn of(config: &'a Config) -> Self {
        Self {
            runtime: Path::new(&config.runtime.path),
            logs: Path::new(&config.logging.path),
        }
    }

    /// Returns `path`, and what the table calls it if it lies in one of these folders.
    fn table_paths(&self, path: &Path) -> Vec<String> {
        let moved = [(self.runtime, RUNTIME), (self.logs, LOGS)].into_iter();
        let defaults = moved.filter_map(|(folder, default)| {
            let rest = path.strip_prefix(folder).ok()?;
            Some(Path::new(default).join(rest))
        });
        let all = defaults.chain([path.to_owned()]);
        all.map(|it| it.to_string_lossy().into_owned()).collect()
    }

    /// Whether `path` is one of these folders, or lies on the way to one.
    fn leads_to(&self, path: &Path) -> bool {
        self.runtime.starts_with(path) || self.logs.starts_with(path)
    }
}

/// What a deletion has left in place.
#[derive(Debug, Default)]
pub(crate) struct Leftovers {
    /// Entries that no node writes, as paths below the data folder.
    foreign: Vec<PathBuf>,
    /// The links to folders that were removed, with their targets.
    unlinked: Vec<(PathBuf, PathBuf)>,
}

impl Leftovers {
    /// Names them in the log. `actor` is what has left them.
    pub(crate) fn log(&self, actor: &str) {
        for names in self.foreign.chunks(NAMES_PER_LINE) {
            warn!("{actor} has left these entries of the data folder alone: {names:?}");
        }
        for (link, target) in &self.unlinked {
            warn!(
                "{actor} has removed the symbolic link {link:?}, and has left the files in its \
                 target {target:?}. The node no longer uses that folder"
            );
        }
    }
}

impl DataFolder {
    /// Deletes what a node has written to the folder, with the default runtime and log folders.
    /// Other files stay. So does the lock, and no other process runs on the folder meanwhile.
    ///
    /// # Errors
    /// [`FolderError::Unusable`] for what cannot be deleted. No node then starts on the folder
    /// until a later call succeeds.
    pub fn empty(&self) -> Result<(), FolderError> {
        let folders = ConfiguredFolders {
            runtime: Path::new(RUNTIME),
            logs: Path::new(LOGS),
        };
        self.delete_data(folders).map(drop)
    }

    /// As [`Self::empty`], with the configured folders.
    pub(crate) fn delete_data(
        &self,
        folders: ConfiguredFolders<'_>,
    ) -> Result<Leftovers, FolderError> {
        let root = self.path();
        let marker = root.join(FRESH_UNFINISHED);
        create_unfinished_marker(root).map_err(unusable(&marker))?;
        sync(root)?;
        let mut clearing = Clearing::new(root, folders);
        clearing
            .keep
            .extend([LOCK, FRESH_UNFINISHED].map(PathBuf::from));
        clearing.clear(Path::new(""))?;
        fs::remove_file(&marker).map_err(unusable(&marker))?;
        sync(root)?;
        Ok(clearing.left)
    }

    /// Empties the runtime folder, except for the files that the boot reads, and returns its path.
    /// If the folder had other files before a node first used it, they stay at every start.
    pub(crate) fn renew_runtime(
        &self,
        folders: ConfiguredFolders<'_>,
    ) -> Result<PathBuf, FolderError> {
        let path = self.path().join(folders.runtime);
        if !path.try_exists().map_err(unusable(&path))? {
            // A link whose target is gone would keep the folder from being created.
            let _ = fs::remove_file(&path);
            return Ok(path);
        }
        let mut clearing = Clearing::new(self.path(), folders);
        let kept = formats::files_to_keep().into_iter();
        clearing
            .keep
            .extend(kept.map(|it| folders.runtime.join(it)));
        clearing.clear(folders.runtime)?;
        clearing.left.log("the start");
        let marker = path.join(SHARED_RUNTIME);
        let is_shared = !clearing.owns_runtime && !clearing.left.foreign.is_empty();
        if is_shared != marker.exists() {
            let changed = if is_shared {
                File::create(&marker).map(drop)
            } else {
                fs::remove_file(&marker)
            };
            changed.map_err(unusable(&marker))?;
            // The boot's markers must not become durable first: alone, they claim the whole folder.
            sync(&path)?;
        }
        Ok(path)
    }
}

/// Marks the folder as being deleted. A full disk may refuse a new file, and `--fresh` is a way to
/// free it, so a file that is about to be deleted then becomes the marker.
fn create_unfinished_marker(root: &Path) -> io::Result<()> {
    let marker = root.join(FRESH_UNFINISHED);
    let Err(error) = File::create(&marker) else {
        return Ok(());
    };
    if !matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    ) {
        return Err(error);
    }
    let spare = fs::read_dir(root)?.flatten().find(|entry| {
        let name = entry.file_name();
        let is_file = entry.file_type().is_ok_and(|it| it.is_file());
        is_file && name != LOCK && is_own_file(&name.to_string_lossy())
    });
    fs::rename(spare.ok_or(error)?.path(), marker)
}

/// One walk through the data folder. Its paths are relative to that folder.
struct Clearing<'a> {
    root: &'a Path,
    folders: ConfiguredFolders<'a>,
    /// Every file in the runtime folder counts as the node's, whatever its name.
    owns_runtime: bool,
    /// Files of the node that stay.
    keep: Vec<PathBuf>,
    left: Leftovers,
}

impl<'a> Clearing<'a> {
    fn new(root: &'a Path, folders: ConfiguredFolders<'a>) -> Self {
        let runtime = root.join(folders.runtime);
        let has_run = formats::files_to_keep().into_iter().any(|name| {
            let found = runtime.join(name).symlink_metadata();
            found.is_ok_and(|it| it.is_file() && (it.len() == 0 || name == CURRENT_CONFIG))
        });
        let is_linked = !runtime.canonicalize().is_ok_and(|real| real == runtime);
        Self {
            root,
            folders,
            owns_runtime: has_run && !is_linked && !runtime.join(SHARED_RUNTIME).exists(),
            // Without that marker, the next start would delete the other files.
            keep: vec![
                folders.runtime.join(SHARED_RUNTIME),
                Path::new(RUNTIME).join(SHARED_RUNTIME),
            ],
            left: Leftovers::default(),
        }
    }

    /// Deletes the node's entries in `folder`, and returns whether any entry stays. If so, the
    /// deletions are durable: the folder may be a file system that no other sync reaches.
    fn clear(&mut self, folder: &Path) -> Result<bool, FolderError> {
        let real = self.root.join(folder);
        let device = fs::metadata(&real).map_err(unusable(&real))?.dev();
        let mut entries = list(&real).map_err(unusable(&real))?;
        // With a fixed order, a failure leaves the same state on every file system.
        entries.sort_by(|(one, _), (other, _)| one.cmp(other));
        let mut stays = false;
        let mut has_changed = false;
        for (name, found) in entries {
            let is_gone = self.clear_entry(&folder.join(name), &found, device)?;
            stays |= !is_gone;
            has_changed |= is_gone;
        }
        if stays && has_changed {
            sync(&real)?;
        }
        Ok(stays)
    }

    /// Returns whether the entry is gone. `device` is that of its parent.
    fn clear_entry(
        &mut self,
        path: &Path,
        found: &Metadata,
        device: u64,
    ) -> Result<bool, FolderError> {
        if path.ends_with("lost+found") || self.keep.iter().any(|it| it == path) {
            return Ok(false);
        }
        let real = self.root.join(path);
        let names = self.folders.table_paths(path);
        let is_in_runtime = path
            .parent()
            .is_some_and(|it| it.starts_with(self.folders.runtime));
        let is_file_name =
            self.owns_runtime && is_in_runtime || names.iter().any(|it| is_own_file(it));
        let is_folder_name = || names.iter().any(|it| is_own_folder(it));
        let is_configured = self.folders.leads_to(path);
        if found.is_dir() {
            let is_mount_point = found.dev() != device;
            let is_own = is_file_name && !is_mount_point || is_configured || is_folder_name();
            // A folder with a lock file is the data folder of another node.
            if is_own && !real.join(LOCK).exists() {
                return Ok(!self.clear(path)? && remove_empty_folder(&real)?);
            }
        } else if is_file_name || found.is_symlink() && !is_configured && is_folder_name() {
            if found.is_symlink()
                && real.is_dir()
                && let Ok(target) = real.canonicalize()
            {
                self.left.unlinked.push((path.to_owned(), target));
            }
            fs::remove_file(&real).map_err(unusable(&real))?;
            return Ok(true);
        }
        self.left.foreign.push(path.to_owned());
        Ok(false)
    }
}

/// Returns the names in a folder with their metadata. An entry that vanishes meanwhile is skipped.
fn list(folder: &Path) -> io::Result<Vec<(PathBuf, Metadata)>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        match entry.metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            found => entries.push((entry.file_name().into(), found?)),
        }
    }
    Ok(entries)
}

/// Returns whether the folder is gone. A mount point stays, and is synced.
fn remove_empty_folder(path: &Path) -> Result<bool, FolderError> {
    match fs::remove_dir(path) {
        Ok(()) => Ok(true),
        Err(error) => match error.kind() {
            ErrorKind::ResourceBusy | ErrorKind::DirectoryNotEmpty => sync(path).map(|()| false),
            _ => Err(unusable(path)(error)),
        },
    }
}

fn sync(folder: &Path) -> Result<(), FolderError> {
    let synced = File::open(folder).and_then(|it| it.sync_all());
    synced.map_err(unusable(folder))
}

fn unusable(path: &Path) -> impl FnOnce(io::Error) -> FolderError {
    move |source| FolderError::Unusable {
        path: path.to_owned(),
        source,
    }
}
