//! Power cuts for real processes without root, by way of `power.c`. A cut takes every byte that was
//! not synced, and leaves the names of files as they are.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::site::files;
use crate::support::TestFolder;
use crate::support::files::compile_library;

pub(crate) struct Power {
    state: TestFolder,
}

impl Power {
    pub(crate) fn new() -> Self {
        let state = TestFolder::new();
        for name in ["power", "kill"] {
            let library = state.path().join(format!("{name}.so"));
            compile_library(&format!("backup/{name}.c"), &library);
        }
        Self { state }
    }

    /// Every process that writes to `folder` before a cut needs these.
    pub(crate) fn variables(&self, folder: &Path) -> [(&'static str, String); 3] {
        let text = |path: &Path| path.display().to_string();
        [
            ("LD_PRELOAD", text(&self.state.path().join("power.so"))),
            ("POWER_STATE", text(self.state.path())),
            ("POWER_DATA", text(folder)),
        ]
    }

    /// After [`Self::variables`], these kill a process before its change of the disk with this
    /// number.
    pub(super) fn kill_at(&self, change: usize) -> [(&'static str, String); 2] {
        let state = self.state.path().display();
        [
            ("LD_PRELOAD", format!("{state}/kill.so {state}/power.so")),
            ("KILL_AT", change.to_string()),
        ]
    }

    /// The process that writes to `folder` must have been killed.
    pub(crate) fn cut(&self, folder: &Path) {
        for (path, content) in files(folder) {
            let inode = fs::metadata(&path).expect("a file").ino();
            let synced = fs::read(self.state.path().join(inode.to_string())).unwrap_or_default();
            if synced != content {
                fs::write(path, synced).expect("a file");
            }
        }
        // Without its lock file a node takes the next start for one after a power cut.
        let lock = folder.join("biplane.lock");
        if let Ok(found) = fs::metadata(&lock) {
            let moved = self.state.path().join(format!("{}.lock", found.ino()));
            fs::rename(lock, moved).expect("a file");
        }
    }
}
