//! Offers that name segments by their sums, which a replica knows without reading them.
//!
//! A receiver allows one by a mark in its nonce. To any other provider that is a nonce like every
//! other, and it answers as chapter 04 says.

use biplane_wire::marks::Mark;
use biplane_wire::{Codec as _, ManifestEntry, RequestStateTransferHeader};

/// Bytes of an entry in a list, as in a manifest.
pub(crate) const ENTRY_BYTES: usize = 25;

/// Longest list: about ten million segments.
pub(crate) const LIST_BYTES_MAX: u64 = 256 << 20;

/// Whether the sender takes an offer with [`SUMMED_SEGMENT`](crate::artifact_kind::SUMMED_SEGMENT).
#[must_use]
pub fn asks_for_sums(request: &RequestStateTransferHeader) -> bool {
    Mark::Sums.is_in(request.nonce())
}

pub(crate) fn encode_list(entries: &[ManifestEntry]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(entries.len() * ENTRY_BYTES);
    entries.iter().for_each(|entry| entry.write(&mut bytes));
    bytes
}

pub(crate) fn decode_list(bytes: &[u8]) -> Option<Vec<ManifestEntry>> {
    let decode = |entry| ManifestEntry::decode_exact(entry).ok();
    bytes.chunks(ENTRY_BYTES).map(decode).collect()
}
