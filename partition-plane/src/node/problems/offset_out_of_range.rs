//! Counts and reports polls from an offset beyond the end of a partition.
//!
//! Such a consumer may have got its offset in another history, for example before a restore. It
//! will skip the new messages that get the offsets below its own, so the operator needs a warning.

use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::GroupId;

/// The least time between two warnings.
const WARNING_TICKS: u64 = ticks_from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct OutOfRangePolls {
    pub(crate) count: u64,
    next_warning_at: u64,
}

impl OutOfRangePolls {
    /// Counts a poll from `offset` in a partition whose next offset is `end`, and warns if a
    /// warning is due.
    pub(crate) fn record(&mut self, group: GroupId, offset: u64, end: u64, now: u64) {
        self.count += 1;
        if now >= self.next_warning_at {
            self.next_warning_at = now + WARNING_TICKS;
            tracing::warn!(
                %group, offset, end,
                "a consumer polls beyond the end of a partition, and will miss the messages below \
                 its offset; restart it, or move it back"
            );
        }
    }
}
