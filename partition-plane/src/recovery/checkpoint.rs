//! Chooses the checkpoint at which a partition without a prepare log restarts in a cluster, and
//! truncates the segments to match it.
//!
//! It is the last checkpoint whose messages the segments contain. Later messages are truncated,
//! because nothing says which ops wrote them; the peers send them again. Synced messages are never
//! truncated: without a checkpoint that covers them, the replica has no position.
//!
//! A power cut may tear the last entries of the `checkpoints` file, but none that `segments.end`
//! records as synced. A file that lacks one of those is damaged. Using its intact entries would
//! roll the messages and consumer offsets back to an earlier op, so the replica keeps its files and
//! has no position.

use biplane_journal::{Chunk, DiskOp};

use super::error::Unreadable;
use super::{Folder, Recovered, scan};
use crate::format::checkpoint::{self, CHECKPOINTS_FILE, Checkpoint, Entry};
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::paths;
use crate::format::removal::{self, RemovalReason};
use crate::format::segments::Segment;
use crate::format::sums;

/// The decoded `checkpoints` file.
pub(super) struct Checkpoints {
    /// The length of the file, or `None` if it is missing.
    len: Option<u64>,
    entries: Vec<Entry>,
    /// Whether the intact entries are followed by one that was written to its end and does not
    /// verify.
    has_bad_entry: bool,
}

impl Checkpoints {
    /// Returns the last intact entry. A purge writes one before it removes anything.
    pub(super) fn last(&self) -> Option<&Checkpoint> {
        self.entries.last().map(|entry| &entry.checkpoint)
    }

    /// Returns the offset at which the last purge has continued. A purge replaces the file, and no
    /// other op changes that offset, so the last full entry has it.
    pub(super) fn purge_start(&self) -> u64 {
        let full = self.entries.iter().rfind(|entry| entry.is_full);
        let offsets = full.map(|entry| &entry.checkpoint.consumer_offsets);
        let start = offsets.and_then(|offsets| offsets.get(&ConsumerKey::PURGE_START));
        start.copied().unwrap_or(0)
    }
}

