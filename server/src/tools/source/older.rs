//! A data folder on which an older build has run last, as the next start will see it.

use std::fs;
use std::path::Path;

use biplane_journal::{DirEntry, DiskError, DiskErrorKind, DiskPath, DiskVerb, DiskView};

use crate::core::boot::formats::{self, CURRENT_CONFIG};
use crate::driver::storage::file_disk::FileView;

/// Levels below the data folder in which the runtime folder is looked for.
const DEPTH_MAX: usize = 3;

/// The derived files that the build of the last start did not keep up to date. The configuration
/// names the runtime folder, but is not available here, so the most recently written runtime folder
/// is used.
pub(super) fn outdated_files(root: &Path) -> Vec<&'static str> {
    let mut level = vec![root.to_owned()];
    let mut newest = None;
    for _ in 0..DEPTH_MAX {
        let entries = level.iter().flat_map(fs::read_dir).flatten().flatten();
        let folders = entries.map(|entry| entry.path());
        let folders = folders.filter(|path| path.is_dir() && *path != root.join("streams"));
        level = folders.collect();
        for folder in &level {
            let written = fs::metadata(folder.join(CURRENT_CONFIG)).and_then(|it| it.modified());
            let outdated = || formats::outdated_files(&FileView::of(folder), &DiskPath::root());
            newest = newest.max(written.ok().map(|time| (time, outdated())));
        }
    }
    newest.map(|(_, outdated)| outdated).unwrap_or_default()
}

/// A view of a folder that hides the derived files which an older build has not kept up to date.
pub(super) struct WithoutDerived<'a>(pub(super) &'a dyn DiskView, pub(super) &'a [&'a str]);

impl WithoutDerived<'_> {
    fn is_derived(&self, name: &str) -> bool {
        self.1.iter().any(|ending| name.ends_with(ending))
    }
}

impl DiskView for WithoutDerived<'_> {
    fn len(&self, path: &DiskPath) -> Result<Option<u64>, DiskError> {
        if self.is_derived(path.name()) {
            Ok(None)
        } else {
            self.0.len(path)
        }
    }

    fn read(&self, path: &DiskPath, offset: u64, buf: &mut [u8]) -> Result<usize, DiskError> {
        if self.is_derived(path.name()) {
            Err(DiskError {
                verb: DiskVerb::Read,
                path: path.clone(),
                kind: DiskErrorKind::NotFound,
            })
        } else {
            self.0.read(path, offset, buf)
        }
    }

    fn list(&self, path: &DiskPath) -> Result<Vec<DirEntry>, DiskError> {
        let mut entries = self.0.list(path)?;
        entries.retain(|entry| !self.is_derived(&entry.name));
        Ok(entries)
    }
}
