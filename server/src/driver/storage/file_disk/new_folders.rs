//! Creates folders, and makes their names durable.
//!
//! Two partitions of a new topic need the same parent folders at the same time. The one that finds
//! them must not rely on the other's sync, which may still be waiting when the power is cut. So the
//! process lists the folders whose creation is under way.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::execute::parent_of;

/// The folders of all [`NewFolders`] values, once for each value that has them.
static UNSYNCED: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// The folders on one path whose names may not be durable yet.
#[derive(Default)]
pub(super) struct NewFolders {
    /// The deepest comes first.
    unsynced: Vec<PathBuf>,
    /// How many of the first of them were missing.
    made: usize,
}

impl NewFolders {
    /// Creates a folder and its ancestors without a sync. Call it once for each value.
    pub(super) fn make(&mut self, path: &Path, mode: u32) -> io::Result<()> {
        let missing = path.ancestors().take_while(|ancestor| !ancestor.is_dir());
        self.unsynced.extend(missing.map(Path::to_owned));
        self.made = self.unsynced.len();
        {
            // A folder is listed before it is made, so none that was found above is missed here.
            let mut listed = UNSYNCED.lock();
            let found = path.ancestors().skip(self.made);
            let of_others = found.filter(|ancestor| listed.iter().any(|it| it == ancestor));
            self.unsynced.extend(of_others.map(Path::to_owned));
            listed.extend(self.unsynced.iter().cloned());
        }
        for folder in self.unsynced[..self.made].iter().rev() {
            match fs::DirBuilder::new().mode(mode).create(folder) {
                Err(error) if !folder.is_dir() => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }

    /// Makes each name durable by a `sync` of its parent. On file systems with a journal the first
    /// sync covers all names, and the others find their work done.
    pub(super) fn sync(&self, sync: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
        let mut folders = self.unsynced.iter();
        folders.try_for_each(|folder| sync(parent_of(folder)?))
    }

    /// Removes the folders that were missing, after a failure. Otherwise a retry would find them,
    /// and report as durable what was never synced. A folder that is in use by now stays.
    pub(super) fn undo(&self) {
        for folder in &self.unsynced[..self.made] {
            let _ = fs::remove_dir(folder);
        }
    }
}

impl Drop for NewFolders {
    fn drop(&mut self) {
        for folder in &self.unsynced {
            let mut listed = UNSYNCED.lock();
            if let Some(at) = listed.iter().position(|it| it == folder) {
                listed.swap_remove(at);
            }
        }
    }
}

/// Creates a folder and its ancestors, durably.
pub(super) fn create_dirs(
    path: &Path,
    mode: u32,
    sync: impl Fn(&Path) -> io::Result<()>,
) -> io::Result<()> {
    let mut folders = NewFolders::default();
    let result = folders.make(path, mode).and_then(|()| folders.sync(sync));
    result.inspect_err(|_| folders.undo())
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    #[test]
    fn a_folder_that_another_request_has_made_and_not_synced_is_synced_too() {
        let root = tempfile::tempdir().expect("a folder");
        let root = root.path();
        let synced_by = |path: &str| {
            let synced = RefCell::new(Vec::new());
            let sync = |parent: &Path| {
                synced.borrow_mut().push(parent.to_owned());
                Ok(())
            };
            create_dirs(&root.join(path), 0o700, sync).expect("all is well");
            synced.into_inner()
        };
        let mut other = NewFolders::default();
        other.make(&root.join("a/b"), 0o700).expect("all is well");
        assert_eq!(synced_by("a/c"), [root.join("a"), root.to_owned()]);
        drop(other);
        assert_eq!(synced_by("a/d"), [root.join("a")]);
    }

    #[test]
    fn folders_whose_names_could_not_be_synced_are_made_and_synced_again() {
        let root = tempfile::tempdir().expect("a folder");
        let path = root.path().join("a/b/c");
        for failing in 1..=3 {
            let calls = Cell::new(0);
            let sync = |_: &Path| {
                calls.set(calls.get() + 1);
                match calls.get() {
                    call if call == failing => Err(io::ErrorKind::StorageFull.into()),
                    _ => Ok(()),
                }
            };
            create_dirs(&path, 0o700, sync).expect_err("a sync fails");
            assert!(!root.path().join("a").exists(), "call {failing}");
        }
        let synced = Cell::new(0);
        let sync = |_: &Path| {
            synced.set(synced.get() + 1);
            Ok(())
        };
        create_dirs(&path, 0o700, sync).expect("all is well");
        create_dirs(&path, 0o700, sync).expect("nothing to do");
        assert!(root.path().join("a/b/c").is_dir());
        assert_eq!(synced.get(), 3);
    }
}
