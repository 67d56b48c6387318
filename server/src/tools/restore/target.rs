//! The data folder that a restore fills.
//!
//! A marker is durable before the first file and goes after the last. No node starts while it is
//! there, and it proves that all else in the folder is an unfinished restore, which the next one
//! may remove.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use super::RestoreError;
use crate::core::boot::{CLEAN_STOP, RESTORING};
use crate::driver::storage::boot_folder::{FINGERPRINT, RESTORE_ID};
use crate::driver::storage::file_disk::LOCK;
use crate::tools::files::{self, At as _, FileError, Lock};

/// All that a restore writes.
const WRITTEN: [&str; 5] = [CLEAN_STOP, FINGERPRINT, RESTORE_ID, "streams", "metadata"];

pub(super) struct Target {
    root: PathBuf,
    _lock: Lock,
}

impl Target {
    /// `source` is the folder that is read, unless that is a bucket.
    pub(super) fn begin(root: &Path, source: Option<&Path>) -> Result<Self, RestoreError> {
        let absolute = std::path::absolute(root).at(root)?;
        let existing = absolute.ancestors().find_map(|it| it.canonicalize().ok());
        let source = (source.map(|path| path.canonicalize().at(path))).transpose()?;
        // Once before the lock, so that a refusal leaves no file behind.
        check_empty(root)?;
        if existing
            .zip(source)
            .is_some_and(|(existing, source)| existing.starts_with(source))
        {
            return Err(RestoreError::InsideSource(root.to_owned()));
        }
        let is_new = !root.exists();
        files::create_dirs(root)?;
        if is_new && let Ok(above) = fs::metadata(files::parent(&absolute)) {
            give(root, (above.uid(), above.gid()))?;
        }
        let lock = Lock::exclusive(&root.join(LOCK))?;
        let target = Self {
            root: root.to_owned(),
            _lock: lock.ok_or_else(|| RestoreError::InUse(root.to_owned()))?,
        };
        check_empty(root)?;
        target.write(RESTORING, b"")?;
        target.remove_written()?;
        Ok(target)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Writes a file durably, with its directories.
    pub(super) fn write(&self, name: &str, bytes: &[u8]) -> Result<(), FileError> {
        let path = self.path(name);
        files::create_dirs(files::parent(&path))?;
        files::write(&path, bytes)?;
        files::sync_dir(files::parent(&path))
    }

    /// Lets a node start on the folder.
    pub(super) fn finish(self) -> Result<(), FileError> {
        let id = getrandom::u64().map_err(|error| std::io::Error::other(error.to_string()));
        self.write(
            RESTORE_ID,
            format!("{:016x}\n", id.at(&self.root)?).as_bytes(),
        )?;
        // Otherwise the first start would report that messages may have been lost.
        self.write(CLEAN_STOP, b"")?;
        let owner = fs::metadata(&self.root).at(&self.root)?;
        if owner.uid() != rustix::process::geteuid().as_raw() {
            for name in WRITTEN.iter().chain([&LOCK]) {
                give(&self.path(name), (owner.uid(), owner.gid()))?;
            }
        }
        self.remove_marker()
    }

    /// Takes back what was written. If that fails, the marker stays.
    pub(super) fn abandon(&self) {
        let _ = self.remove_written().and_then(|()| self.remove_marker());
    }

    fn remove_written(&self) -> Result<(), FileError> {
        for path in WRITTEN.map(|name| self.path(name)) {
            match fs::symlink_metadata(&path) {
                Ok(found) if found.is_dir() => fs::remove_dir_all(&path).at(&path)?,
                Ok(_) => fs::remove_file(&path).at(&path)?,
                Err(_) => {}
            }
        }
        files::sync_dir(&self.root)
    }

    fn remove_marker(&self) -> Result<(), FileError> {
        let marker = self.path(RESTORING);
        fs::remove_file(&marker).at(&marker)?;
        files::sync_dir(&self.root)
    }
}

fn check_empty(root: &Path) -> Result<(), RestoreError> {
    let names = files::list(root)?;
    match names.iter().any(|it| it == RESTORING) || names.iter().all(|it| it == LOCK) {
        true => Ok(()),
        false => Err(RestoreError::NotEmpty(root.to_owned())),
    }
}

/// A restore may run as root, and the node as the owner of the folder.
fn give(path: &Path, (user, group): (u32, u32)) -> Result<(), FileError> {
    let Ok(found) = fs::symlink_metadata(path) else {
        return Ok(());
    };
    if found.is_dir() {
        for name in files::list(path)? {
            give(&path.join(name), (user, group))?;
        }
    }
    // Other users cannot change the owner.
    let _ = lchown(path, Some(user), Some(group));
    Ok(())
}
