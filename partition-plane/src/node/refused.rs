//! The latest writes that were not accepted.
//!
//! The host may have passed on a client's next send before it learns of a refusal. That send must
//! be refused too, or it would be stored ahead of the repeat.

use std::collections::{BTreeSet, VecDeque};

/// Refusals that a plane remembers.
const REFUSALS_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(crate) struct Refused {
    tokens: BTreeSet<u64>,
    oldest_first: VecDeque<u64>,
}

impl Refused {
    pub(crate) fn note(&mut self, token: u64) {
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
