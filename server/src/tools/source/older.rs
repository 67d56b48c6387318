//! Finds out which release has run last on a data folder, without that node's configuration.

use std::fs;
use std::path::Path;

use biplane_journal::DiskPath;

use crate::core::boot::formats::CURRENT_CONFIG;
use crate::core::boot::migrate::Plan;
use crate::driver::storage::file_disk::FileView;

/// Levels below the data folder in which the runtime folder is looked for.
const DEPTH_MAX: usize = 3;

/// Returns the migration that the next start would make. The configuration names the runtime
/// folder, but is not available here, so the most recently written runtime folder is used.
pub(super) fn migration(root: &Path) -> Plan {
    let mut level = vec![root.to_owned()];
    let mut newest = None;
    for _ in 0..DEPTH_MAX {
        let entries = level.iter().flat_map(fs::read_dir).flatten().flatten();
        let folders = entries.map(|entry| entry.path());
        let folders = folders.filter(|path| path.is_dir() && *path != root.join("streams"));
        level = folders.collect();
        for folder in &level {
            let written = fs::metadata(folder.join(CURRENT_CONFIG)).and_then(|it| it.modified());
            let plan = || Plan::read(&FileView::of(folder), &DiskPath::root());
            newest = newest.max(written.ok().map(|time| (time, plan())));
        }
    }
    newest.map(|(_, plan)| plan).unwrap_or_default()
}
