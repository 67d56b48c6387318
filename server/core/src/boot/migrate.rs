//! The steps that concern a whole data folder on which an earlier release has run last. The readers
//! of single files accept the earlier layouts of those files by themselves.
//!
//! A start makes the changes in `run`. `verify` and `restore` must not change their source, so
//! they read it through [`Plan::view`]. Every step is safe to repeat after a power cut.

use biplane_journal::{
    DirEntry, DiskError, DiskErrorKind, DiskOp, DiskPath, DiskVerb, DiskView, WITNESS_SUFFIX,
};
use biplane_partition_plane::REGISTRY_FILE;
use tracing::info;

use super::CLEAN_STOP;
use super::folder::{self, FileError, Folder};
use super::formats::{self, LEVELS_MARKER, RUNTIME, exists, is_directory};
use crate::checked_json;
use crate::level::{self, Level, LevelRecord};
use crate::progress_counters::{self, ProgressCounters};

/// The empty file by which releases up to 0.7.0 record that level 1 is in use. For 0.2.0 it is the
/// only record of that.
const JUMPS_FILE: &str = "roster.jumps";

/// The files that the last release to run has left outdated.
#[derive(Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Plan {
    /// The suffixes of the names of derived files.
    outdated: Vec<&'static str>,
}

impl Plan {
    /// Reads the markers in the runtime folder, which is at `runtime` in `view`.
    pub fn read(view: &dyn DiskView, runtime: &DiskPath) -> Self {
        Self {
            outdated: formats::outdated_files(view, runtime),
        }
    }

    /// Whether a `CLEAN_STOP` marker proves that the last stop wrote and synced everything. A
    /// release before data format 3 leaves an earlier marker in place even if it crashes.
    pub fn trusts_clean_stop(&self) -> bool {
        !self.is_outdated(WITNESS_SUFFIX)
    }

    /// Returns `files` without those that a start would delete.
    pub fn view<'a>(&'a self, files: &'a dyn DiskView) -> impl DiskView {
        WithoutOutdated { files, plan: self }
    }

    fn is_outdated(&self, name: &str) -> bool {
        self.outdated.iter().any(|suffix| name.ends_with(suffix))
    }
}

/// Brings the folder up to date, and records that this build is the last one that has used it.
pub(super) fn run(folder: &mut dyn Folder) -> Result<(), FileError> {
    remove_outdated_files(folder)?;
    drop_stale_records(folder)?;
    // At level 1 the file must stay, because `drop_stale_records` may remove the level record.
    if is_above_first_level(folder.view()) && exists(folder.view(), &DiskPath::root(), JUMPS_FILE) {
        folder::remove(folder, &[JUMPS_FILE])?;
    }
    formats::write_markers(folder)
}

/// Returns the level record of a folder that has no readable one.
pub(crate) fn implied_level_record(view: &dyn DiskView) -> LevelRecord {
    let has_jumps = exists(view, &DiskPath::root(), JUMPS_FILE);
    LevelRecord::of_older_build(if has_jumps { Level::FIRST } else { Level(0) })
}

/// Whether the folder's cluster has left the first level, after which no release without feature
/// levels uses the folder.
pub fn is_above_first_level(view: &dyn DiskView) -> bool {
    LevelRecord::read(view).unwrap_or_default().level > Level::FIRST
}

/// Whether a release without feature levels has run on a restored folder. Such a release leaves the
/// marker that says the folder is unused. `has` says whether a path exists in the folder.
pub fn has_run_without_levels(runtime: &str, has: impl Fn(&str) -> bool) -> bool {
    !has(&format!("{runtime}/{LEVELS_MARKER}")) && (has(runtime) || has(REGISTRY_FILE))
}

