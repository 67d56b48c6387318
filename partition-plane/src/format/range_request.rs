//! The wire encoding of segment repair. A replica fetches the bytes of a damaged range with the
//! ordinary state transfer messages, and marks the request by a [`RangeRequest`] as its nonce.
//!
//! An Apache Iggy peer sees an ordinary transfer, of which the requester pulls only some chunks. A
//! replica that recognises the nonce answers at once, even as a backup, keeps no offer, and sends
//! whole verified batches. If its own copy is damaged there, its chunk begins at a later byte than
//! was requested.
//!
//! Segments may begin at different offsets on the peer, so byte positions may not match. If the
//! peer's list of artifacts (its *manifest*) has an entry of the kind [`SUPPORTS_OFFSET_REQUESTS`],
//! a chunk request may name a [`HoleEdge`] as its artifact, and a message offset instead of a byte
//! position. The chunk that answers it repeats both.
//!
//! A *chunk* here is the piece of an artifact that one transfer frame carries.

pub(crate) use biplane_wire::marks::RangeRequest;
use biplane_wire::xxh3;

/// The value that a `RangeRequest` has in place of a segment's first offset, to ask for the
/// consumer offsets.
pub(crate) const CONSUMER_OFFSETS_REQUEST: u64 = u64::MAX;

/// The kind of a manifest entry that has no artifact, and announces support for requests by offset.
/// A requester of an earlier version ignores it.
pub(crate) const SUPPORTS_OFFSET_REQUESTS: u8 = u8::MAX;

/// The end of a hole from which a request by offset fills it. The answer is whole batches, or
/// [skipped offsets](encode_skip).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HoleEdge {
    /// The batches begin at the requested offset.
    Front,
    /// The batches end just before the requested offset.
    Back,
}

impl HoleEdge {
    /// Returns the reserved artifact number that stands for this edge.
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

/// Encodes the answer that the offsets from the requested one up to `end` were skipped. It is
/// shorter than any batch, so the two cannot be confused.
pub(crate) fn encode_skip(end: u64) -> [u8; 8] {
    end.to_le_bytes()
}

pub(crate) fn decode_skip(body: &[u8]) -> Option<u64> {
    body.try_into().ok().map(u64::from_le_bytes)
}

/// Returns a tag that distinguishes the incarnations and purge generations of a partition, whose
/// segments have the same names.
pub(crate) fn generation_tag(created_revision: u64, purge_generation: u64) -> u16 {
    (xxh3(&created_revision.to_le_bytes()).wrapping_add(purge_generation)) as u16
}
