//! The commit point: what is applied here, what is known to be committed, and what the superblock
//! may say of it.

use biplane_wire::{Checksum, Op, PrepareHeader};

use crate::config::Boot;
use crate::mutation::mutated;

/// The highest applied op.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Applied {
    pub(crate) op: Op,
    /// Identity of its prepare, when known.
    pub(crate) identity: Option<Checksum>,
    /// Its header where state was installed without the prepare: the `DoViewChange` of an idle
    /// group must be able to name it.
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
    /// `max` as far as it concerns the log of the log view. A commit point learned from a later
    /// log says nothing about the entries of this one.
    logged: Op,
    /// The same for the log view that is in the superblock, or being written to it.
    recorded: Op,
}

impl CommitPoint {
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

    /// The next op was applied.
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

    /// The plane's state is the result of `applied`, without having applied the ops up to it.
    pub(crate) fn install(&mut self, applied: Applied) {
        self.applied = applied;
    }

    /// Supplies the identity of the applied op, unless it is known.
    pub(crate) fn identify(&mut self, identity: Option<Checksum>) {
        self.applied.identity = self.applied.identity.or(identity);
    }

    /// `op` is committed; whether that is new.
    pub(crate) fn raise(&mut self, op: Op) -> bool {
        let is_raised = op > self.max;
        if is_raised {
            self.max = op;
        }
        is_raised
    }

    /// Takes back what is committed above `head`, for a log that an operator has chosen.
    pub(crate) fn cap(&mut self, head: Op) {
        self.max = self.max.min(head);
    }

    /// Sets `commit_max` for a view that need not have all that was committed before it.
    pub(crate) fn reset(&mut self, op: Op) {
        self.max = op;
        self.logged = self.logged.min(op);
    }

    /// The replica holds the log of its log view, so `commit_max` is true of that log.
    pub(crate) fn note_log_complete(&mut self) {
        self.logged = self.max;
    }

    /// The log view is in the superblock, or being written to it.
    pub(crate) fn note_log_view_recorded(&mut self) {
        self.recorded = self.logged;
    }

    /// The commit point to record with the current log view.
    pub(crate) fn of_log_view(&self) -> Op {
        self.logged
    }

    /// The one to record with the older log view that the superblock still has.
    pub(crate) fn of_recorded_log_view(&self) -> Op {
        match mutated!(LaterCommitRecorded) {
            true => self.logged,
            false => self.recorded,
        }
    }
}
