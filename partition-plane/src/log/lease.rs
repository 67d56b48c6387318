//! The offsets that a replica may acknowledge before it has synced them, and the jump over them.
//!
//! A replica acknowledges no offset that lies a whole lease above what it has synced. Every
//! committed offset is therefore within a lease of the synced end of a majority, and so of the log
//! of whoever wins the next election. That primary jumps by a lease.

use std::ops::Range;

use crate::config::options::JUMP_LEASE;
use crate::format::marker::Marker;

#[derive(Debug)]
pub(crate) struct Lease {
    /// The offset up to which the segments are synced.
    start: u64,
    /// [`JUMP_LEASE`], or less in a simulation.
    length: u64,
    may_jump: bool,
}

impl Default for Lease {
    fn default() -> Self {
        Self::new(JUMP_LEASE)
    }
}

impl Lease {
    pub(crate) fn new(length: u64) -> Self {
        Self {
            start: 0,
            length,
            may_jump: false,
        }
    }

    /// The segments are synced up to this offset.
    pub(crate) fn renew(&mut self, synced_next: u64) {
        self.start = synced_next;
    }

    pub(crate) fn allow_jumps(&mut self, may_jump: bool) {
        self.may_jump = may_jump;
    }

    pub(super) fn is_half_used(&self, next_offset: u64) -> bool {
        next_offset.saturating_sub(self.start) > self.length / 2
    }

    pub(super) fn covers(&self, batch: Range<u64>) -> bool {
        // One that is larger than a lease could never go otherwise.
        batch.end <= self.start.saturating_add(self.length) || batch.start <= self.start
    }

    /// What a view that may have lost ops begins with.
    pub(super) fn jump_from(&self, next_offset: u64) -> Option<Marker> {
        let to = next_offset.saturating_add(self.length);
        self.may_jump.then_some(Marker::Jump { to })
    }

    /// The offsets that a jump to `to` skips.
    pub(crate) fn skipped(&self, to: u64) -> Range<u64> {
        to.saturating_sub(self.length)..to
    }
}
