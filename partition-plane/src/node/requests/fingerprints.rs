//! Remembers a hash of the content of the latest writes to a node's partitions.
//!
//! A partition detects duplicates only by their request numbers. Without these hashes, a client
//! that reused a number for other messages would be told that they are stored.
//!
//! A *scope* is a pair of values within which a client's request numbers are unique. For an applied
//! request, these are a number from `new_scope` and the user id. For a request that a view change
//! has canceled, they are the group id and the session.

use std::collections::VecDeque;

use crate::format::fingerprint::ContentDigest;

/// The number of requests that a node remembers across all partitions. Each uses 16 bytes.
pub const REMEMBERED_MAX: usize = 65_536;

/// A hash of the values that identify a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RequestKey(u64);

impl RequestKey {
    /// Hashes a client's id and request number with the `scope` in which its numbers are unique.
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

/// The content hashes of the latest requests: their fingerprints without the login. A hash is
/// `None` if the prepare carried none and this node has not computed it, for example because the
/// messages are encrypted.
#[derive(Debug, Default)]
pub(crate) struct Fingerprints {
    latest: VecDeque<(RequestKey, Option<ContentDigest>)>,
    /// The number of calls of `new_scope` so far.
    scopes: u64,
    /// Whether each prepare carries the fingerprint of its request. Otherwise replicas compute the
    /// hash themselves.
    pub(crate) are_in_prepares: bool,
    /// The tick before which no further warning about a reused request number is logged.
    pub(crate) next_warning_at: u64,
}

impl Fingerprints {
    /// Returns a new number for the scopes of an unbroken run of applied ops. It counts down from
    /// the top of the range, so it differs from every group id. A group takes a new one after it
    /// was deleted or replaced by a state transfer, so that no request is taken for the retry of
    /// one whose effect may be gone.
    pub(crate) fn new_scope(&mut self) -> u64 {
        self.scopes += 1;
        !self.scopes
    }

    pub(crate) fn record(&mut self, key: RequestKey, content: Option<ContentDigest>) {
        if self.latest.len() == REMEMBERED_MAX {
            self.latest.pop_front();
        }
        self.latest.push_back((key, content));
    }

    /// Returns all content hashes that were recorded for a key, newest first.
    pub(crate) fn contents(&self, key: RequestKey) -> impl Iterator<Item = Option<ContentDigest>> {
        let latest = self.latest.iter().rev();
        latest.filter_map(move |(recorded, content)| (*recorded == key).then_some(*content))
    }
}
