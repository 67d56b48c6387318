//! Reads the ids (base offset and checksum) of a partition's last batches at startup. They show
//! which ops of the prepare log are already in the segments, and whether the replica has diverged.
//!
//! Only the end of the newest segments is read, from the last entry of the index on.

use super::error::Unreadable;
use super::{Folder, Recovered, scan};
use crate::format::segments::{INDEX_STRIDE, IndexEntry, Segment};
use crate::format::walk::Walk;

impl Folder<'_> {
    /// Reads the ids of the last batches, unless an earlier segment walk has already collected
    /// them. The replica compares them with the group's log, to detect that it has diverged.
    pub(super) fn read_batch_ids(&self, found: &mut Recovered) -> Result<(), Unreadable> {
        if !found.batch_ids.is_empty() {
            return Ok(());
        }
        let mut bytes = 0;
        for segment in found.segments.iter_mut().rev().filter(|it| it.size > 0) {
            let Some(IndexEntry {
                offset, position, ..
            }) = segment.index.last().copied()
            else {
                break;
            };
            // The segment walk skips `before`, the part of the segment up to the last index entry.
            let mut before = Segment::empty(segment.start);
            let mut batch_ids = Vec::new();
            before.size = position;
            before.next = offset;
            let mut walk = Walk::new(self.key.partition, before, segment.size, segment.next);
            scan::run_walk(
                self.disk,
                &self.paths.log(segment.start),
                &mut walk,
                |_, header| {
                    scan::push_batch_id(&mut batch_ids, (header.base_offset, header.checksum));
                },
            )?;
            let (walked, holes) = walk.finish();
            // If the walk has reached the end of the segment, the batches after its last hole
            // count.
            let is_whole = walked.size == segment.size;
            if is_whole {
                let good_from = holes.last().map_or(0, |hole| hole.offsets.end);
                batch_ids.retain(|id| id.0 >= good_from);
                found.batch_ids.splice(..0, batch_ids);
            }
            if !is_whole || !holes.is_empty() {
                found.faults.suspects.insert(segment.start);
                break;
            }
            segment.digest = walked.digest.or(segment.digest);
            bytes += segment.size - position;
            // A short segment that was read from its start has few batches, so the previous one is
            // read too.
            if position > 0 || bytes >= INDEX_STRIDE {
                break;
            }
        }
        Ok(())
    }
}
