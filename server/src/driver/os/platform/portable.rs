//! The fallback for macOS and other Unix systems. It gives up speed, and no promise about data.
//!
//! Durability rests on `File::sync_all` and `File::sync_data`. On macOS the standard library makes
//! both an `F_FULLFSYNC`, which also empties the cache of the drive; a plain `fsync` does not.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::SocketAddr;
use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::event::PollFlags;
use rustix::fs::OFlags;
use socket2::{SockRef, TcpKeepalive};
use sysinfo::{ProcessRefreshKind, ProcessesToUpdate, System};

/// This clock counts suspensions on macOS. Where it does not, messages expire that much later.
pub(crate) const BOOT_CLOCK: rustix::time::ClockId = rustix::time::ClockId::Monotonic;
/// macOS refuses more than its `OPEN_MAX`, although its hard limit reads as unlimited.
pub(crate) const DESCRIPTORS_MAX: u64 = 10_240;
pub(crate) const PIPE_BYTES: usize = 512;
pub(crate) const CPU_TOPOLOGY: Option<&str> = None;
/// A connection that is closed in one direction may go unnoticed until it is read.
pub(crate) const HUNG_UP: PollFlags = PollFlags::HUP;
/// Unanswered probes that end an idle connection.
const PROBES_MAX: u32 = 3;

fn unsupported<T>() -> io::Result<T> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Unknown, so every stop that was not clean counts as a loss of power.
pub(crate) fn cache_id(_lock: &File) -> u64 {
    0
}

/// There is none whose sync reports a failed write, so each file gets its own.
#[derive(Debug)]
pub(crate) enum FileSystem {}

impl FileSystem {
    pub(crate) fn open(_path: &Path) -> Option<Self> {
        None
    }

    pub(crate) fn device(&self) -> u64 {
        match *self {}
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        match *self {}
    }
}

/// `sync` may return before anything is written. So each file goes to the drive by a plain `fsync`,
/// and the cache of the drive is emptied once, at the end.
pub(crate) fn sync_tree(folder: &Path) -> io::Result<()> {
    let written = visit_tree(folder, |path| Ok(rustix::fs::fsync(File::open(path)?)?));
    let flushed = File::open(folder)?.sync_all();
    written.and(flushed)
}

/// Visits each file and folder once, through links too. A failure stops nothing, and the first one
/// is returned.
fn visit_tree(root: &Path, mut visit: impl FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    let mut seen = BTreeSet::new();
    let mut waiting = vec![root.to_owned()];
    let mut outcome = Ok(());
    while let Some(path) = waiting.pop() {
        let visited = fs::metadata(&path).and_then(|found| {
            // Opening a pipe would block.
            let is_stored = found.is_file() || found.is_dir();
            if !is_stored || !seen.insert((found.dev(), found.ino())) {
                return Ok(());
            }
            if found.is_dir() {
                for entry in fs::read_dir(&path)? {
                    waiting.push(entry?.path());
                }
            }
            visit(&path)
        });
        match visited {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => outcome = outcome.and(other),
        }
    }
    outcome
}

/// `posix_fallocate` would change the length, by which a segment's end is found.
pub(crate) fn preallocate(_file: &File, _bytes: u64) -> io::Result<()> {
    unsupported()
}

/// Appends the zeros that are missing.
pub(crate) fn occupy(mut file: &File, bytes: u64) -> io::Result<()> {
    let missing = bytes.saturating_sub(file.metadata()?.len());
    io::copy(&mut io::repeat(0).take(missing), &mut file)?;
    file.sync_all()
}

pub(crate) fn bypass_cache(_file: &File) -> io::Result<OFlags> {
    unsupported()
}

pub(crate) fn forget_pages(_file: &File) {}

pub(crate) fn set_read_ahead(_file: &File, _is_allowed: bool) {}

/// A child process inherits an ignored signal, and then survives sending it to itself. That spares
/// an unsafe call of `sigaction`.
pub(crate) fn ignores_signal(signal: i32) -> bool {
    let mut shell = std::process::Command::new("/bin/sh");
    shell.args(["-c", &format!("kill -{signal} $$")]);
    shell.output().is_ok_and(|output| output.status.success())
}

/// The writing end of a pipe does not tell, so all that is written counts as read.
pub(crate) fn unread_in_pipe(_pipe: &File) -> u64 {
    0
}

/// Unknown, so all that is written counts as read.
pub(crate) fn unread_in_socket(_socket: &File) -> Option<u64> {
    Some(0)
}

pub(crate) fn dirty_bytes() -> Option<u64> {
    None
}

pub(crate) fn write_out(_file: &File, _at: u64, _len: u64) -> io::Result<()> {
    unsupported()
}

/// Unknown, so every read goes to a disk thread.
pub(crate) fn cached_pages(_file: &File, _offset: u64, _len: u64) -> Option<u64> {
    None
}

pub(crate) fn memory_limit() -> Option<super::Memory> {
    None
}

