//! Files of backups and of restored nodes. They hold password hashes and messages, so only their
//! owner may read them.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, fchown, lchown,
};
use std::path::{Path, PathBuf};
use std::sync::Once;

use biplane_wire::GroupId;

use crate::driver::node::advice;
use crate::driver::os::atomic_file::{self, PRIVATE};

/// A file operation failed.
#[derive(Debug, thiserror::Error)]
#[error("{}: {source}", path.display())]
pub(super) struct FileError {
    pub(super) path: PathBuf,
    pub(super) source: io::Error,
}

/// Adds the path to an error of the operating system.
pub(super) trait At<T> {
    fn at(self, path: &Path) -> Result<T, FileError>;
}

impl<T> At<T> for io::Result<T> {
    fn at(self, path: &Path) -> Result<T, FileError> {
        self.map_err(|source| FileError {
            path: path.to_owned(),
            source,
        })
    }
}

/// The user who gets new files. An operator may run a command as root on those of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    Process,
    Other { user: u32, group: u32 },
}

impl Owner {
    pub(super) fn of(path: &Path) -> Result<Self, FileError> {
        let found = fs::metadata(path).at(path)?;
        Ok(if found.uid() == rustix::process::geteuid().as_raw() {
            Self::Process
        } else {
            Self::Other {
                user: found.uid(),
                group: found.gid(),
            }
        })
    }

    pub(super) fn take(self, path: &Path) {
        if let Self::Other { user, group } = self {
            // Only root can change the owner.
            let _ = lchown(path, Some(user), Some(group));
        }
    }

    /// Creates a directory and its missing parents, durably.
    pub(super) fn create_dirs(self, path: &Path) -> Result<(), FileError> {
        if path.is_dir() {
            return Ok(());
        }
        self.create_dirs(parent(path))?;
        match DirBuilder::new().mode(0o700).create(path) {
            Err(_) if path.is_dir() => {}
            created => created.at(path)?,
        }
        self.take(path);
        sync_dir(parent(path))
    }

    /// Creates or replaces a file atomically and durably.
    pub(super) fn replace(self, path: &Path, bytes: &[u8]) -> Result<(), FileError> {
        let finish = |file: &File| {
            if let Self::Other { user, group } = self {
                // Only root can change the owner.
                let _ = fchown(file, Some(user), Some(group));
            }
            file.sync_all()
        };
        atomic_file::replace(path, bytes, PRIVATE, finish).at(path)?;
        sync_dir(parent(path))
    }
}

/// Creates a directory and its missing parents, durably.
pub(super) fn create_dirs(path: &Path) -> Result<(), FileError> {
    Owner::Process.create_dirs(path)
}

/// Creates or empties a file.
pub(super) fn create(path: &Path) -> Result<File, FileError> {
    let mut options = File::options();
    let options = options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(PRIVATE);
    options.open(path).at(path)
}

/// The content of a file; `None` when it does not exist.
pub(super) fn read(path: &Path) -> Result<Option<Vec<u8>>, FileError> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).at(path),
    }
}

/// Writes and syncs a file, but not its directory.
pub(super) fn write(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    let mut file = create(path)?;
    file.write_all(bytes)
        .and_then(|()| file.sync_all())
        .at(path)
}

/// Creates or replaces a file atomically and durably.
pub(super) fn replace(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    Owner::Process.replace(path, bytes)
}

pub(super) fn sync_dir(path: &Path) -> Result<(), FileError> {
    let explain = |error: io::Error| {
        if !advice::is_unsupported(error.raw_os_error()) {
            return error;
        }
        let text = format!(
            "its file system cannot sync a folder ({error}), so a crash could lose files that are \
             reported as written. Use a local file system or NFS, or an S3 bucket for a backup"
        );
        io::Error::new(io::ErrorKind::Unsupported, text)
    };
    File::open(path)
        .at(path)?
        .sync_all()
        .map_err(explain)
        .at(path)
}

/// Syncs standard output if it is a regular file, on a file system that can sync.
pub(super) fn sync_output() -> io::Result<()> {
    static FOLDER: Once = Once::new();
    let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    if !file.metadata()?.is_file() {
        return Ok(());
    }
    // The shell may have just created the file. Its folder may be unknown or unreadable, and the
    // common file systems then still sync a new name with its file.
    FOLDER.call_once(|| drop(fs::canonicalize("/dev/stdout").map(|it| sync_dir(parent(&it)))));
    match file.sync_data() {
        Err(error) if advice::is_unsupported(error.raw_os_error()) => Ok(()),
        synced => synced,
    }
}

/// The names in a directory, sorted; none when it does not exist.
pub(super) fn list(path: &Path) -> Result<Vec<String>, FileError> {
    let entries = match fs::read_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.at(path)?,
    };
    let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    let names: io::Result<Vec<String>> = entries.map(|entry| entry.map(name)).collect();
    let mut names = names.at(path)?;
    // A mount point is empty for all purposes.
    names.retain(|name| name != "lost+found");
    names.sort();
    Ok(names)
}

/// A lock that is held until the value is dropped.
#[derive(Debug)]
pub(super) struct Lock {
    _file: Option<File>,
}

impl Lock {
    /// Keeps writers out and changes nothing. `None` while a writer has the lock.
    pub(super) fn shared(path: &Path) -> Result<Option<Self>, FileError> {
        match File::open(path) {
            // A writer would have created the file.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Some(Self { _file: None })),
            file => Self::take(file.at(path)?, File::try_lock_shared).at(path),
        }
    }

    /// Keeps all others out. `None` while another process has the lock.
    pub(super) fn exclusive(path: &Path) -> Result<Option<Self>, FileError> {
        // A user's file of that name keeps its content.
        let mut options = File::options();
        let options = options.write(true).create(true).truncate(false).mode(0o600);
        Self::take(options.open(path).at(path)?, File::try_lock).at(path)
    }

    fn take(file: File, lock: fn(&File) -> Result<(), TryLockError>) -> io::Result<Option<Self>> {
        match lock(&file) {
            Ok(()) => Ok(Some(Self { _file: Some(file) })),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

pub(super) fn parent(path: &Path) -> &Path {
    let parent = path.parent().filter(|it| !it.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// The directory of a partition below a data folder.
pub(super) fn partition_folder(group: GroupId) -> String {
    let key = group.unpack().map(|it| (it.stream, it.topic, it.partition));
    let (stream, topic, partition) = key.unwrap_or_default();
    format!("streams/{stream}/topics/{topic}/partitions/{partition}")
}