impl Folder<'_> {
    pub(super) fn read_checkpoints(&self) -> Result<Checkpoints, Unreadable> {
        let path = self.paths.file(CHECKPOINTS_FILE);
        let bytes = scan::read(self.disk, &path, 0, u64::MAX)?;
        let entries = checkpoint::decode(&bytes, self.spec.created_revision);
        let intact = entries.last().map_or(0, |entry| entry.end as usize);
        Ok(Checkpoints {
            len: self.disk.len(&path)?,
            entries,
            has_bad_entry: checkpoint::begins_with_whole_entry(&bytes[intact..]),
        })
    }

    /// Selects the checkpoint, and plans to truncate the recovered segments to it. Leaves
    /// `found.checkpoint` as `None` if no checkpoint is usable.
    pub(super) fn restore_checkpoint(
        &self,
        checkpoints: Checkpoints,
        found: &mut Recovered,
    ) -> Result<(), Unreadable> {
        let len = checkpoints.len;
        let mut entries = checkpoints.entries;
        found.checkpoint = None;
        found.checkpoints_len = len.map(|_| 0);
        let ops = entries.iter().map(|entry| entry.checkpoint.op);
        let lacks_synced = ops.max().unwrap_or_default() < found.manifest.checkpoint_op;
        // If the operating system's page cache has survived the last process, no write can have
        // been lost. A complete entry that does not verify is then damage.
        let is_corrupt = checkpoints.has_bad_entry && found.page_cache_survived;
        if !found.is_install_unfinished && (lacks_synced || is_corrupt) {
            // A clean stop has written every applied op to the segments and the offset files, so
            // the damage is reported as costing no data. Otherwise it may have cost some.
            if self.options.stopped_cleanly {
                found.redundant_files.push(CHECKPOINTS_FILE);
            } else {
                found.lost_files.push(CHECKPOINTS_FILE);
            }
            return Ok(());
        }
        let first = found.segments.first().map_or(0, |segment| segment.start);
        let end = found.segments.last().map_or(0, |segment| segment.next);
        // A full entry has the whole state, and any other only the changes since the previous one.
        // Unless the first entry is full, the file continues from op 0, which is then a checkpoint
        // too.
        let starts_empty = match entries.first() {
            Some(entry) => !entry.is_full,
            None => len.map_or(end == 0, |len| len == 0),
        };
        while entries
            .last()
            .is_some_and(|it| it.checkpoint.next_offset > end)
        {
            entries.pop();
        }
        let kept = entries.last().map_or(0, |it| it.end);
        let is_empty = entries.is_empty();
        let mut checkpoint = Checkpoint::from_entries(entries);
        // Op 0 is a valid position only if the partition has never had a message or a purge.
        let is_valid = !found.is_install_unfinished
            && (starts_empty || !is_empty)
            && checkpoint.is_valid_position()
            && checkpoint.purge_generation == found.purge_generation
            && checkpoint.next_offset >= first.max(found.manifest.synced.next);
        if !is_valid {
            return Ok(());
        }
        let mut truncations = Vec::new();
        if len > Some(kept) {
            // The later entries are truncated ("trimmed") first. New messages will reuse their
            // offsets, which would make those entries appear valid again.
            let path = self.paths.file(CHECKPOINTS_FILE);
            truncations.push(removal::trim(path, kept));
        }
        if checkpoint.next_offset < end
            && !self.truncate_to(checkpoint.next_offset, &mut truncations, found)?
        {
            return Ok(());
        }
        found.fixups.extend(truncations);
        self.undo_early_roll(found);
        // After a clean stop the file is empty only if the partition's files were still being
        // created.
        checkpoint.is_member =
            (checkpoint.is_member || is_empty) && len == Some(kept) && self.options.stopped_cleanly;
        found.checkpoint = Some(checkpoint);
        found.checkpoints_len = Some(kept);
        Ok(())
    }

    /// Undoes an *early roll*, one before the segment was full, if the new segment has lost its
    /// first batch and is empty. The group may have lost that batch too, and would then continue
    /// the previous segment.
    fn undo_early_roll(&self, found: &mut Recovered) {
        if let [.., before, last] = &mut found.segments[..]
            && last.size == 0
            && last.start > found.manifest.synced.start
            && (1..self.spec.options.segment_size).contains(&before.size)
            && !found.faults.affects(before.start)
        {
            before.sealed = false;
            found
                .fixups
                .extend(RemovalReason::BeyondCheckpoint.remove_segment(&self.paths, last.start));
            found.fixups.push(self.paths.sync_dir());
            found.segments.pop();
        }
    }

    /// Plans to truncate the segments at offset `next`. Returns `false` if no batch ends there.
    fn truncate_to(
        &self,
        next: u64,
        truncations: &mut Vec<DiskOp>,
        found: &mut Recovered,
    ) -> Result<bool, Unreadable> {
        let count = found.segments.partition_point(|it| it.start <= next);
        let start = found.segments[count - 1].start;
        let synced = &found.manifest.synced;
        let (known, known_sum) = if synced.start == start {
            (synced.clone(), found.manifest.synced_sum)
        } else {
            (Segment::empty(start), Some(0))
        };
        let size = found.segments[count - 1].size;
        // A segment walk continues from the known part up to `next`. `added` is the sum of the
        // batches on the way.
        let (mut last, added) = self.scan_to(known.clone(), size, next)?;
        if last.next != next {
            return Ok(false);
        }
        if self.options.is_tail_log_damaged {
            // The tail log may have lost its synced copy of these messages, and so may the peers'
            // tail logs. So they are copied to quarantine before they are removed.
            let later = found.segments[count..]
                .iter()
                .map(|it| (it.start, 0..it.size));
            for (start, bytes) in Vec::from_iter(later.chain([(start, last.size..size)])) {
                self.quarantine_copy(self.paths.log(start).name(), bytes, found)?;
            }
        }
        // Remove the newest first, so that a crash in between leaves contiguous segments.
        let later = found.segments.drain(count..).rev();
        truncations.extend(later.flat_map(|segment| {
            RemovalReason::BeyondCheckpoint.remove_segment(&self.paths, segment.start)
        }));
        truncations.push(self.paths.sync_dir());
        let new = last.index.iter().filter(|it| it.position >= known.size);
        let entries: Vec<u8> = new.flat_map(|entry| entry.encode()).collect();
        last.index_size = known.index_size + entries.len() as u64;
        let [log, index] = self.paths.segment(start);
        let entries = vec![Chunk::from(entries)];
        truncations.push(paths::write(
            index.clone(),
            known.index_size,
            entries,
            false,
        ));
        truncations.push(removal::trim(index, last.index_size));
        truncations.push(RemovalReason::BeyondCheckpoint.truncate(log, last.size));
        found.sums.set(&last, sums::join(known_sum, added));
        found.segments[count - 1] = last;
        found.faults.retain(|it| it <= start);
        Ok(true)
    }
}
