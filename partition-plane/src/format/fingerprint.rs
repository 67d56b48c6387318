//! Which login sent a write and what it contained, as its prepare tells every replica.
//!
//! ```text
//! request_checksum:  bits 127..126 = 01 | session 62 | digest 64
//! ```
//!
//! A client's own checksum has 64 bits, and a producer sets bit 127.

use std::num::NonZeroU64;

use biplane_wire::{Batch, Checksum, Operation, Verify, xxh3};

use super::batch::BatchHeader;
use crate::config::cipher::{Cipher, all_keys};

const TAG_SHIFT: u32 = 126;
const LOGIN_MASK: u64 = u64::MAX >> 2;

/// A hash of a write's content, as the client sent it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Digest(NonZeroU64);

impl Digest {
    fn new(hash: u64) -> Self {
        Self(NonZeroU64::new(hash).unwrap_or(NonZeroU64::MIN))
    }

    /// Of a converted request. The checksum of its batch covers those of all messages.
    pub(crate) fn of_request(operation: Operation, body: &[u8]) -> Self {
        let batch = BatchHeader::read(body).filter(|_| operation == Operation::SendMessages);
        Self::new(batch.map_or_else(|| xxh3(body), |batch| batch.checksum))
    }

    /// The same for a plain batch that may be stamped. It reads every message's header.
    pub(crate) fn recomputed(operation: Operation, body: &[u8]) -> Option<Self> {
        if operation != Operation::SendMessages {
            return Some(Self::of_request(operation, body));
        }
        let (batch, _) = Batch::decode_prefix(body, Verify::Layout).ok()?;
        let mut header = *batch.header();
        header.set_partition_id(0);
        header.set_base_offset(0);
        header.set_base_timestamp(0);
        let checksums = batch.frames().map(|frame| frame.header.checksum());
        Some(Self::new(header.checksum_over(checksums)))
    }

    /// In a form that may be stored. Beside encrypted messages a plain hash would confirm a guess.
    pub(crate) fn storable(self, cipher: Option<&dyn Cipher>) -> Option<Self> {
        cipher.map_or(Some(self), |cipher| {
            cipher.keyed_hash(self.0.get()).map(Self::new)
        })
    }

    /// Whether `stored` is its storable form under any key: the key may change before a retry.
    pub(crate) fn is_stored_as(self, stored: Self, cipher: Option<&dyn Cipher>) -> bool {
        cipher.map_or(self == stored, |cipher| {
            all_keys(cipher).any(|key| self.storable(Some(key)).unwrap_or(self) == stored)
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    /// The session's number, which every login raises.
    pub(crate) login: u64,
    pub(crate) content: Digest,
}

impl Fingerprint {
    pub(crate) fn pack(self) -> Checksum {
        let login = u128::from(self.login & LOGIN_MASK);
        Checksum(1 << TAG_SHIFT | login << 64 | u128::from(self.content.0.get()))
    }

    pub(crate) fn unpack(Checksum(bits): Checksum) -> Option<Self> {
        (bits >> TAG_SHIFT == 1).then(|| Self {
            login: (bits >> 64) as u64 & LOGIN_MASK,
            content: Digest::new(bits as u64),
        })
    }
}