/// Deletes the derived files that are outdated. The planes rebuild them.
fn remove_outdated_files(folder: &mut dyn Folder) -> Result<(), FileError> {
    let runtime = folder::path(RUNTIME);
    let plan = Plan::read(folder.view(), &runtime);
    if plan.outdated.is_empty() || !may_be_outdated(folder.view(), &runtime) {
        return Ok(());
    }
    if !plan.trusts_clean_stop() {
        folder::remove(folder, &[CLEAN_STOP])?;
    }
    let mut removed = 0;
    for name in ["metadata", "streams"] {
        removed += remove_derived(folder, folder::path(name), &plan)?;
    }
    if removed > 0 {
        info!(
            removed,
            "an older release has used this data folder; rebuilding outdated file summaries"
        );
    }
    Ok(())
}

/// Whether the folder may have been used by a release that lacks one of the formats.
fn may_be_outdated(view: &dyn DiskView, runtime: &DiskPath) -> bool {
    let names = formats::files_to_keep();
    if names.iter().any(|name| exists(view, runtime, name)) {
        return true;
    }
    // An empty runtime folder leaves the decision to the feature level. Above the first level, such
    // releases are not supported, and the tail log needs the partitions' checkpoint files. Up to
    // that level, the segments and offset files have all data, so rebuilding loses nothing. A new
    // or restored folder has no runtime folder.
    !is_above_first_level(view) && is_directory(view, runtime)
}

/// Removes the derived files below a directory, and returns how many there were.
fn remove_derived(
    folder: &mut dyn Folder,
    directory: DiskPath,
    plan: &Plan,
) -> Result<u64, FileError> {
    let (mut here, mut below) = (0, 0);
    for entry in folder.view().list(&directory)? {
        let Ok(path) = directory.join(&entry.name) else {
            continue;
        };
        if plan.is_outdated(&entry.name) && !entry.is_dir {
            folder::execute(folder, DiskOp::Remove { path })?;
            here += 1;
        } else if is_directory(folder.view(), &path) {
            below += remove_derived(folder, path, plan)?;
        }
    }
    if here > 0 {
        folder::execute(folder, DiskOp::SyncDir { path: directory })?;
    }
    Ok(here + below)
}

/// Drops the level record and the peers' progress counters if release 0.2.0 has run since a later
/// one. That release does not update them, and nodes may have joined, or changed builds or disks.
/// The level is not lost, because [`JUMPS_FILE`] implies it. A record of a higher level is kept, as
/// the level never falls.
fn drop_stale_records(folder: &mut dyn Folder) -> Result<(), FileError> {
    let marker = format!("{RUNTIME}/{LEVELS_MARKER}");
    if folder::read(folder, &marker)?.is_some() {
        return Ok(());
    }
    if LevelRecord::read(folder.view()).is_some_and(|record| record.level <= Level::FIRST) {
        let mut stale = ProgressCounters::read(folder.view());
        stale.record_use_by_older_build();
        folder::write(
            folder,
            progress_counters::FILE,
            &checked_json::encode(&stale),
        )?;
        folder::remove(folder, &[level::FILE])?;
    }
    Ok(())
}

struct WithoutOutdated<'a> {
    files: &'a dyn DiskView,
    plan: &'a Plan,
}

impl DiskView for WithoutOutdated<'_> {
    fn len(&self, path: &DiskPath) -> Result<Option<u64>, DiskError> {
        if self.plan.is_outdated(path.name()) {
            Ok(None)
        } else {
            self.files.len(path)
        }
    }

    fn read(&self, path: &DiskPath, offset: u64, buf: &mut [u8]) -> Result<usize, DiskError> {
        if self.plan.is_outdated(path.name()) {
            Err(DiskError {
                verb: DiskVerb::Read,
                path: path.clone(),
                kind: DiskErrorKind::NotFound,
            })
        } else {
            self.files.read(path, offset, buf)
        }
    }

    fn list(&self, path: &DiskPath) -> Result<Vec<DirEntry>, DiskError> {
        let mut entries = self.files.list(path)?;
        entries.retain(|entry| !self.plan.is_outdated(&entry.name));
        Ok(entries)
    }
}
