//! Small files in the data folder by which one process tells the next start something.
//!
//! Every change is synced before its function returns: a marker that a power cut takes back, or
//! brings back, would make the node trust data that it must not trust.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::file_disk::{DataFolder, FolderError};

/// Exists from a stop that wrote and synced everything until the next start.
pub(crate) const CLEAN_STOP: &str = "stopped.cleanly";

/// Exists while `biplane restore` fills the folder.
pub(crate) const RESTORING: &str = "restore.unfinished";

/// Refuses a folder in which a restore was interrupted.
pub(crate) fn check_whole(folder: &DataFolder) -> Result<(), FolderError> {
    read(folder, RESTORING)?.map_or(Ok(()), |_| {
        Err(FolderError::Unusable {
            path: folder.path().join(RESTORING),
            source: io::Error::new(io::ErrorKind::InvalidData, "a restore was interrupted"),
        })
    })
}

/// The text of a marker; `None` when it does not exist.
pub(crate) fn read(folder: &DataFolder, name: &str) -> Result<Option<String>, FolderError> {
    let path = folder.path().join(name);
    match fs::read(&path) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(FolderError::Unusable { path, source }),
    }
}

/// Creates or replaces a marker atomically.
pub(crate) fn write(folder: &DataFolder, name: &str, text: &str) -> Result<(), FolderError> {
    let path = folder.path().join(name);
    let temporary = folder.path().join(format!("{name}.tmp"));
    let store = || -> io::Result<()> {
        let mut file = File::create(&temporary)?;
        // `recover` may run as root, and the node must be able to read the file. Other users
        // cannot change the owner and need not.
        let owner = fs::metadata(folder.path())?;
        let _ = std::os::unix::fs::fchown(&file, Some(owner.uid()), Some(owner.gid()));
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, &path)?;
        sync_parent(&path)
    };
    store().map_err(|source| FolderError::Unusable { path, source })
}

/// Removes a marker if it exists.
pub(crate) fn remove(folder: &DataFolder, name: &str) -> Result<(), FolderError> {
    let path = folder.path().join(name);
    let removed = match fs::remove_file(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_parent(&path)),
    };
    removed.map_err(|source| FolderError::Unusable { path, source })
}

fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(path))?.sync_all()
}
