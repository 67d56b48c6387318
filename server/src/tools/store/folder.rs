//! A folder as the store of a backup. The operating system's lock keeps other commands out.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::{Access, Entry, MANIFEST, MARKER, Store, StoreError};
use crate::tools::files::{self, At as _, FileError, Lock};

pub(super) struct Folder {
    root: PathBuf,
    _lock: Option<Lock>,
}

/// Whether `biplane backup` has written to this folder.
pub(super) fn holds_backup(root: &Path) -> bool {
    [MARKER, MANIFEST]
        .iter()
        .any(|name| root.join(name).exists())
}

impl Folder {
    pub(super) fn open(root: &Path, access: Access) -> Result<Self, StoreError> {
        let shown = || root.display().to_string();
        let held = |lock: Option<Lock>| lock.ok_or_else(|| StoreError::InUse(shown()));
        let lock = match (access, holds_backup(root)) {
            (Access::List | Access::Read, false) => return Err(StoreError::NoBackup(shown())),
            (Access::List, true) => None,
            (Access::Read, true) => Some(held(Lock::shared(&root.join(MARKER))?)?),
            (Access::Write, false) if !files::list(root)?.is_empty() => {
                return Err(StoreError::Foreign(shown()));
            }
            (Access::Write, _) => {
                files::create_dirs(root)?;
                let lock = held(Lock::exclusive(&root.join(MARKER))?)?;
                sync_names(root, 2)?;
                Some(lock)
            }
        };
        Ok(Self {
            root: root.to_owned(),
            _lock: lock,
        })
    }
}

/// A run that was killed may have left names that are not durable, and this one may rely on them.
fn sync_names(folder: &Path, depth: usize) -> Result<(), FileError> {
    if depth > 0 {
        for path in files::list(folder)?.iter().map(|name| folder.join(name)) {
            // The user may keep folders here that this process cannot read.
            if path.is_dir() && path.read_dir().is_ok() {
                sync_names(&path, depth - 1)?;
            }
        }
    }
    files::sync_dir(folder)
}

impl Store for Folder {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(files::read(&self.root.join(name))?)
    }

    fn write(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
        let path = self.root.join(name);
        files::create_dirs(files::parent(&path))?;
        Ok(files::replace(&path, bytes)?)
    }

    /// The lock leaves no other writer.
    fn replace(&self, name: &str, _: Option<&[u8]>, new: &[u8]) -> Result<(), StoreError> {
        self.write(name, new)
    }

    fn list(&self, folder: &str) -> Result<Vec<Entry>, StoreError> {
        let mut entries = Vec::new();
        for name in files::list(&self.root.join(folder))? {
            let name = format!("{folder}/{name}");
            let path = self.root.join(&name);
            match fs::metadata(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Ok(found) if found.is_dir() => entries.append(&mut self.list(&name)?),
                found => entries.push(Entry {
                    name,
                    bytes: found.at(&path)?.len(),
                }),
            }
        }
        Ok(entries)
    }

    fn remove(&self, names: &[String]) -> Result<(), StoreError> {
        let mut folders = BTreeSet::new();
        for path in names.iter().map(|name| self.root.join(name)) {
            fs::remove_file(&path).at(&path)?;
            folders.insert(files::parent(&path).to_owned());
        }
        for folder in folders {
            files::sync_dir(&folder)?;
            // Fails unless it is empty.
            let _ = fs::remove_dir(&folder);
        }
        Ok(())
    }
}
