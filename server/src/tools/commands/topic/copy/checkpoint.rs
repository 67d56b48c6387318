//! The checkpoint of one partition, which the target stores as an external offset.
//!
//! It holds the *shift*, the distance between a message's offset at the source and at the target.
//! The copy continues at the target's end plus the shift. So the checkpoint stays valid however
//! many batches are sent, or lost in a crash, and it changes only at a gap in the offsets.
//!
//! ```text
//!   bits 63..16   the shift plus 2^47
//!   bits 15..0    a hash of the target's end at the time of the store
//! ```
//!
//! The number lies beyond every real offset, so `biplane lag` shows no lag for its group.

use biplane_wire::xxh3;

const HASH_BITS: u32 = 16;
const BIAS: u64 = 1 << 47;

/// How far a partition is copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cursor {
    /// The source's next offset to copy.
    pub(super) next: u64,
    /// The offset after the target's last message.
    pub(super) end: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Checkpoint(pub(super) u64);

/// A gap can be a multiple of 2^16 long, so the low bits of the end would not do.
fn hash(end: u64) -> u16 {
    xxh3(&end.to_le_bytes()) as u16
}

impl Checkpoint {
    pub(super) fn of(Cursor { next, end }: Cursor) -> Self {
        let shift = next.wrapping_add(BIAS).wrapping_sub(end);
        Self(shift << HASH_BITS | u64::from(hash(end)))
    }

    /// The source's next offset while the target ends at `end`; `None` if it would be negative.
    pub(super) fn next_at(self, end: u64) -> Option<u64> {
        end.checked_add(self.0 >> HASH_BITS)?.checked_sub(BIAS)
    }

    pub(super) fn was_stored_at(self, end: u64) -> bool {
        self.0 as u16 == hash(end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_follows_the_end_of_the_target_in_both_directions() {
        for (next, end) in [(7, 7), (1 << 40, 7), (7, 1 << 40)] {
            let checkpoint = Checkpoint::of(Cursor { next, end });
            assert_eq!(checkpoint.next_at(end - 7), Some(next - 7));
            assert_eq!(checkpoint.next_at(end + (1 << 33)), Some(next + (1 << 33)));
            assert!(checkpoint.was_stored_at(end) && !checkpoint.was_stored_at(end + (1 << 16)));
            assert!(checkpoint.0 > 1 << 62);
        }
        assert_eq!(Checkpoint::of(Cursor { next: 0, end: 9 }).next_at(8), None);
    }
}
