//! The clock and the disk of one real node in a test's hand, by way of `shim.c`.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use tempfile::TempDir;

use super::files::compile_library;

pub(crate) struct Shim {
    folder: TempDir,
    state: File,
}

impl Shim {
    pub(crate) fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        compile_library("support/shim.c", &folder.path().join("shim.so"));
        let state = File::create(folder.path().join("state")).unwrap();
        state.set_len(32).unwrap();
        Self { folder, state }
    }

    /// The variables with which a process loads it.
    pub(crate) fn variables(&self) -> [(&'static str, String); 2] {
        let path = |name| self.folder.path().join(name).display().to_string();
        [
            ("LD_PRELOAD", path("shim.so")),
            ("SHIM_STATE", path("state")),
        ]
    }

    pub(crate) fn set_clock_ahead(&self, seconds: i64) {
        self.state.write_all_at(&seconds.to_ne_bytes(), 0).unwrap();
        // HTTP tokens follow the clock with the next tick.
        std::thread::sleep(std::time::Duration::from_millis(200));
    }

    /// That of a whole file system only in a process with the variable `SHIM_SYNCFS`.
    pub(crate) fn delay_syncs(&self, by: std::time::Duration) {
        let micros = i64::try_from(by.as_micros()).unwrap();
        self.state.write_all_at(&micros.to_ne_bytes(), 16).unwrap();
    }

    /// Each process then gets so many syncs a second, one at a time. 0 lifts the cap.
    pub(crate) fn cap_syncs(&self, per_second: u64) {
        self.state
            .write_all_at(&per_second.to_ne_bytes(), 24)
            .unwrap();
    }

    pub(crate) fn hang_syncs(&self, hang: bool) {
        self.state
            .write_all_at(&i64::from(hang).to_ne_bytes(), 8)
            .unwrap();
    }
}
