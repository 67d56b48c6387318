//! The nonce of a state transfer that is asked for only to repair damage.
//!
//! To an older replica it is an ordinary transfer, of which the asker pulls some chunks. A replica
//! that knows the mark answers at once, as a backup too, keeps no offer, and sends whole verified
//! batches. Where its own copy is damaged, its chunk begins at a later byte than was asked for.
//!
//! ```text
//!   bits   127..64          63..32   31..16    15        14..0
//!          segment start    MARK     lineage   insists   attempt
//! ```
//!
//! Segments may begin at other offsets on the peer. If its manifest has an entry of the kind
//! [`BY_OFFSETS`], a chunk request may name an [`Edge`] as its artifact, and a message offset in
//! place of a byte. The chunk repeats both.

use biplane_wire::xxh3;

const MARK: u32 = u32::from_be_bytes(*b"heal");
const ATTEMPT_BITS: u32 = 15;

/// Stands for the consumer offsets in place of a segment start.
pub(crate) const OFFSETS: u64 = u64::MAX;

/// The kind of a manifest entry without an artifact. An earlier asker passes over it.
pub(crate) const BY_OFFSETS: u8 = u8::MAX;

/// The end of a hole from which it is filled by offsets. The answer is whole batches, or
/// [skipped offsets](encode_skip).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Edge {
    /// The batches begin at the offset.
    Front,
    /// They end before it.
    Back,
}

impl Edge {
    pub(crate) fn artifact(self) -> u32 {
        match self {
            Self::Front => u32::MAX,
            Self::Back => u32::MAX - 1,
        }
    }

    pub(crate) fn of(artifact: u32) -> Option<Self> {
        [Self::Front, Self::Back]
            .into_iter()
            .find(|edge| edge.artifact() == artifact)
    }
}

/// The answer that no message has the offsets from the one that was asked for up to `end`. It is
/// shorter than any batch.
pub(crate) fn encode_skip(end: u64) -> [u8; 8] {
    end.to_le_bytes()
}

pub(crate) fn decode_skip(body: &[u8]) -> Option<u64> {
    body.try_into().ok().map(u64::from_le_bytes)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RangeRequest {
    pub(crate) segment: u64,
    pub(crate) lineage: u16,
    /// No peer that is in step with the group had the bytes: any other is to answer, too.
    pub(crate) insists: bool,
}

/// Tells apart incarnations and purge generations, whose segments have the same names.
pub(crate) fn lineage(created_revision: u64, purge_generation: u64) -> u16 {
    (xxh3(&created_revision.to_le_bytes()).wrapping_add(purge_generation)) as u16
}

impl RangeRequest {
    pub(crate) fn nonce(self, attempt: u64) -> u128 {
        u128::from(self.segment) << 64
            | u128::from(MARK) << 32
            | u128::from(self.lineage) << 16
            | u128::from(self.insists) << ATTEMPT_BITS
            | u128::from(attempt % (1 << ATTEMPT_BITS))
    }

    /// `None` for the nonce of any other transfer.
    pub(crate) fn of(nonce: u128) -> Option<Self> {
        ((nonce >> 32) as u32 == MARK).then_some(Self {
            segment: (nonce >> 64) as u64,
            lineage: (nonce >> 16) as u16,
            insists: nonce >> ATTEMPT_BITS & 1 == 1,
        })
    }
}
