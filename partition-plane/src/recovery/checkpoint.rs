//! The checkpoint at which a partition without a prepare log restarts in a cluster.
//!
//! It is the last one whose messages the segments have. What was written after it is cut, because
//! nothing says which ops made it; the peers send it again. Synced messages are never cut: without
//! a checkpoint that covers them the replica has no position.

use biplane_journal::{Chunk, DiskOp};

use super::damage::Unreadable;
use super::{Folder, Recovered, scan};
use crate::format::checkpoint::{self, CHECKPOINTS_FILE, Checkpoint, Entry};
use crate::format::paths;
use crate::format::removal::{self, Reason};
use crate::format::segments::Segment;
use crate::format::sums;

/// A file of checkpoints as it was read.
pub(super) struct Checkpoints {
    /// `None` without a file.
    len: Option<u64>,
    entries: Vec<Entry>,
}

impl Checkpoints {
    /// The purge generation of the last entry, which a purge writes before it removes anything.
    pub(super) fn generation(&self) -> u64 {
        self.entries.last().map_or(0, |it| it.checkpoint.generation)
    }
}

impl Folder<'_> {
    pub(super) fn read_checkpoints(&self) -> Result<Checkpoints, Unreadable> {
        let path = self.paths.file(CHECKPOINTS_FILE);
        let bytes = scan::read(self.view, &path, 0, u64::MAX)?;
        Ok(Checkpoints {
            len: self.view.len(&path)?,
            entries: checkpoint::decode(&bytes, self.spec.created_revision),
        })
    }

    /// Brings the segments that were found back to their checkpoint.
    pub(super) fn restore_checkpoint(
        &self,
        Checkpoints { len, mut entries }: Checkpoints,
        found: &mut Recovered,
    ) -> Result<(), Unreadable> {
        (found.checkpoint, found.checkpoints_len) = (None, len.map(|_| 0));
        let first = found.segments.first().map_or(0, |segment| segment.start);
        let end = found.segments.last().map_or(0, |segment| segment.next);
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
        let (kept, is_empty) = (entries.last().map_or(0, |it| it.end), entries.is_empty());
        let mut checkpoint = Checkpoint::after(entries);
        let is_valid = !found.is_partial
            && (starts_empty || !is_empty)
            && checkpoint.is_position()
            && checkpoint.generation == found.applied_generation
            && checkpoint.next_offset >= first.max(found.ledger.synced.next);
        if !is_valid {
            return Ok(());
        }
        let mut cuts = Vec::new();
        if len > Some(kept) {
            // First: other messages will take the offsets that the later entries count.
            let path = self.paths.file(CHECKPOINTS_FILE);
            cuts.push(removal::trim(path, kept));
        }
        if checkpoint.next_offset < end && !self.cut_to(checkpoint.next_offset, &mut cuts, found)? {
            return Ok(());
        }
        found.repairs.extend(cuts);
        self.undo_early_roll(found);
        // A clean stop leaves no entry only where the files were still being made.
        checkpoint.is_member =
            (checkpoint.is_member || is_empty) && len == Some(kept) && self.options.stopped_cleanly;
        (found.checkpoint, found.checkpoints_len) = (Some(checkpoint), Some(kept));
        Ok(())
    }

    /// Removes a last segment that began early and has lost its first batch. The group may have
    /// lost that batch too, and would then continue the segment before.
    fn undo_early_roll(&self, found: &mut Recovered) {
        if let [.., before, last] = &mut found.segments[..]
            && last.size == 0
            && last.start > found.ledger.synced.start
            && (1..self.spec.options.segment_size).contains(&before.size)
            && !found.faults.affects(before.start)
        {
            before.sealed = false;
            found
                .repairs
                .extend(Reason::BeyondCheckpoint.remove_segment(&self.paths, last.start));
            found.repairs.push(self.paths.sync_dir());
            found.segments.pop();
        }
    }

    /// Ends the segments at offset `next`; `false` when no batch ends there.
    fn cut_to(
        &self,
        next: u64,
        cuts: &mut Vec<DiskOp>,
        found: &mut Recovered,
    ) -> Result<bool, Unreadable> {
        let count = found.segments.partition_point(|it| it.start <= next);
        let (start, synced) = (found.segments[count - 1].start, &found.ledger.synced);
        let (known, known_sum) = match synced.start == start {
            true => (synced.clone(), found.ledger.synced_sum),
            false => (Segment::empty(start), Some(0)),
        };
        let size = found.segments[count - 1].size;
        let (mut last, added) = self.scan_to(known.clone(), size, next)?;
        if last.next != next {
            return Ok(false);
        }
        // Newest first, so that a crash in between leaves a chain.
        let later = found.segments.drain(count..).rev();
        cuts.extend(later.flat_map(|segment| {
            Reason::BeyondCheckpoint.remove_segment(&self.paths, segment.start)
        }));
        cuts.push(self.paths.sync_dir());
        let new = last.index.iter().filter(|it| it.position >= known.size);
        let entries: Vec<u8> = new.flat_map(|entry| entry.encode()).collect();
        last.index_size = known.index_size + entries.len() as u64;
        let [log, index] = self.paths.segment(start);
        let entries = vec![Chunk::from(entries)];
        cuts.push(paths::write(
            index.clone(),
            known.index_size,
            entries,
            false,
        ));
        cuts.push(removal::trim(index, last.index_size));
        cuts.push(Reason::BeyondCheckpoint.cut(log, last.size));
        found.sums.set(&last, sums::join(known_sum, added));
        found.segments[count - 1] = last;
        found.faults.retain(|it| it <= start);
        Ok(true)
    }
}