pub(crate) fn resident_memory() -> Option<usize> {
    static SYSTEM: LazyLock<Mutex<System>> = LazyLock::new(|| Mutex::new(super::empty_system()));
    let own = sysinfo::get_current_pid().ok()?;
    let wanted = ProcessRefreshKind::nothing().without_tasks().with_memory();
    let mut system = SYSTEM.lock();
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[own]), false, wanted);
    usize::try_from(system.process(own)?.memory()).ok()
}

pub(crate) fn open_descriptors() -> Option<usize> {
    // The listing takes one itself.
    fs::read_dir("/dev/fd").ok()?.count().checked_sub(1)
}

/// None is named, so no thread is bound.
pub(crate) fn allowed_cpus() -> Vec<usize> {
    Vec::new()
}

pub(crate) fn bind_thread(_cpus: &[usize]) -> io::Result<()> {
    unsupported()
}

/// Not known, so the loop never spins.
pub(crate) fn runnable_threads() -> Option<usize> {
    None
}

/// `nice` would slow down the whole process, for ever.
pub(crate) fn lower_thread_priority(_niceness: i32) -> io::Result<()> {
    unsupported()
}

/// Only probes can be limited, and by their number. Unacknowledged bytes take as long as TCP likes.
pub(crate) fn give_up_after(socket: &impl AsFd, _silence: Duration) -> io::Result<()> {
    SockRef::from(socket).set_tcp_keepalive(&TcpKeepalive::new().with_retries(PROBES_MAX))
}

/// None is named, so unacknowledged bytes take as long as TCP likes.
pub(crate) fn unanswered_sockets() -> Vec<(u64, u32)> {
    Vec::new()
}

/// No file system is known to lose its own compression by the way a file is written.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OwnCompression;

impl OwnCompression {
    pub(crate) fn of(_path: &Path) -> Option<Self> {
        None
    }

    pub(crate) fn covers(self, _file: &File) -> bool {
        false
    }
}

/// Assumed of no file system. Where it holds, the write fails that finds the disk full.
pub(crate) fn hides_unsynced(_path: &Path) -> bool {
    false
}

/// Assumed of every file system, as it holds for APFS. A single node then shares no commits.
pub(crate) fn copies_on_write(_path: &Path) -> bool {
    true
}

/// Assumed of no file system, so a node does not warn of a RAM disk.
pub(crate) fn is_in_memory(_path: &Path) -> bool {
    false
}

/// There is none, so a node takes the files of a moved data folder for lost.
pub(crate) fn descriptor_path(_folder: &File) -> Option<std::path::PathBuf> {
    None
}

/// The size of the socket's buffer stays the only limit.
pub(crate) fn limit_unsent(_socket: &impl AsFd, _bytes: u32) -> io::Result<()> {
    Ok(())
}

pub(crate) fn abstract_address(_name: &[u8]) -> io::Result<SocketAddr> {
    unsupported()
}

/// Other systems have no user namespaces.
pub(crate) fn is_host_root() -> bool {
    rustix::process::geteuid().is_root()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixDatagram;

    use super::*;

    #[test]
    fn every_file_of_a_tree_is_synced_once_whatever_else_is_there() {
        let root = tempfile::tempdir().unwrap();
        let path = |name| root.path().join(name);
        fs::create_dir_all(path("data/metadata")).unwrap();
        fs::create_dir(path("elsewhere")).unwrap();
        fs::write(path("data/metadata/journal"), "a").unwrap();
        fs::write(path("elsewhere/segment"), "b").unwrap();
        symlink(path("elsewhere"), path("data/streams")).unwrap();
        symlink(path("data"), path("data/metadata/circle")).unwrap();
        symlink(path("gone"), path("data/dangling")).unwrap();
        let _socket = UnixDatagram::bind(path("data/socket")).unwrap();
        sync_tree(&path("data")).unwrap();

        let mut visited = Vec::new();
        let outcome = visit_tree(&path("data"), |found| {
            visited.push(found.to_owned());
            Err(io::ErrorKind::StorageFull.into())
        });
        assert_eq!(outcome.unwrap_err().kind(), io::ErrorKind::StorageFull);
        visited.sort();
        let expected = [
            "data",
            "data/metadata",
            "data/metadata/journal",
            "data/streams",
            "data/streams/segment",
        ];
        assert_eq!(visited, expected.map(path));
    }

    #[test]
    fn a_reserve_does_not_grow_with_each_start() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("reserve");
        for bytes in [10_000, 10_000, 30_000] {
            let file = File::options().create(true).append(true).open(&path);
            occupy(&file.unwrap(), bytes).unwrap();
            assert_eq!(fs::metadata(&path).unwrap().len(), bytes);
        }
    }

    #[test]
    fn memory_and_descriptors_in_use_are_counted() {
        let memory = std::hint::black_box(vec![1_u8; 8 << 20]);
        assert!(resident_memory().unwrap() >= memory.len());
        let files: Vec<File> = (0..20).map(|_| tempfile::tempfile().unwrap()).collect();
        assert!(open_descriptors().unwrap() >= files.len());
    }
}
