//! Cleans up a partition's temporary files at startup. A state transfer records in a *progress log*
//! how much of each staged segment is synced. Those segments are kept, so that the transfer can
//! resume. All other temporary files are removed, by the disk ops (fixups) that this step plans.

use std::collections::BTreeSet;

use super::error::Unreadable;
use super::{Folder, Recovered, scan};
use crate::format::paths::STAGING;
use crate::format::removal;
use crate::format::staged::{PROGRESS_LOG_BYTES_MAX, PROGRESS_LOG_NAME, ProgressLog};

impl Folder<'_> {
    /// Plans to remove all `.staging` and `.tmp` entries, except those of a resumable transfer.
    pub(super) fn remove_temporary_files(&self, found: &mut Recovered) -> Result<(), Unreadable> {
        let mut entries = self.disk.list(self.paths.dir())?;
        entries.retain(|entry| entry.name.ends_with(STAGING) || entry.name.ends_with(".tmp"));
        let has_progress_log = entries
            .iter()
            .any(|entry| entry.name == PROGRESS_LOG_NAME && !entry.is_dir);
        // A node without peers cannot resume a transfer.
        let kept = if has_progress_log && self.node.replica_count > 1 {
            self.read_progress_log(found)?
        } else {
            BTreeSet::new()
        };
        for entry in entries.iter().filter(|entry| !kept.contains(&entry.name)) {
            let path = self.paths.file(&entry.name);
            found.fixups.push(if entry.is_dir {
                removal::discard_folder(path)
            } else {
                removal::discard(path)
            });
        }
        if has_progress_log {
            // Make the removals durable. A progress log that reappeared after a crash would wrongly
            // describe new files with the same names.
            found.fixups.push(self.paths.sync_dir());
        }
        Ok(())
    }

    /// Restores the staged segments from the progress log, and returns the names of the files to
    /// keep. Bytes beyond the recorded length may be unsynced, so they are truncated.
    fn read_progress_log(&self, found: &mut Recovered) -> Result<BTreeSet<String>, Unreadable> {
        let path = self.paths.file(PROGRESS_LOG_NAME);
        let bytes = scan::read(self.disk, &path, 0, PROGRESS_LOG_BYTES_MAX)?;
        // `recorded` has the staged segments. The revision excludes a log of another incarnation.
        let (progress_log, recorded) = ProgressLog::decode(&bytes, self.spec.created_revision);
        let mut kept = BTreeSet::new();
        let mut truncations = vec![removal::trim(path, progress_log.bytes())];
        for staged in recorded {
            // A segment has two files: its batches (`log`) and their offset index. It is dropped if
            // either is shorter than recorded.
            let [log, index] = self.paths.staged(staged.segment.start);
            let files = [
                (self.disk.len(&log)?, staged.log_bytes(), log),
                (self.disk.len(&index)?, staged.segment.index_size, index),
            ];
            if files
                .iter()
                .any(|(len, recorded, _)| *len < Some(*recorded))
            {
                continue;
            }
            for (len, recorded, file) in files {
                kept.insert(file.name().to_owned());
                truncations.extend((len > Some(recorded)).then(|| removal::trim(file, recorded)));
            }
            found.staged.push(staged);
        }
        if !kept.is_empty() {
            kept.insert(PROGRESS_LOG_NAME.to_owned());
            found.fixups.extend(truncations);
            found.progress_log = progress_log;
        }
        Ok(kept)
    }
}
