//! Tells the user of offsets that were deleted before `consume` could read them. A node answers a
//! read of those with the oldest message that is left, and without an error.

use biplane_partition_plane::restore_jump::last_target;
use biplane_wire::Consumer;

use super::{span, stored};
use crate::tools::connect::{Outcome, Session};
use crate::tools::words;

/// The offset with which the next reply of a partition should begin.
#[derive(Clone, Copy)]
pub(super) enum Expected {
    /// That of the oldest message, whichever it is.
    Oldest,
    /// The one after the group's stored offset. It is asked for only after a reply, since the
    /// partition's former owner may store a later one until then.
    AfterStored,
    Offset(u64),
}

impl Expected {
    /// Checks a reply that has no message below the offset `reached`.
    pub(super) fn check(
        &mut self,
        session: &mut Session<'_>,
        consumer: Consumer<'_>,
        partition: u32,
        reached: u64,
    ) -> Outcome<()> {
        if matches!(self, Self::AfterStored) {
            let stored = stored::offset(session, consumer, partition)?;
            *self = stored.map_or(Self::Oldest, |last| Self::Offset(last.saturating_add(1)));
        }
        if let Self::Offset(next) = self
            && *next < reached
        {
            // Offsets that are missing behind the oldest message are a gap, and were not deleted.
            // Nor were those that a restore has skipped.
            let oldest = span::oldest_offset(session, partition)?.min(reached);
            let deleted = (*next).max(last_target(oldest))..oldest;
            if !deleted.is_empty() {
                words::complain(format_args!(
                    "passed over {} in partition {partition}: retention or a purge has deleted {}",
                    words::counted(deleted.end - deleted.start, "offset"),
                    words::offsets(&deleted)
                ));
                *next = deleted.end;
            }
        }
        Ok(())
    }
}
