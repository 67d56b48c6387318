//! Preserves the data that crash recovery takes out of a partition, so that an operator can still
//! inspect it. The data is moved or copied into a quarantine folder beside the partition's own,
//! `{partition}.fenced.{n}`. Recovery writes nothing itself, so each step is added to the planned
//! disk ops in `found.fixups`.

use std::ops::Range;

use biplane_journal::{DiskError, DiskOp, DiskPath, DiskView};

use super::{Folder, Recovered, scan};
use crate::format::paths::{self, Paths};
use crate::format::removal::RemovalReason;

impl Folder<'_> {
    /// Returns the quarantine folder of this recovery. The first call plans its creation.
    fn ensure_quarantine_folder(&self, found: &mut Recovered) -> DiskPath {
        let path = self.quarantine_folder.get_or_init(|| {
            let path = self.paths.quarantine_dir(self.quarantine_number());
            let create = DiskOp::CreateDirs { path: path.clone() };
            found.fixups.push(create);
            path
        });
        path.clone()
    }

    /// Plans to quarantine those of the named files or directories that exist.
    pub(super) fn quarantine(
        &self,
        reason: RemovalReason,
        names: impl IntoIterator<Item = String>,
        found: &mut Recovered,
    ) -> Result<(), DiskError> {
        let entries = self.disk.list(self.paths.dir())?;
        let mut target = None;
        for name in names {
            if entries.binary_search_by(|it| it.name.cmp(&name)).is_ok()
                && let Ok(to) = target
                    .insert(self.ensure_quarantine_folder(found))
                    .join(&name)
            {
                let from = self.paths.file(&name);
                found.fixups.push(reason.move_away(from, to));
            }
        }
        if let Some(target) = target {
            // A rename is durable only once both directories are synced.
            let syncs = [paths::sync_dir(target), self.paths.sync_dir()];
            found.fixups.extend(syncs);
        }
        Ok(())
    }

    /// Plans a quarantined copy of bytes that are about to be truncated or overwritten, unless they
    /// are all zero.
    pub(super) fn quarantine_copy(
        &self,
        file: &str,
        bytes: Range<u64>,
        found: &mut Recovered,
    ) -> Result<(), DiskError> {
        let len = bytes.end.saturating_sub(bytes.start);
        // `scan::read` returns zeros for unreadable disk blocks.
        let copy = scan::read(self.disk, &self.paths.file(file), bytes.start, len)?;
        if copy.iter().any(|byte| *byte != 0) {
            let path = paths::quarantined_bytes_file(
                &self.ensure_quarantine_folder(found),
                file,
                bytes.start,
            );
            found.fixups.push(paths::replace(path, copy));
        }
        Ok(())
    }

    pub(super) fn quarantine_number(&self) -> u64 {
        quarantine_number(&self.paths, self.disk)
    }
}

/// Returns the number for the partition's next quarantine folder.
pub(super) fn quarantine_number(paths: &Paths, disk: &dyn DiskView) -> u64 {
    let prefix = format!("{}.fenced.", paths.dir().name());
    let used = disk.list(&paths.parent()).unwrap_or_default();
    let numbers = used.iter().filter_map(|entry| {
        entry
            .name
            .strip_prefix(&prefix)
            .and_then(|number| number.parse::<u64>().ok())
    });
    numbers.max().map_or(1, |number| number.saturating_add(1))
}
