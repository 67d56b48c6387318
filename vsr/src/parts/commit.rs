//! Tracks a replica's commit point: the highest applied op, the highest op known to be committed,
//! and the commit point that may be written to the superblock.
//!
//! The last two can differ. A commit point is valid only for the log that it was learned from, so
//! it must not be stored with an older log view, whose log may have other prepares at those ops.

use biplane_wire::{Checksum, Op, PrepareHeader};

use crate::config::Boot;
use crate::mutation::mutated;

/// The highest applied op.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Applied {
    pub(crate) op: Op,
    /// The identity of its prepare, if known.
    pub(crate) identity: Option<Checksum>,
    /// Its header, if the state was installed without the prepare, as by a state transfer. The
    /// `DoViewChange` of an idle group must include that header.
    pub(crate) header: Option<PrepareHeader>,
}

impl Applied {
    pub(crate) const NOTHING: Self = Self {
        op: Op::ZERO,
        identity: Some(Checksum::ZERO),
        header: None,
    };
}

/// `commit_min` and `commit_max` of one replica.
#[derive(Debug)]
pub(crate) struct CommitPoint {
    applied: Applied,
    max: Op,
    /// The highest value of `max` that is valid for the log of the current log view. A commit point
    /// learned from a later log says nothing about the entries of this one.
    logged: Op,
    /// The value of `logged` for the log view that is in the superblock, or being written to it.
    recorded: Op,
}

impl CommitPoint {
    /// Starts from `boot`, the state that was recovered from disk.
    pub(crate) fn new(boot: &Boot) -> Self {
        let max = boot.commit_max.max(boot.commit_min);
        Self {
            applied: Applied {
                op: boot.commit_min,
                identity: boot.commit_min_checksum,
                header: None,
            },
            max,
            logged: max,
            recorded: max,
        }
    }

    pub(crate) fn applied(&self) -> &Applied {
        &self.applied
    }

    pub(crate) fn max(&self) -> Op {
        self.max
    }

    /// Records that the next op was applied.
    pub(crate) fn apply(&mut self, op: Op, identity: Option<Checksum>) {
        assert!(
            op == self.applied.op.next(),
            "ops are applied one after the other"
        );
        assert!(op <= self.max, "only committed ops are applied");
        self.applied.op = op;
        self.applied.identity = identity;
        self.applied.header = None;
    }

    /// Records that the plane's state is the result of `applied`, although the ops were not applied
    /// one by one.
    pub(crate) fn install(&mut self, applied: Applied) {
        self.applied = applied;
    }

    /// Sets the identity of the applied op, unless it is already known.
    pub(crate) fn set_applied_identity(&mut self, identity: Option<Checksum>) {
        self.applied.identity = self.applied.identity.or(identity);
    }

    /// Records that `op` is committed. Returns whether the commit point rose.
    pub(crate) fn raise(&mut self, op: Op) -> bool {
        let is_raised = op > self.max;
        if is_raised {
            self.max = op;
        }
        is_raised
    }

    /// Lowers the commit point to at most `head`, when an operator forces this replica to lead.
    pub(crate) fn cap(&mut self, head: Op) {
        self.max = self.max.min(head);
    }

    /// Sets `commit_max` for a view that may lack ops that were committed before it.
    pub(crate) fn reset(&mut self, op: Op) {
        self.max = op;
        self.logged = self.logged.min(op);
    }

    /// Records that the replica has the whole log of its log view, so `commit_max` is valid for
    /// that log.
    pub(crate) fn on_log_complete(&mut self) {
        self.logged = self.max;
    }

    /// Records that the log view is in the superblock, or being written to it.
    pub(crate) fn on_log_view_recorded(&mut self) {
        self.recorded = self.logged;
    }

    /// Returns the commit point to record with the current log view.
    pub(crate) fn of_log_view(&self) -> Op {
        self.logged
    }

    /// Returns the commit point to record with the older log view that the superblock still has.
    pub(crate) fn of_recorded_log_view(&self) -> Op {
        // The mutation records the newer log's commit point with the older log view.
        if mutated!(LaterCommitRecorded) {
            self.logged
        } else {
            self.recorded
        }
    }
}
