//! Tracks how far a replica has acknowledged its log, and which holes lie below that point.
//!
//! A replica *skips* an op, and so never acknowledges it, if the op commits before it is durable
//! and verified here. So it may acknowledge ops above a hole. If those entries later became
//! unreadable, a restart would take the hole for the end of the log and nack them. So the
//! superblock must record a commit point that *covers* the hole (is at or above it) before any op
//! above the hole is acknowledged.

use biplane_wire::Op;

use crate::log::{Log, PrepareEntry, Storage, Trust};

#[derive(Debug, Default)]
pub(crate) struct Acknowledged {
    /// Every op up to here was acknowledged or skipped in this view.
    through: Op,
    /// The number of appends to the journal requested so far. Each entry stores this count as its
    /// *append number*, which orders the writes.
    appends: u64,
    /// The highest append number among the ops that were skipped while they were being written.
    late_append: u64,
    /// The last op that was skipped while it was being written.
    late_op: Op,
    /// The highest op that was missing when it was skipped.
    hole: Op,
    /// The commit point that the superblock has to reach.
    commit_to_persist: Op,
}

impl Acknowledged {
    pub(crate) fn through(&self) -> Op {
        self.through
    }

    /// Records that the ops up to `op` need no further acknowledgement.
    pub(crate) fn continue_after(&mut self, op: Op) {
        self.through = op;
    }

    /// Records that the entries from `op` on were removed from the log.
    pub(crate) fn on_truncated(&mut self, op: Op) {
        self.through = self.through.min(Op(op.0 - 1));
    }

    /// Returns the append number for a new entry: the count of appends up to and including its own.
    pub(crate) fn next_append_number(&mut self, is_appended: bool) -> u64 {
        self.appends += u64::from(is_appended);
        self.appends
    }

    /// Skips the next op, which is committed. If it is missing, skips the whole run of missing ops,
    /// up to `limit`.
    pub(crate) fn skip(&mut self, log: &Log, limit: Op) {
        let op = self.through.next();
        let entry = log.entry(op);
        self.through = entry.map_or_else(|| log.end_of_hole(op, limit), |_| op);
        match entry {
            // A verified op is skipped only because it is still being written. It may reach the
            // disk after the ops that follow it.
            Some(entry) if entry.trust == Trust::Verified => {
                self.late_append = self.late_append.max(entry.append_number);
                self.late_op = op;
            }
            _ => self.hole = self.through,
        }
    }

    /// Starts acknowledging above `op` on a backup, and records the highest hole at or below `op`.
    pub(crate) fn start_above(&mut self, mut op: Op, log: &Log, commit_min: Op) {
        self.through = op;
        while op > commit_min && log.entry(op).is_some() {
            op = Op(op.0 - 1);
        }
        if op > commit_min {
            self.hole = self.hole.max(op);
        }
    }

    /// Whether the durable commit point `recorded` covers the holes below `entry`. If not,
    /// [`Self::commit_to_persist`] rises to cover them. An entry of a log that is kept only in
    /// memory needs no record, because no restart reads it.
    pub(crate) fn commit_covers_holes(
        &mut self,
        entry: Option<&PrepareEntry>,
        recorded: Op,
    ) -> bool {
        // The journal writes in order. So a skipped op that was appended before this entry is
        // durable with it, and one that was appended later is still a hole on disk.
        if entry.is_some_and(|entry| entry.append_number < self.late_append) {
            self.hole = self.hole.max(self.late_op);
        }
        let is_in_memory = entry.is_some_and(|entry| entry.storage == Storage::Memory);
        let is_recorded = is_in_memory || self.hole <= recorded;
        if !is_recorded {
            self.commit_to_persist = self.hole;
        }
        is_recorded
    }

    pub(crate) fn commit_to_persist(&self) -> Op {
        self.commit_to_persist
    }

    pub(crate) fn persist_commit_at_least(&mut self, op: Op) {
        self.commit_to_persist = self.commit_to_persist.max(op);
    }

    pub(crate) fn persist_commit_at_most(&mut self, op: Op) {
        self.commit_to_persist = self.commit_to_persist.min(op);
    }
}
