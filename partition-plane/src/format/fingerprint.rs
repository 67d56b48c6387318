//! The fingerprint of a write: which login sent it, and a hash of its content. It travels in the
//! prepare's `request_checksum`, so that every replica can tell a retry from a different write with
//! the same request number.
//!
//! ```text
//! request_checksum:  bits 127..126 = 01 | session 62 | digest 64
//! ```
//!
//! The tag `01` marks the field as a fingerprint. The field has two other uses: a client's own
//! checksum has only 64 bits, and the id and sequence number of an idempotent producer set bit 127.

use std::num::NonZeroU64;

use biplane_wire::{Batch, Checksum, Operation, Verify, xxh3};

use super::batch::BatchHeader;
use crate::config::cipher::{Cipher, all_keys};

const TAG_SHIFT: u32 = 126;
const LOGIN_MASK: u64 = u64::MAX >> 2;

/// A hash of a write's content, as the client sent it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ContentDigest(NonZeroU64);

impl ContentDigest {
    fn new(hash: u64) -> Self {
        Self(NonZeroU64::new(hash).unwrap_or(NonZeroU64::MIN))
    }

    /// Hashes the body of an admitted request. For a batch this reuses the batch checksum, which
    /// covers the checksums of all messages.
    pub(crate) fn of_request(operation: Operation, body: &[u8]) -> Self {
        let batch = BatchHeader::read(body).filter(|_| operation == Operation::SendMessages);
        Self::new(batch.map_or_else(|| xxh3(body), |batch| batch.checksum))
    }

    /// Computes the same hash for an unencrypted batch that may already be stamped. It has to read
    /// every message header.
    pub(crate) fn recomputed(operation: Operation, body: &[u8]) -> Option<Self> {
        if operation != Operation::SendMessages {
            return Some(Self::of_request(operation, body));
        }
        let (batch, _) = Batch::decode_prefix(body, Verify::Layout).ok()?;
        let mut header = *batch.header();
        // Undo the stamp and the partition id, which the server has written, to get the checksum
        // that the client computed.
        header.set_partition_id(0);
        header.set_base_offset(0);
        header.set_base_timestamp(0);
        let checksums = batch.frames().map(|frame| frame.header.checksum());
        Some(Self::new(header.checksum_over(checksums)))
    }

    /// Returns the form of the hash that may be stored: a keyed hash if messages are encrypted. An
    /// unkeyed hash would let a reader of the files confirm a guess of the content.
    pub(crate) fn storable(self, cipher: Option<&dyn Cipher>) -> Option<Self> {
        cipher.map_or(Some(self), |cipher| {
            cipher.keyed_hash(self.0.get()).map(Self::new)
        })
    }

    /// Whether `stored` is the storable form of this hash under any key. The key may change between
    /// a write and its retry.
    pub(crate) fn is_stored_as(self, stored: Self, cipher: Option<&dyn Cipher>) -> bool {
        cipher.map_or(self == stored, |cipher| {
            all_keys(cipher).any(|key| self.storable(Some(key)).unwrap_or(self) == stored)
        })
    }
}

/// The login and the content hash of one write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    /// The session epoch, which every login raises.
    pub(crate) login: u64,
    pub(crate) content: ContentDigest,
}

impl Fingerprint {
    /// Encodes the fingerprint as a `request_checksum`.
    pub(crate) fn pack(self) -> Checksum {
        let login = u128::from(self.login & LOGIN_MASK);
        Checksum(1 << TAG_SHIFT | login << 64 | u128::from(self.content.0.get()))
    }

    /// Decodes a `request_checksum`. Returns `None` if it is not a fingerprint.
    pub(crate) fn unpack(Checksum(bits): Checksum) -> Option<Self> {
        (bits >> TAG_SHIFT == 1).then(|| Self {
            login: (bits >> 64) as u64 & LOGIN_MASK,
            content: ContentDigest::new(bits as u64),
        })
    }
}
