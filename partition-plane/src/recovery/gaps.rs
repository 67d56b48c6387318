//! The gap batches of a folder after a restart.

use super::damage::Unreadable;
use super::{Folder, Recovered, scan};
use crate::format::batch::{BATCH_HEADER, BatchHeader};
use crate::format::gap::{self, Filler};
use crate::format::gap_runs::Run;

impl Folder<'_> {
    /// Takes the runs that the table lists. An older build lists none, and may have stored fillers.
    /// Each of those begins a segment, so one header tells. The scrub finds all other runs.
    pub(super) fn find_gaps(
        &self,
        listed: Option<&[Run]>,
        found: &mut Recovered,
    ) -> Result<(), Unreadable> {
        for segment in found.segments.iter().filter(|segment| segment.size > 0) {
            if let Some(runs) = listed {
                found.gap_runs.set(segment, runs);
            } else if gap::is_bare(segment.size, segment.messages)
                || segment.messages >= Filler::COUNT && self.may_begin_with_filler(segment.start)?
            {
                found.gap_runs.suspect(segment.start);
                found.faults.unchecked.insert(segment.start);
            }
        }
        // What is missing may be a gap, whose guessed size must not make retention take messages.
        for start in &found.faults.estimated {
            found.gap_runs.suspect(*start);
        }
        found.lacks_gap_runs = listed.is_none() && found.segments.len() > 1;
        Ok(())
    }

    /// The header is not verified, so any one sign counts.
    fn may_begin_with_filler(&self, start: u64) -> Result<bool, Unreadable> {
        let bytes = scan::read(self.view, &self.paths.log(start), 0, BATCH_HEADER as u64)?;
        Ok(BatchHeader::read(&bytes).is_none_or(|header| {
            gap::is_gap(&bytes)
                || gap::is_bare(header.length, header.count.into())
                || header.base_offset != start
        }))
    }
}
