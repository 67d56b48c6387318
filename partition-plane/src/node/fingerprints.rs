//! What the latest requests of a node contained.
//!
//! The deduplication window knows request numbers only. A client that uses a number again for other
//! messages would be told that they are stored. The node that admitted the first request can tell
//! the two apart, for as long as it remembers that request.

use std::collections::VecDeque;

use biplane_wire::{Operation, RoutedRequestHeader, body_seal};

use crate::format::batch::BatchHeader;

/// Requests that a node remembers, over all partitions; 16 bytes each.
pub(crate) const REMEMBERED_MAX: usize = 65_536;

/// Digests of which request it is, and of what it contains.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fingerprint {
    request: u64,
    content: u64,
}

impl Fingerprint {
    /// Of a converted request whose batch is verified and not stamped yet.
    pub(crate) fn of(header: &RoutedRequestHeader, body: &[u8]) -> Self {
        let client = header.client().0;
        let parts = [
            client as u64,
            (client >> 64) as u64,
            header.group().0,
            header.request().0,
        ];
        let mix = |sum: u64, part: u64| {
            (sum ^ part)
                .wrapping_mul(0x9e37_79b9_7f4a_7c15)
                .rotate_left(29)
        };
        let batch =
            BatchHeader::read(body).filter(|_| header.operation() == Operation::SendMessages);
        Self {
            request: parts.into_iter().fold(0, mix),
            // The checksum of a batch covers those of all its messages.
            content: batch.map_or_else(|| body_seal(body).0 as u64, |batch| batch.checksum),
        }
    }
}

/// The fingerprints of the requests that were admitted last.
#[derive(Debug, Default)]
pub(crate) struct Fingerprints {
    admitted: VecDeque<Fingerprint>,
    /// Tick before which no further refusal is logged.
    pub(crate) quiet_until: u64,
}

impl Fingerprints {
    pub(crate) fn note(&mut self, fingerprint: Fingerprint) {
        if self.admitted.len() == REMEMBERED_MAX {
            self.admitted.pop_front();
        }
        self.admitted.push_back(fingerprint);
    }

    /// Whether the same request was admitted with other content.
    pub(crate) fn differs(&self, retry: Fingerprint) -> bool {
        let first = self.admitted.iter().rfind(|it| it.request == retry.request);
        first.is_some_and(|first| first.content != retry.content)
    }
}
