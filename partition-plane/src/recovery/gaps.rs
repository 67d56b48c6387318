//! Restores, at startup, the list of gap batches in a partition's segments. Retention needs it,
//! because gap batches do not count towards a size limit.

use super::error::Unreadable;
use super::{Folder, Recovered, scan};
use crate::format::batch::{BATCH_HEADER, BatchHeader};
use crate::format::gap::{self, GapSegment};
use crate::format::gap_runs::GapRun;

impl Folder<'_> {
    /// Restores the gap runs from `listed`, the list in `segments.table`. An older release wrote no
    /// such list, but may have stored gap batches for skipped offsets. Those always begin a
    /// segment, so reading one header detects them. The scrub finds all other runs.
    pub(super) fn find_gaps(
        &self,
        listed: Option<&[GapRun]>,
        found: &mut Recovered,
    ) -> Result<(), Unreadable> {
        for segment in found.segments.iter().filter(|segment| segment.size > 0) {
            if let Some(runs) = listed {
                found.gap_runs.set(segment, runs);
                // Without a list, a segment may have gap runs if it is too small for its messages
                // to have payloads, or if it has enough messages for a full gap batch and may begin
                // with one. Retention then counts it as 0 bytes until it is verified.
            } else if gap::is_too_small_for_payloads(segment.size, segment.messages)
                || segment.messages >= GapSegment::COUNT
                    && self.may_begin_with_gap_batches(segment.start)?
            {
                found.gap_runs.mark_runs_unknown(segment.start);
                found.faults.to_verify.insert(segment.start);
            }
        }
        // These segments have lost their end, so their size is an estimate. The missing offsets may
        // be a gap, and so must not make retention remove messages.
        for start in &found.faults.estimated_sizes {
            found.gap_runs.mark_runs_unknown(*start);
        }
        // This records that `segments.table` should have the list and does not.
        found.lacks_gap_runs = listed.is_none() && found.segments.len() > 1;
        Ok(())
    }

    /// Whether the segment may begin with gap batches for skipped offsets. The header is not
    /// verified, so any one indication is enough.
    fn may_begin_with_gap_batches(&self, start: u64) -> Result<bool, Unreadable> {
        let bytes = scan::read(self.disk, &self.paths.log(start), 0, BATCH_HEADER as u64)?;
        Ok(BatchHeader::read(&bytes).is_none_or(|header| {
            gap::is_gap(&bytes)
                || gap::is_too_small_for_payloads(header.length, header.count.into())
                || header.base_offset != start
        }))
    }
}
