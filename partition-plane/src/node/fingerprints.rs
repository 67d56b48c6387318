//! What the latest writes of a node's partitions contained.
//!
//! The deduplication window knows request numbers only. A client that uses a number again for other
//! messages would be told that they are stored.

use std::collections::VecDeque;

use crate::format::fingerprint::Digest;

/// Requests that a node remembers, over all partitions; 16 bytes each.
pub const REMEMBERED_MAX: usize = 65_536;

/// A hash of what identifies a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RequestKey(u64);

impl RequestKey {
    /// `scope` says where the client's numbers count.
    pub(crate) fn new(client: u128, number: u64, scope: [u64; 2]) -> Self {
        let mix = |sum: u64, part: u64| {
            (sum ^ part)
                .wrapping_mul(0x9e37_79b9_7f4a_7c15)
                .rotate_left(29)
        };
        let parts = [client as u64, (client >> 64) as u64, number];
        Self(parts.into_iter().chain(scope).fold(0, mix))
    }
}

/// The content of the latest requests; `None` where this node cannot know it.
#[derive(Debug, Default)]
pub(crate) struct Fingerprints {
    latest: VecDeque<(RequestKey, Option<Digest>)>,
    histories: u64,
    /// See [`crate::Features::fingerprints`].
    pub(crate) are_logged: bool,
    /// Tick before which no further refusal is logged.
    pub(crate) quiet_until: u64,
}

impl Fingerprints {
    /// A number for an unbroken run of applied ops, which is no group's id. What a group held
    /// before it was deleted or replaced by a transfer must confirm nothing.
    pub(crate) fn begin_history(&mut self) -> u64 {
        self.histories += 1;
        !self.histories
    }

    pub(crate) fn note(&mut self, key: RequestKey, content: Option<Digest>) {
        if self.latest.len() == REMEMBERED_MAX {
            self.latest.pop_front();
        }
        self.latest.push_back((key, content));
    }

    /// All that was noted under a key, newest first.
    pub(crate) fn contents(&self, key: RequestKey) -> impl Iterator<Item = Option<Digest>> {
        let latest = self.latest.iter().rev();
        latest.filter_map(move |(noted, content)| (*noted == key).then_some(*content))
    }
}
