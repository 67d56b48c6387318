//! Detects that an older release has used the data folder since this one, and deletes the derived
//! files that are outdated as a result.
//!
//! *Derived* files, such as the segment manifest, describe other files, and older releases do not
//! keep them up to date. Each *data format*, a numbered version of the folder's layout, therefore
//! has a marker in the *runtime folder*, which has the files that describe the running process. A
//! *marker* here is an empty file whose existence records a fact. At its start, a release removes
//! all files there except the markers that it knows, and then writes its configuration. So the
//! newest marker shows which release ran last, and a configuration without any marker means the
//! first release.
//!
//! An empty runtime folder proves nothing, because a tmpfs is empty after each reboot.

use biplane_journal::{DiskErrorKind, DiskOp, DiskPath, DiskView, WITNESS_SUFFIX};
use biplane_partition_plane::CHECKPOINTS_FILE;
use tracing::info;

use super::CLEAN_STOP;
use super::folder::{self, FileError, Folder};
use crate::core::level::{Level, LevelRecord};

/// The core's name for the runtime folder, wherever the configuration puts it.
pub(crate) const RUNTIME: &str = "runtime";
/// The file of the runtime folder in which every release writes the configuration in effect.
pub(crate) const CURRENT_CONFIG: &str = "current_config.toml";

/// A data format, and the files that it has added.
struct Format {
    marker: &'static str,
    /// The suffixes of the names of the derived files.
    derived: &'static [&'static str],
}

/// The data formats, oldest first.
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

/// The marker that is missing if a build without feature levels has run since this one.
pub(crate) const LEVELS_MARKER: &str = "levels";

/// Returns the names of the markers, oldest first.
fn markers() -> impl DoubleEndedIterator<Item = &'static str> {
    let of_formats = FORMATS.iter().map(|format| format.marker);
    of_formats.chain([LEVELS_MARKER])
}

/// Returns the files of the runtime folder that the driver must leave for [`upgrade`] to read.
pub(crate) fn files_to_keep() -> Vec<&'static str> {
    markers().chain([CURRENT_CONFIG]).collect()
}

fn exists(view: &dyn DiskView, runtime: &DiskPath, name: &str) -> bool {
    let path = runtime.join(name);
    path.is_ok_and(|path| matches!(view.len(&path), Ok(Some(_))))
}

/// Returns the suffixes of the derived files that the last release to run did not keep up to date.
/// A missing marker below the newest one is damage, and no sign of an older release.
pub(crate) fn outdated_files(view: &dyn DiskView, runtime: &DiskPath) -> Vec<&'static str> {
    let present = markers().enumerate();
    let newest = present
        .filter(|(_, name)| exists(view, runtime, name))
        .last();
    let unknown = FORMATS
        .iter()
        .skip(newest.map_or(0, |(index, _)| index + 1));
    unknown.flat_map(|it| it.derived).copied().collect()
}

/// Whether the folder may have been used by a release that lacks one of the formats.
fn may_be_outdated(view: &dyn DiskView, runtime: &DiskPath) -> bool {
    if files_to_keep()
        .iter()
        .any(|name| exists(view, runtime, name))
    {
        return true;
    }
    // An empty runtime folder leaves the decision to the feature level. Above the first level, such
    // releases are not supported, and the tail log needs the partitions' checkpoint files. Up to
    // that level, the segments and offset files have all data, so rebuilding loses nothing. A new
    // or restored folder has no runtime folder.
    let level = LevelRecord::read(view).unwrap_or_default().level;
    level <= Level::FIRST && is_directory(view, runtime)
}

/// Whether the last release predates data format 3. Such a release leaves an earlier `CLEAN_STOP`
/// marker in place even if it crashes. That marker says that the last stop wrote and synced
/// everything, and then cannot be trusted.
pub(crate) fn ignored_clean_stop(outdated: &[&str]) -> bool {
    outdated.contains(&WITNESS_SUFFIX)
}

/// Deletes the derived files that are outdated. The planes rebuild them.
pub(super) fn upgrade(folder: &mut dyn Folder) -> Result<(), FileError> {
    let runtime = folder::path(RUNTIME);
    let outdated = outdated_files(folder.view(), &runtime);
    if !outdated.is_empty() && may_be_outdated(folder.view(), &runtime) {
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
    Ok(())
}

/// Records that this build is the last one that has used the folder.
pub(super) fn write_markers(folder: &mut dyn Folder) -> Result<(), FileError> {
    let runtime = folder::path(RUNTIME);
    if !is_directory(folder.view(), &runtime) {
        let path = runtime.clone();
        folder::execute(folder, DiskOp::CreateDirs { path })?;
    }
    // The newest comes first: after a crash, an older marker alone would point to an older release.
    for name in markers().rev() {
        if !exists(folder.view(), &runtime, name) {
            folder::write(folder, &format!("{RUNTIME}/{name}"), "")?;
        }
    }
    if exists(folder.view(), &runtime, CURRENT_CONFIG) {
        let path = folder::path(&format!("{RUNTIME}/{CURRENT_CONFIG}"));
        folder::execute(folder, DiskOp::Remove { path })?;
    }
    Ok(())
}

/// Removes the derived files below a directory, and returns how many there were.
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

/// Whether `path` is a directory. Unlike the entry of a listing, this follows a symbolic link.
fn is_directory(view: &dyn DiskView, path: &DiskPath) -> bool {
    view.len(path)
        .is_err_and(|error| error.kind == DiskErrorKind::WrongKind)
}
