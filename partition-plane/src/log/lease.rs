//! Bounds the offsets that a replica acknowledges before it has synced them, so that the offsets of
//! lost messages are never assigned again.
//!
//! The *lease* is a number of offsets. A replica acknowledges no offset that is more than one lease
//! above its synced messages. Every committed offset is therefore at most one lease beyond what a
//! majority has synced, and so at most one lease beyond the log of the replica that wins the next
//! election. If that new primary may have lost messages, it skips one lease of offsets (an offset
//! jump).
//!
//! A replica with a prepare log acknowledges only synced ops, so it needs no bound. It jumps only
//! after a forced lead.

use std::ops::Range;

use crate::config::options::JUMP_LEASE;
use crate::format::marker::Marker;

#[derive(Debug)]
pub(crate) struct Lease {
    /// The offset up to which the segments are synced.
    start: u64,
    /// The number of offsets in a lease: [`JUMP_LEASE`], or less in a simulation.
    length: u64,
    /// Whether offset jumps are enabled. All peers must understand them.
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

    /// Records that the segments are synced up to this offset.
    pub(crate) fn renew(&mut self, synced_next: u64) {
        self.start = synced_next;
    }

    pub(crate) fn allow_jumps(&mut self, may_jump: bool) {
        self.may_jump = may_jump;
    }

    pub(super) fn is_half_used(&self, next_offset: u64) -> bool {
        next_offset.saturating_sub(self.start) > self.length / 2
    }

    /// Whether the replica may acknowledge a batch with these offsets.
    pub(super) fn covers(&self, batch: Range<u64>) -> bool {
        // The second condition lets a batch that is larger than a lease pass once everything before
        // it is synced.
        batch.end <= self.start.saturating_add(self.length) || batch.start <= self.start
    }

    /// Returns the jump with which a view begins if it may have lost ops, unless jumps are
    /// disabled.
    pub(super) fn jump_from(&self, next_offset: u64) -> Option<Marker> {
        let to = next_offset.saturating_add(self.length);
        self.may_jump.then_some(Marker::Jump { to })
    }

    /// Returns the offsets that a jump to `to` skips.
    pub(crate) fn skipped_by_jump(&self, to: u64) -> Range<u64> {
        to.saturating_sub(self.length)..to
    }
}
