//! Reads a partition's consumer offset files at startup, and compares them with the list in
//! `segments.table` to detect missing files. A damaged or missing offset is recorded as lost, so
//! that the running replica can fetch it from a peer. A deleted file stays under another name, as a
//! *tombstone*, until the table no longer lists it.

use std::collections::BTreeSet;

use super::error::Unreadable;
use super::{Folder, RECORD_BYTES_MAX, Recovered, scan};
use crate::format::checkpoint::CHECKPOINTS_FILE;
use crate::format::consumer_offsets::{self, ConsumerKey, FileValue};
use crate::format::paths::{CONSUMERS, GROUPS, TOMBSTONE};
use crate::format::removal;
use crate::format::segment_manifest::SegmentTable;

impl Folder<'_> {
    /// Reads all consumer offsets into `found`. `table` is the content of `segments.table`.
    pub(super) fn read_offsets(
        &self,
        table: &SegmentTable,
        found: &mut Recovered,
    ) -> Result<(), Unreadable> {
        let files = self.list_offsets(found)?;
        let mut listed = BTreeSet::from_iter(table.keys.iter().copied());
        found.has_outdated_offset_list = listed != files;
        for key in &found.tombstones {
            listed.remove(key);
        }
        for key in &files {
            self.read_offset(*key, listed.contains(key), found)?;
        }
        // Without tombstones, a crash may leave a table that still lists a deleted offset.
        if self.options.stopped_cleanly
            || table.offset_files_must_exist && !found.is_install_unfinished
        {
            found
                .faults
                .lost_consumer_offsets
                .extend(listed.difference(&files));
        }
        let intact = found.offsets.iter().map(|(key, _)| key);
        found.manifest.offset_files = intact
            .chain(&found.faults.lost_consumer_offsets)
            .copied()
            .collect();
        found.manifest.keeps_tombstones = table.offset_files_must_exist;
        Ok(())
    }

    /// Returns the keys that have a file, and adds those that have a tombstone to `found`.
    fn list_offsets(&self, found: &mut Recovered) -> Result<BTreeSet<ConsumerKey>, Unreadable> {
        let mut files = BTreeSet::new();
        let consumers = (CONSUMERS, ConsumerKey::Consumer as fn(u32) -> ConsumerKey);
        for (folder, key_of) in [consumers, (GROUPS, ConsumerKey::Group)] {
            for entry in self.disk.list(&self.paths.file(folder))? {
                if let Some(id) = entry.name.strip_suffix(TOMBSTONE) {
                    found.tombstones.extend(id.parse().map(key_of));
                } else if entry.name.ends_with(".tmp") && !entry.is_dir {
                    // A crash has interrupted the replacement of a file.
                    let path = self.paths.file(folder).join(&entry.name);
                    found.fixups.extend(path.map(removal::discard));
                } else {
                    files.extend(entry.name.parse().map(key_of));
                }
            }
        }
        Ok(files)
    }

    /// Reads one offset file. `is_listed` says whether `segments.table` lists it.
    fn read_offset(
        &self,
        key: ConsumerKey,
        is_listed: bool,
        found: &mut Recovered,
    ) -> Result<(), Unreadable> {
        let path = self.paths.offset(key);
        let bytes = scan::read(self.disk, &path, 0, RECORD_BYTES_MAX)?;
        if let FileValue::Offset(offset) = consumer_offsets::decode_file(&bytes) {
            // With the `replicated` policy, an offset may be ahead of the messages that survived,
            // so it is lowered to their end.
            let end = found.segments.last().map_or(0, |segment| segment.next);
            found
                .offsets
                .push((key, key.clamp_to_end(offset, end).unwrap_or(0)));
        } else if bytes.iter().all(|byte| *byte == 0) && self.may_be_unwritten(is_listed)? {
            // The crash came between the creation of the file and its first write or sync.
            found.fixups.push(removal::discard(path));
        } else {
            // A copy goes to quarantine. The damaged file stays until the replica has repaired it,
            // or has reported its loss.
            self.quarantine_copy(&key.file(), 0..RECORD_BYTES_MAX, found)?;
            found.faults.lost_consumer_offsets.insert(key);
        }
        Ok(())
    }

    /// Whether a crash can explain an offset file that is empty or has only zeros.
    fn may_be_unwritten(&self, is_listed: bool) -> Result<bool, Unreadable> {
        // Under the `persisted` policy a file gets its name only after its sync.
        if self.options.stopped_cleanly || self.spec.options.needs_prepare_log() {
            return Ok(false);
        }
        // A partition with checkpoints keeps no tombstones. So if an offset is deleted and stored
        // again, the table still lists the old file while the new one is unsynced. A start rewrites
        // the file from the checkpoint.
        Ok(!is_listed || self.disk.len(&self.paths.file(CHECKPOINTS_FILE))? > Some(0))
    }
}
