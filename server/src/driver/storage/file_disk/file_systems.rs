//! Syncing a whole file system with one call.
//!
//! That replaces the syncs of single files only where it reports a failed write: on ext4 and XFS
//! from Linux 5.17. It reports one once, and does not name the file. So after a failure each file
//! has its own sync again, for the life of the process.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::warn;

/// The data folder and those of its folders that may be mount points.
const FOLDERS: [&str; 3] = ["", "metadata", "streams"];

/// The file systems of a data folder on which one sync can stand for many.
#[derive(Debug)]
pub(super) struct FileSystems {
    all: Vec<FileSystem>,
    has_failed: AtomicBool,
}

#[derive(Debug)]
struct FileSystem {
    device: u64,
    /// It reports the failures since it was opened, and those that nobody had seen by then.
    folder: File,
    /// XFS flushes the cache of its device only for a file, or when its log has work.
    unnamed: Option<File>,
}

impl FileSystems {
    pub(super) fn of(root: &Path) -> Self {
        let mut all: Vec<FileSystem> = Vec::new();
        for system in FOLDERS.iter().filter_map(|name| open(&root.join(name))) {
            if all.iter().all(|known| known.device != system.device) {
                all.push(system);
            }
        }
        Self {
            all,
            has_failed: AtomicBool::new(false),
        }
    }

    pub(super) fn can_share(&self) -> bool {
        !self.all.is_empty() && !self.has_failed.load(Ordering::Relaxed)
    }

    /// Whether all that was written to this device is durable now.
    pub(super) fn sync(&self, device: u64) -> bool {
        let system = self.all.iter().find(|system| system.device == device);
        let Some(system) = system.filter(|_| self.can_share()) else {
            return false;
        };
        let flush = || system.unnamed.as_ref().map_or(Ok(()), File::sync_data);
        let synced = sync_file_system(&system.folder).and_then(|()| flush());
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
    for folder in FOLDERS
        .iter()
        .filter_map(|name| File::open(root.join(name)).ok())
    {
        let device = folder.metadata().map(|found| found.dev()).ok();
        if !devices.contains(&device) {
            devices.push(device);
            if let Err(error) = sync_file_system(&folder) {
                warn!(%error, "cannot sync what the last process has written");
            }
        }
    }
}

#[cfg(target_os = "linux")]
fn open(path: &Path) -> Option<FileSystem> {
    use rustix::fs::{FsWord, Mode, OFlags, fstatfs};

    const EXT4: FsWord = 0xEF53;
    const XFS: FsWord = 0x5846_5342;

    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").ok()?;
    let folder = File::open(path)
        .ok()
        .filter(|_| reports_failures(&release))?;
    let unnamed = match fstatfs(&folder).ok()?.f_type {
        EXT4 => None,
        XFS => {
            let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
            Some(rustix::fs::open(path, flags, Mode::WUSR).ok()?.into())
        }
        _ => return None,
    };
    Some(FileSystem {
        device: folder.metadata().ok()?.dev(),
        folder,
        unnamed,
    })
}

#[cfg(target_os = "linux")]
fn reports_failures(release: &str) -> bool {
    let numbers = release.split(|letter: char| !letter.is_ascii_digit());
    let version: Vec<u32> = numbers
        .take(2)
        .map_while(|text| text.parse().ok())
        .collect();
    version[..] >= [5, 17][..]
}

#[cfg(target_os = "linux")]
fn sync_file_system(folder: &File) -> io::Result<()> {
    Ok(rustix::fs::syncfs(folder)?)
}

#[cfg(not(target_os = "linux"))]
fn open(_: &Path) -> Option<FileSystem> {
    None
}

#[cfg(not(target_os = "linux"))]
fn sync_file_system(_: &File) -> io::Result<()> {
    rustix::fs::sync();
    Ok(())
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn an_old_or_unknown_kernel_shares_no_sync() {
        let releases = ["5.17.0", "6.1.0-18-amd64\n", "5.15.153.1-wsl", "4.19", ""];
        assert_eq!(
            releases.map(reports_failures),
            [true, true, false, false, false]
        );
    }
}
