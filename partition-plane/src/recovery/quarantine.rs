//! Moving what recovery takes out of a partition to a `.fenced` directory beside it.

use std::ops::Range;

use biplane_journal::{DiskError, DiskOp, DiskPath, DiskView};

use super::{Folder, Recovered, scan};
use crate::format::paths::{self, Paths};
use crate::format::removal::Reason;

impl Folder<'_> {
    /// The directory of this recovery, which is created at its first use.
    fn fenced(&self, found: &mut Recovered) -> DiskPath {
        let path = self.fenced.get_or_init(|| {
            let path = self.paths.fenced(self.fence_number());
            let create = DiskOp::CreateDirs { path: path.clone() };
            found.repairs.push(create);
            path
        });
        path.clone()
    }

    /// Moves files or directories that may not exist.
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
                found.repairs.push(reason.set_aside(from, to));
            }
        }
        if let Some(target) = target {
            let syncs = [paths::sync_dir(target), self.paths.sync_dir()];
            found.repairs.extend(syncs);
        }
        Ok(())
    }

    /// Keeps a copy of bytes that are about to be cut or overwritten, unless they are blank.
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

/// The number of the next quarantine directory.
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
