//! The checkpoint of one partition, which the target stores as an external offset.
//!
//! It holds the *shift*, the distance between a message's offset at the source and at the target,
//! and a hash of the target's end at the time of the store. While the target still has that end,
//! the checkpoint proves how far the partition is copied. Otherwise the shift only says where to
//! compare the two sides.
//!
//! ```text
//!   bits 63..16   the shift plus 2^47
//!   bits 15..0    a hash of the target's end, and of the source partition's salt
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

impl Cursor {
    /// A negative shift wraps.
    pub(super) fn shift(self) -> u64 {
        self.next.wrapping_sub(self.end)
    }
}

/// Tells a partition of the source from an earlier one with its id. The name of the checkpoint
/// group covers the incarnation of partition 0, so a partition of that incarnation has the salt 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Salt(u64);

impl Salt {
    pub(super) fn new(incarnation: u64, of_partition_0: u64) -> Self {
        // The odd factor keeps a later incarnation from passing for a later end.
        Self((incarnation ^ of_partition_0).wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    /// A gap can be a multiple of 2^16 long, so the low bits of the end would not do.
    fn hash(self, end: u64) -> u16 {
        xxh3(&end.wrapping_add(self.0).to_le_bytes()) as u16
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Checkpoint(pub(super) u64);

impl Checkpoint {
    pub(super) fn of(cursor: Cursor, salt: Salt) -> Self {
        Self(cursor.shift().wrapping_add(BIAS) << HASH_BITS | u64::from(salt.hash(cursor.end)))
    }

    pub(super) fn shift(self) -> u64 {
        (self.0 >> HASH_BITS).wrapping_sub(BIAS)
    }

    /// Returns the source's next offset, if the checkpoint was stored at this end of the target.
    pub(super) fn proven_at(self, end: u64, salt: Salt) -> Option<u64> {
        let next = end.checked_add(self.0 >> HASH_BITS)?.checked_sub(BIAS);
        next.filter(|_| self.0 as u16 == salt.hash(end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_is_proof_only_for_its_end_and_its_partition() {
        let salt = Salt::new(6, 5);
        for (next, end) in [(7, 7), (1 << 40, 7), (7, 1 << 40)] {
            let checkpoint = Checkpoint::of(Cursor { next, end }, salt);
            assert_eq!(end.wrapping_add(checkpoint.shift()), next);
            assert_eq!(checkpoint.proven_at(end, salt), Some(next));
            assert_eq!(checkpoint.proven_at(end + (1 << 16), salt), None);
            assert_eq!(checkpoint.proven_at(end, Salt::new(9, 5)), None);
            assert!(checkpoint.0 > 1 << 62);
        }
    }

    #[test]
    fn a_checkpoint_of_0_7_0_is_proof() {
        let stored = (BIAS + 3) << 16 | u64::from(xxh3(&7_u64.to_le_bytes()) as u16);
        assert_eq!(Checkpoint(stored).proven_at(7, Salt::new(5, 5)), Some(10));
    }
}
