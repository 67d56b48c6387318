//! How far a replica has acknowledged its log, and which holes lie below that.
//!
//! Acknowledgements skip ops that were committed without this replica. If the entries behind such
//! a hole became unreadable, a restart would take the hole for the end of the log and nack them. So
//! the superblock must have a commit point above the hole before they are acknowledged.

use biplane_wire::Op;

use crate::log::{Held, Log, Storage, Trust};

#[derive(Debug, Default)]
pub(crate) struct Acknowledged {
    /// Every op up to here was acknowledged or skipped in this view.
    through: Op,
    /// Appends requested so far.
    appends: u64,
    /// The highest append number among the ops that were skipped while they were being written.
    late_append: u64,
    /// The last such op.
    late_op: Op,
    /// Highest op that was missing when it was skipped.
    hole: Op,
    /// The commit point that the superblock has to reach.
    to_record: Op,
}

impl Acknowledged {
    pub(crate) fn through(&self) -> Op {
        self.through
    }

    /// The ops up to `op` need no further acknowledgement.
    pub(crate) fn continue_after(&mut self, op: Op) {
        self.through = op;
    }

    /// The entries from `op` on have left the log.
    pub(crate) fn cut(&mut self, op: Op) {
        self.through = self.through.min(Op(op.0 - 1));
    }

    /// The number of a new entry: how many appends were requested up to and including its own.
    pub(crate) fn number_entry(&mut self, is_appended: bool) -> u64 {
        self.appends += u64::from(is_appended);
        self.appends
    }

    /// Skips the next op, which is committed, or the run of missing ops from it up to `limit`.
    pub(crate) fn skip(&mut self, log: &Log, limit: Op) {
        let op = self.through.next();
        let held = log.held(op);
        self.through = held.map_or_else(|| log.last_empty(op, limit), |_| op);
        match held {
            // Being written, perhaps behind the ops that follow it.
            Some(held) if held.trust == Trust::Verified => {
                self.late_append = self.late_append.max(held.number);
                self.late_op = op;
            }
            _ => self.hole = self.through,
        }
    }

    /// A backup starts to acknowledge above `op`, whatever it lacks below.
    pub(crate) fn start_above(&mut self, mut op: Op, log: &Log, commit_min: Op) {
        self.through = op;
        while op > commit_min && log.held(op).is_some() {
            op = Op(op.0 - 1);
        }
        if op > commit_min {
            self.hole = self.hole.max(op);
        }
    }

    /// Whether the durable commit point `recorded` covers the holes below `held`. If not,
    /// [`Self::to_record`] rises. An entry in memory needs no record.
    pub(crate) fn check_holes(&mut self, held: Option<&Held>, recorded: Op) -> bool {
        // The journal works in order: what was appended before an entry is durable with it.
        if held.is_some_and(|held| held.number < self.late_append) {
            self.hole = self.hole.max(self.late_op);
        }
        let is_in_memory = held.is_some_and(|held| held.storage == Storage::Memory);
        let is_recorded = is_in_memory || self.hole <= recorded;
        if !is_recorded {
            self.to_record = self.hole;
        }
        is_recorded
    }

    pub(crate) fn to_record(&self) -> Op {
        self.to_record
    }

    pub(crate) fn record_at_least(&mut self, op: Op) {
        self.to_record = self.to_record.max(op);
    }

    pub(crate) fn record_at_most(&mut self, op: Op) {
        self.to_record = self.to_record.min(op);
    }
}
