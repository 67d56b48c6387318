//! Computes the target of a relative move of a consumer. Retention and crashes leave gaps in the
//! offsets, and a move within a gap would change nothing that the consumer reads.

use std::ops::Range;

use crate::tools::connect::Outcome;

/// The offset `distance` away from `from`, not counting the gaps in which the move would begin or
/// end. `first_from` finds the first message at or after an offset, else `end`.
pub(super) fn move_by(
    mut from: u64,
    distance: i64,
    end: u64,
    mut first_from: impl FnMut(u64) -> Outcome<u64>,
) -> Outcome<u64> {
    let mut left = distance.unsigned_abs();
    if distance > 0 {
        from = first_from(from)?;
    } else if distance < 0 && from > 0 {
        from = gap_around(from - 1, &mut first_from)?.map_or(from, |gap| gap.start);
    }
    loop {
        let to = if distance > 0 {
            from.saturating_add(left)
        } else {
            from.saturating_sub(left)
        };
        if left == 0 || to == 0 || to >= end {
            return Ok(to.min(end));
        }
        (from, left) = match gap_around(to, &mut first_from)? {
            None => return Ok(to),
            Some(gap) if distance > 0 => (gap.end, to - gap.start.max(from)),
            Some(gap) => (gap.start, gap.end.min(from) - to),
        };
    }
}

/// Returns the gap that contains `offset`; `None` if `offset` has a message.
fn gap_around(
    offset: u64,
    first_from: &mut impl FnMut(u64) -> Outcome<u64>,
) -> Outcome<Option<Range<u64>>> {
    let mut gap = offset..first_from(offset)?;
    if gap.is_empty() {
        return Ok(None);
    }
    let mut low: u64 = 0;
    while low < gap.start {
        let middle = low.midpoint(gap.start);
        if first_from(middle)? < gap.end {
            low = middle + 1
        } else {
            gap.start = middle
        }
    }
    Ok(Some(gap))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distance_counts_messages() {
        const MESSAGES: [u64; 7] = [3, 4, 5, 100, 200, 201, 202];
        let rank = |offset: u64| MESSAGES.partition_point(|message| *message < offset);
        for end in [203_u64, 300] {
            let first_from =
                |offset: u64| Outcome::Ok(MESSAGES.get(rank(offset)).copied().unwrap_or(end));
            for from in 0..=end {
                for distance in -9..=9_i64 {
                    let to = move_by(from, distance, end, first_from).unwrap();
                    let expected = (rank(from) as i64 + distance).clamp(0, 7);
                    assert_eq!(rank(to) as i64, expected, "{distance} from {from}");
                }
            }
        }
    }
}
