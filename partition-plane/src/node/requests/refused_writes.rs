//! Remembers the tokens of the latest writes that the plane has refused, so that a client's sends
//! stay in order.
//!
//! The host may pass on a client's next send before it learns that the previous one was refused.
//! The next send must be refused too, or it would be stored ahead of the retry of the previous one.

use std::collections::{BTreeSet, VecDeque};

/// The number of refusals that a plane remembers.
const REFUSALS_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(crate) struct RefusedWrites {
    tokens: BTreeSet<u64>,
    oldest_first: VecDeque<u64>,
}

impl RefusedWrites {
    /// Records a refusal, and forgets the oldest one if the set is full.
    pub(crate) fn record(&mut self, token: u64) {
        if !self.tokens.insert(token) {
            return;
        }
        if self.oldest_first.len() == REFUSALS_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.tokens.remove(&oldest);
        }
        self.oldest_first.push_back(token);
    }

    pub(crate) fn contains(&self, token: u64) -> bool {
        self.tokens.contains(&token)
    }
}
