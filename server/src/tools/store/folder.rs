//! A folder as the store of a backup. The operating system's lock keeps other commands out.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use super::{Access, Entry, MANIFEST, MARKER, Store, StoreError};
use crate::tools::files::{self, At as _, FileError, Lock, Owner};
use crate::tools::words;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A shorter wait for the lock is not reported.
const TELL_AFTER: Duration = Duration::from_secs(2);

pub(super) struct Folder {
    root: PathBuf,
    timeout: Duration,
    _lock: Option<Lock>,
}

/// Whether `biplane backup` has written to this folder.
pub(super) fn holds_backup(root: &Path) -> bool {
    [MARKER, MANIFEST]
        .iter()
        .any(|name| root.join(name).exists())
}

impl Folder {
    pub(super) fn new(root: &Path, timeout: Duration) -> Self {
        Self {
            root: root.to_owned(),
            timeout,
            _lock: None,
        }
    }

    fn wait_for(
        &self,
        take: fn(&Path) -> Result<Option<Lock>, FileError>,
    ) -> Result<Lock, StoreError> {
        let began = Instant::now();
        let mut has_told = false;
        loop {
            if let Some(lock) = take(&self.root.join(MARKER))? {
                return Ok(lock);
            }
            let in_use = StoreError::InUse(self.root.display().to_string());
            if began.elapsed() >= self.timeout {
                return Err(in_use);
            }
            if began.elapsed() >= TELL_AFTER && !std::mem::replace(&mut has_told, true) {
                words::complain(format_args!("{in_use}; waiting for {:?}", self.timeout));
            }
            thread::sleep(POLL_INTERVAL);
        }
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
    fn open(&self, access: Access) -> Result<Arc<dyn Store>, StoreError> {
        let root = &self.root;
        let shown = || root.display().to_string();
        // Before the marker, so that a run that begins now does not make the place look foreign.
        let is_empty = access == Access::Write && files::list(root)?.is_empty();
        let lock = match (access, holds_backup(root)) {
            (Access::List | Access::Read, false) => return Err(StoreError::NoBackup(shown())),
            (Access::List, true) => None,
            (Access::Read, true) => Some(self.wait_for(Lock::shared)?),
            (Access::Write, false) if !is_empty => return Err(StoreError::Foreign(shown())),
            (Access::Write, _) => {
                files::create_dirs(root)?;
                let lock = self.wait_for(Lock::exclusive)?;
                sync_names(root, 2)?;
                Some(lock)
            }
        };
        Ok(Arc::new(Self {
            _lock: lock,
            ..Self::new(root, self.timeout)
        }))
    }

    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(files::read(&self.root.join(name))?)
    }

    fn read_start(&self, name: &str, bytes_max: usize) -> Result<Option<Vec<u8>>, StoreError> {
        let path = self.root.join(name);
        let file = match fs::File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.at(&path)?,
        };
        let expected = file.metadata().at(&path)?.len().min(bytes_max as u64);
        let mut content = Vec::with_capacity(expected as usize);
        let mut start = file.take(bytes_max as u64);
        start.read_to_end(&mut content).at(&path)?;
        Ok(Some(content))
    }

    fn write(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
        let path = self.root.join(name);
        // The user who began the backup: the owner of the folder may have no right to its content.
        let owner = Owner::of(&self.root.join(MARKER)).unwrap_or(Owner::Process);
        owner.create_dirs(files::parent(&path))?;
        Ok(owner.replace(&path, bytes)?)
    }

    /// Needs no comparison, because the lock excludes other writers.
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
