//! Plans to move or copy the data that recovery takes out of a partition into a quarantine folder
//! beside it, `{partition}.fenced.{n}`. An operator can then still inspect that data. Recovery
//! writes nothing itself, so each step is added to the planned disk ops in `found.fixups`.

use std::ops::Range;

use biplane_journal::{DiskError, DiskOp, DiskPath, DiskView};

use super::{Folder, Recovered, scan};
use crate::format::paths::{self, Paths};
use crate::format::removal::Reason;

impl Folder<'_> {
    /// Returns the quarantine folder of this recovery. The first call plans its creation.
    fn fenced(&self, found: &mut Recovered) -> DiskPath {
        let path = self.fenced.get_or_init(|| {
            let path = self.paths.fenced(self.fence_number());
            let create = DiskOp::CreateDirs { path: path.clone() };
            found.repairs.push(create);
            path
        });
        path.clone()
    }

    /// Plans to quarantine those of the named files or directories that exist.
    pub(super) fn quarantine(
        &self,
        reason: Reason,
        names: impl IntoIterator<Item = String>,
        found: &mut Recovered,
    ) -> Result<(), DiskError> {
        let (entries, mut target) = (self.view.list(self.paths.dir())?, None);
        for name in names {
            if entries.binary_search_by(|it| it.name.cmp(&name)).is_ok()
                && let Ok(to) = target.insert(self.fenced(found)).join(&name)
            {
                let from = self.paths.file(&name);
                found.repairs.push(reason.move_away(from, to));
            }
        }
        if let Some(target) = target {
            let syncs = [paths::sync_dir(target), self.paths.sync_dir()];
            found.repairs.extend(syncs);
        }
        Ok(())
    }

    /// Plans a quarantined copy of bytes that are about to be truncated or overwritten, unless they
    /// are all zero.
    pub(super) fn keep_copy(
        &self,
        file: &str,
        bytes: Range<u64>,
        found: &mut Recovered,
    ) -> Result<(), DiskError> {
        let len = bytes.end.saturating_sub(bytes.start);
        let copy = scan::read(self.view, &self.paths.file(file), bytes.start, len)?;
        if copy.iter().any(|byte| *byte != 0) {
            let path = paths::excerpt(&self.fenced(found), file, bytes.start);
            found.repairs.push(paths::replace(path, copy));
        }
        Ok(())
    }

    pub(super) fn fence_number(&self) -> u64 {
        fence_number(&self.paths, self.view)
    }
}

/// Returns the number for the partition's next quarantine folder.
pub(super) fn fence_number(paths: &Paths, view: &dyn DiskView) -> u64 {
    let prefix = format!("{}.fenced.", paths.dir().name());
    let used = view.list(&paths.parent()).unwrap_or_default();
    let numbers = used.iter().filter_map(|entry| {
        entry
            .name
            .strip_prefix(&prefix)
            .and_then(|number| number.parse::<u64>().ok())
    });
    numbers.max().map_or(1, |number| number.saturating_add(1))
}
