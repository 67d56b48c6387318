//! What a test has done to its nodes, and so whether offsets may have jumped.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

/// What a partition of a cluster skips after a possible loss.
pub(crate) const JUMP: u64 = 2_000_000;

/// Clones share one record. The default permits no jump.
#[derive(Debug, Clone, Default)]
pub(crate) struct Outages(Arc<Mutex<History>>);

#[derive(Debug, Default)]
struct History {
    were_down: BTreeSet<usize>,
    /// No majority has been running all the time.
    has_lost_majority: bool,
    may_have_forgotten: bool,
    has_forced_lead: bool,
}

impl Outages {
    /// These of so many `nodes` are down.
    pub(crate) fn note_down(&self, down: impl Iterator<Item = usize>, nodes: usize) {
        let mut history = self.0.lock().unwrap();
        history.were_down.extend(down);
        history.has_lost_majority = nodes > 1 && 2 * history.were_down.len() >= nodes;
    }

    /// A node has crashed, lost its folder, or been given an order of `biplane recover`.
    pub(crate) fn note_forgetting(&self) {
        self.0.lock().unwrap().may_have_forgotten = true;
    }

    /// A node has been given the order `recover force-lead`.
    pub(crate) fn record_forced_lead(&self) {
        self.0.lock().unwrap().has_forced_lead = true;
    }

    /// Whether a `persisted` partition may have jumped too.
    #[allow(dead_code, reason = "benchmarks share this module")]
    pub(crate) fn has_forced_lead(&self) -> bool {
        self.0.lock().unwrap().has_forced_lead
    }

    /// The offset that a message would have without jumps.
    ///
    /// # Errors
    /// It lies behind a jump for which the test has given no cause.
    pub(crate) fn position(&self, offset: u64) -> Result<u64, String> {
        let history = self.0.lock().unwrap();
        if offset < JUMP || history.has_lost_majority && history.may_have_forgotten {
            Ok(offset % JUMP)
        } else {
            Err(format!("offset {offset} has jumped after only {history:?}"))
        }
    }

    /// Whether a poll from position `from` returns the message at `offset` only because it began in
    /// a gap.
    #[allow(dead_code, reason = "benchmarks share this module")]
    pub(crate) fn precedes(&self, offset: u64, from: u64) -> bool {
        offset >= JUMP && self.position(offset).is_ok_and(|position| position < from)
    }
}
