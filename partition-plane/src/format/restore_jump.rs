//! Where a partition continues after a restore, so that no offset that the old cluster may have
//! assigned goes to a second message.
//!
//! The target depends only on the restored end, so all nodes find the same one without talking to
//! each other. It is a multiple of [`UNIT`], so a gap is still recognisable once retention or a
//! state transfer has dropped the empty segment that begins it.

use std::ops::Range;

/// A restored partition continues at a multiple of this offset.
pub const UNIT: u64 = 1 << 40;
/// The fewest offsets that a restore skips.
const GAP_MIN: u64 = UNIT / 2;

/// Returns the offset at which a partition that ends at `end` continues after one jump.
pub(crate) fn target(end: u64) -> u64 {
    let target = end.saturating_add(GAP_MIN).checked_next_multiple_of(UNIT);
    target.unwrap_or(end)
}

/// Returns the highest offset up to `offset` at which a restore may have continued, or 0. A restore
/// may have skipped any offset below it, so missing ones are not known to be deleted messages.
pub fn last_target(offset: u64) -> u64 {
    offset - offset % UNIT
}

/// Whether a gap is as long as that of a restore. Its gap batches would take over 26 TB.
pub(crate) fn is_too_long_to_fill(gap: &Range<u64>) -> bool {
    gap.end - gap.start >= GAP_MIN
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_is_long_and_ends_at_a_multiple_of_the_unit() {
        for (end, units) in [(0, 1), (7, 1), (GAP_MIN, 1), (GAP_MIN + 1, 2), (UNIT, 2)] {
            let next = target(end);
            assert_eq!(next, units * UNIT);
            assert!(is_too_long_to_fill(&(end..next)));
            assert_eq!(last_target(next + 9), next);
        }
        assert_eq!(target(u64::MAX - 9), u64::MAX - 9);
    }
}
