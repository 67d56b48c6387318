//! A data folder that an older release has used since this one.
//!
//! Some files describe others, and older releases do not keep them up to date. Each data format
//! therefore leaves a marker in the runtime folder, which older releases empty at their start.

use biplane_journal::{DiskErrorKind, DiskOp, DiskPath, DiskView, WITNESS_SUFFIX};
use biplane_partition_plane::CHECKPOINTS_FILE;
use tracing::info;

use super::CLEAN_STOP;
use super::folder::{self, FileError, Folder};

/// The core's name for the runtime folder, wherever the configuration puts it.
pub(crate) const RUNTIME: &str = "runtime";

/// A data format, and the files that it has added.
struct Format {
    marker: &'static str,
    /// Ends of file names.
    derived: &'static [&'static str],
}

/// Ascending.
const FORMATS: [Format; 2] = [
    Format {
        marker: "format.3",
        derived: &[WITNESS_SUFFIX, "segments.end", "segments.table"],
    },
    Format {
        marker: "format.4",
        derived: &[CHECKPOINTS_FILE],
    },
];

/// Missing when a build without feature levels has run since this one.
pub(crate) const LEVELS_MARKER: &str = "levels";

/// The files of the runtime folder that a start keeps.
pub(crate) fn markers() -> Vec<&'static str> {
    let of_formats = FORMATS.iter().map(|format| format.marker);
    of_formats.chain([LEVELS_MARKER]).collect()
}

/// The derived files that the release that last used this runtime folder did not keep up to date.
pub(crate) fn outdated_files(view: &dyn DiskView, runtime: &DiskPath) -> Vec<&'static str> {
    let exists = |name| {
        let path = runtime.join(name);
        path.is_ok_and(|path| matches!(view.len(&path), Ok(Some(_))))
    };
    let unknown = FORMATS.iter().skip_while(|it| exists(it.marker));
    unknown.flat_map(|it| it.derived).copied().collect()
}

/// Whether that release was one before data format 3, which leaves the marker of the clean stop
/// before it, however it ends itself.
pub(crate) fn ignored_clean_stop(outdated: &[&str]) -> bool {
    outdated.contains(&WITNESS_SUFFIX)
}

/// Deletes the derived files that are outdated, which the planes make anew, and marks the formats.
pub(super) fn upgrade(folder: &mut dyn Folder) -> Result<(), FileError> {
    let runtime = folder::path(RUNTIME);
    let outdated = outdated_files(folder.view(), &runtime);
    if outdated.is_empty() {
        return Ok(());
    }
    // Without a runtime folder no node has run here: the folder is new, or restored.
    if is_directory(folder.view(), &runtime) {
        if ignored_clean_stop(&outdated) {
            folder::remove(folder, &[CLEAN_STOP])?;
        }
        let mut removed = 0;
        for name in ["metadata", "streams"] {
            removed += remove_derived(folder, folder::path(name), &outdated)?;
        }
        if removed > 0 {
            info!(
                removed,
                "an older release has used this data folder; rebuilding outdated file summaries"
            );
        }
    }
    folder::execute(folder, DiskOp::CreateDirs { path: runtime })?;
    let mut markers = FORMATS.iter().map(|it| format!("{RUNTIME}/{}", it.marker));
    markers.try_for_each(|name| folder::write(folder, &name, ""))
}

/// Removes the derived files below a directory; how many there were.
fn remove_derived(
    folder: &mut dyn Folder,
    directory: DiskPath,
    endings: &[&str],
) -> Result<u64, FileError> {
    let (mut here, mut below) = (0, 0);
    for entry in folder.view().list(&directory)? {
        let Ok(path) = directory.join(&entry.name) else {
            continue;
        };
        if endings.iter().any(|ending| entry.name.ends_with(ending)) && !entry.is_dir {
            folder::execute(folder, DiskOp::Remove { path })?;
            here += 1;
        } else if is_directory(folder.view(), &path) {
            below += remove_derived(folder, path, endings)?;
        }
    }
    if here > 0 {
        folder::execute(folder, DiskOp::SyncDir { path: directory })?;
    }
    Ok(here + below)
}

/// Unlike an entry of a listing, this follows a link.
fn is_directory(view: &dyn DiskView, path: &DiskPath) -> bool {
    view.len(path)
        .is_err_and(|error| error.kind == DiskErrorKind::WrongKind)
}
