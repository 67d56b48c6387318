//! The markers that show which release has used the data folder last, and so which derived files
//! are outdated. [`migrate`](super::migrate) deletes those.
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

use super::folder::{self, FileError, Folder};

/// The core's name for the runtime folder, wherever the configuration puts it.
pub const RUNTIME: &str = "runtime";
/// The file of the runtime folder in which every release writes the configuration in effect.
pub const CURRENT_CONFIG: &str = "current_config.toml";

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
pub(super) const LEVELS_MARKER: &str = "levels";

/// Returns the names of the markers, oldest first.
fn markers() -> impl DoubleEndedIterator<Item = &'static str> {
    let of_formats = FORMATS.iter().map(|format| format.marker);
    of_formats.chain([LEVELS_MARKER])
}

/// Returns the files of the runtime folder that the driver must leave for the start to read.
pub fn files_to_keep() -> Vec<&'static str> {
    markers().chain([CURRENT_CONFIG]).collect()
}

pub(super) fn exists(view: &dyn DiskView, directory: &DiskPath, name: &str) -> bool {
    let path = directory.join(name);
    path.is_ok_and(|path| matches!(view.len(&path), Ok(Some(_))))
}

/// Returns the suffixes of the derived files that the last release to run did not keep up to date.
/// A missing marker below the newest one is damage, and no sign of an older release.
pub(super) fn outdated_files(view: &dyn DiskView, runtime: &DiskPath) -> Vec<&'static str> {
    let present = markers().enumerate();
    let newest = present
        .filter(|(_, name)| exists(view, runtime, name))
        .last();
    let unknown = FORMATS
        .iter()
        .skip(newest.map_or(0, |(index, _)| index + 1));
    unknown.flat_map(|it| it.derived).copied().collect()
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

/// Whether `path` is a directory. Unlike the entry of a listing, this follows a symbolic link.
pub(super) fn is_directory(view: &dyn DiskView, path: &DiskPath) -> bool {
    view.len(path)
        .is_err_and(|error| error.kind == DiskErrorKind::WrongKind)
}
