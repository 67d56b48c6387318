//! A state transfer that only repairs damage. Its nonce is a [`RangeRequest`].
//!
//! To an older replica it is an ordinary transfer, of which the asker pulls some chunks. A replica
//! that knows the mark answers at once, as a backup too, keeps no offer, and sends whole verified
//! batches. Where its own copy is damaged, its chunk begins at a later byte than was asked for.
//!
//! Segments may begin at other offsets on the peer. If its manifest has an entry of the kind
//! [`BY_OFFSETS`], a chunk request may name an [`Edge`] as its artifact, and a message offset in
//! place of a byte. The chunk repeats both.

pub(crate) use biplane_wire::marks::RangeRequest;
use biplane_wire::xxh3;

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

/// Tells apart incarnations and purge generations, whose segments have the same names.
pub(crate) fn lineage(created_revision: u64, purge_generation: u64) -> u16 {
    (xxh3(&created_revision.to_le_bytes()).wrapping_add(purge_generation)) as u16
}
