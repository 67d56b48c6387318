//! Small files in the data folder by which one process tells the next start something.
//!
//! Every change is synced before its function returns: a marker that a power cut takes back, or
//! brings back, would make the node trust data that it must not trust.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use biplane_journal::WITNESS_SUFFIX;
use biplane_partition_plane::CHECKPOINTS_FILE;
use tracing::info;

use crate::driver::storage::file_disk::{DataFolder, FolderError};

/// Exists from a stop that wrote and synced everything until the next start.
pub(crate) const CLEAN_STOP: &str = "stopped.cleanly";

/// Exists while `biplane restore` fills the folder.
pub(crate) const RESTORING: &str = "restore.unfinished";

/// Exists in a folder whose messages are encrypted, and tells their key from others.
pub(crate) const FINGERPRINT: &str = "encryption.fingerprint";

/// Refuses a folder in which a restore was interrupted.
pub(crate) fn check_whole(folder: &DataFolder) -> Result<(), FolderError> {
    read(folder, RESTORING)?.map_or(Ok(()), |_| {
        Err(FolderError::Unusable {
            path: folder.path().join(RESTORING),
            source: io::Error::new(io::ErrorKind::InvalidData, "a restore was interrupted"),
        })
    })
}

/// A data format, and the files that describe others and that earlier builds do not keep up to
/// date.
pub(crate) struct Format {
    /// In the runtime folder. Earlier builds delete it at their start, with all else there.
    pub(crate) marker: &'static str,
    /// Ends of file names.
    pub(crate) derived: &'static [&'static str],
}

/// Ascending.
pub(crate) const FORMATS: [Format; 2] = [
    Format {
        marker: "format.3",
        derived: &[WITNESS_SUFFIX, "segments.end", "segments.table"],
    },
    Format {
        marker: "format.4",
        derived: &[CHECKPOINTS_FILE],
    },
];

/// The derived files that the build that last used this runtime folder did not keep up to date.
pub(crate) fn outdated_files(runtime: &Path) -> Vec<&'static str> {
    let unknown = FORMATS
        .iter()
        .skip_while(|it| runtime.join(it.marker).is_file());
    unknown.flat_map(|it| it.derived).copied().collect()
}

/// Whether that build was one before data format 3, which leaves the mark of the clean stop before
/// it, however it ends itself.
pub(crate) fn ignored_clean_stop(outdated: &[&str]) -> bool {
    outdated.contains(&WITNESS_SUFFIX)
}

/// Empties the runtime folder `name` for this start, and returns its path.
///
/// If an older build has run since this one, the derived files are deleted first. The planes make
/// them anew, as after an upgrade.
pub(crate) fn begin_run(folder: &DataFolder, name: &str) -> Result<PathBuf, FolderError> {
    let runtime = folder.path().join(name);
    let outdated = outdated_files(&runtime);
    if runtime.is_dir() && !outdated.is_empty() {
        if ignored_clean_stop(&outdated) {
            remove(folder, CLEAN_STOP)?;
        }
        let mut removed = 0;
        for path in ["metadata", "streams"].map(|name| folder.path().join(name)) {
            removed += remove_derived(&path, &outdated)
                .map_err(|source| FolderError::Unusable { path, source })?;
        }
        if removed > 0 {
            info!(
                removed,
                "an older release has used this data folder; rebuilding outdated file summaries"
            );
        }
    }
    let markers = FORMATS.map(|it| it.marker);
    let runtime = folder.renew(name, &markers)?;
    for marker in markers.iter().filter(|_| !outdated.is_empty()) {
        write(folder, &format!("{name}/{marker}"), "")?;
    }
    Ok(runtime)
}

/// Removes the derived files below a directory; how many there were.
fn remove_derived(directory: &Path, endings: &[&str]) -> io::Result<u64> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        entries => entries?,
    };
    let mut removed = 0;
    for entry in entries {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() {
            removed += remove_derived(&path, endings)?;
        } else if endings.iter().any(|ending| name.ends_with(ending)) {
            fs::remove_file(&path)?;
            sync_parent(&path)?;
            removed += 1;
        }
    }
    Ok(removed)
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
    write_in(folder.path(), name, text)
}

/// The same for a thread of the process that holds the folder.
pub(crate) fn write_in(folder: &Path, name: &str, text: &str) -> Result<(), FolderError> {
    let path = folder.join(name);
    let temporary = folder.join(format!("{name}.tmp"));
    let store = || -> io::Result<()> {
        let mut file = File::create(&temporary)?;
        // `recover` may run as root, and the node must be able to read the file. Other users
        // cannot change the owner and need not.
        let owner = fs::metadata(folder)?;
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

pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(path))?.sync_all()
}
