//! Blocking access to the data folder and its marker files, for startup and for operator commands,
//! which run while the node's own disk I/O does not. A *marker* here is not an op: it is a small
//! file whose presence or text controls the node's next start.
//!
//! Every change is synced before its function returns. If a power cut removed a marker or brought
//! one back, the node could trust data that it must not trust.

use std::io;

use biplane_journal::{
    Chunk, DiskError, DiskErrorKind, DiskOp, DiskPath, DiskView, ReadFileError, read_file,
};

/// The size of the largest marker that is read. An operator command that lists every partition
/// fits.
const MARKER_BYTES_MAX: u64 = 64 << 20;

/// A data folder in which each disk request blocks until it is done.
pub trait Folder {
    /// Returns read-only access to the folder.
    fn view(&self) -> &dyn DiskView;

    /// Executes a request that changes the folder.
    ///
    /// # Errors
    /// The disk fails, or has lost power.
    fn execute(&mut self, op: &DiskOp) -> io::Result<()>;

    /// Syncs every file and directory, which makes the writes of a killed process durable.
    ///
    /// # Errors
    /// The disk has lost power.
    fn sync_all(&mut self) -> io::Result<()> {
        let mut folders = vec![DiskPath::root()];
        while let Some(parent) = folders.pop() {
            for entry in self.view().list(&parent).map_err(io::Error::other)? {
                match parent.join(&entry.name) {
                    Ok(path) if entry.is_dir => folders.push(path),
                    Ok(path) => self.execute(&DiskOp::Sync { path })?,
                    // No plane writes a file with an illegal name, so it needs no sync.
                    Err(_) => {}
                }
            }
            self.execute(&DiskOp::SyncDir { path: parent })?;
        }
        Ok(())
    }
}

/// A file of the data folder cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{path}: {source}")]
pub struct FileError {
    pub path: DiskPath,
    pub source: io::Error,
}

impl From<DiskError> for FileError {
    fn from(DiskError { path, kind, .. }: DiskError) -> Self {
        let source = match kind {
            DiskErrorKind::Io(Some(code)) => io::Error::from_raw_os_error(code),
            DiskErrorKind::Permission => io::ErrorKind::PermissionDenied.into(),
            kind => io::Error::other(kind),
        };
        Self { path, source }
    }
}

pub(super) fn path(name: &str) -> DiskPath {
    DiskPath::new(name).expect("the name of a marker is legal")
}

pub(super) fn execute(folder: &mut dyn Folder, op: DiskOp) -> Result<(), FileError> {
    folder.execute(&op).map_err(|source| FileError {
        path: op.path().clone(),
        source,
    })
}

/// Returns the text of a marker, or `None` if it does not exist.
pub fn read(folder: &dyn Folder, name: &str) -> Result<Option<String>, FileError> {
    match read_file(folder.view(), &path(name), MARKER_BYTES_MAX) {
        Ok(bytes) => Ok(bytes.map(|it| String::from_utf8_lossy(it.as_bytes()).into_owned())),
        Err(ReadFileError::Disk(error)) => Err(error.into()),
        Err(error) => Err(FileError {
            path: path(name),
            source: io::Error::new(io::ErrorKind::InvalidData, error),
        }),
    }
}

/// Creates or replaces a marker atomically.
pub(super) fn write(folder: &mut dyn Folder, name: &str, text: &str) -> Result<(), FileError> {
    let path = path(name);
    let data = vec![Chunk::from(text.as_bytes().to_vec())];
    execute(folder, DiskOp::Replace { path, data })
}

/// Removes markers at the top of the folder. It syncs even if they are absent, because a killed
/// process may have removed them without a sync.
pub(super) fn remove(folder: &mut dyn Folder, names: &[&str]) -> Result<(), FileError> {
    for name in names {
        execute(folder, DiskOp::Remove { path: path(name) })?;
    }
    let path = DiskPath::root();
    execute(folder, DiskOp::SyncDir { path })
}
