//! Decides whether a partition was created while this node was up, and so is certainly empty.
//!
//! A node that lost its disk repairs the metadata log from its beginning. It then applies the
//! creation of partitions that its peers have had for a long time, and that it may have had itself.
//! It must not open such a partition as never written: if the node is the primary of the
//! partition's first view, it would lead with an empty log.
//!
//! So a metadata op counts as *new* only if it is above all ops that could have been committed when
//! this node entered its view. The others are *old*. The bound between them depends on how the node
//! entered the view:
//!
//! - It adopted the view, or won the election. The bound is the head of the view's log at that
//!   time, which covers all that the primary had reported as committed.
//! - It is a backup in the view in which it booted. The bound is the first commit point that it
//!   hears from the primary. That primary has been up since the view began, because no replica
//!   leads the same view again after a restart, and no replica has applied more than its commit
//!   point.
//! - It is the primary of the view in which it booted. The bound is its head, because no replica
//!   has been asked to commit anything in that view.
//!
//! Ops that were in flight during a view change count as old. Their partitions then query their
//! peers first, which is the only cost. A bound taken once at boot is unsafe: a node with an empty
//! disk may first hear a stale primary, or take itself for the primary.

use biplane_vsr::Replica;
use biplane_wire::{Op, View};

/// The bound between the old ops and the new ones.
#[derive(Debug)]
pub(super) struct NewOpBound {
    /// The replica's view while its status is Normal.
    view: Option<View>,
    /// Ops up to this one may have been committed before the node entered its view. `None` while
    /// the bound is unknown, and then no op is new.
    last_old_op: Option<Op>,
    /// The topology revision when the replica had first applied all old ops. No partition from
    /// before this boot has a higher one.
    last_old_revision: Option<u64>,
}

impl NewOpBound {
    /// Returns the initial bound for a replica that has just booted.
    pub(super) fn of(replica: &Replica) -> Self {
        Self {
            view: replica.is_normal().then(|| replica.view()),
            last_old_op: replica.is_primary().then(|| replica.op_head()),
            last_old_revision: None,
        }
    }

    /// Whether an op was certainly not committed when this node entered its view.
    pub(super) fn is_new(&self, op: Op) -> bool {
        self.last_old_op.is_some_and(|last_old_op| op > last_old_op)
    }

    /// Records that the state has this topology revision after the op `applied`.
    pub(super) fn record_revision(&mut self, applied: Op, revision: u64) {
        if self.is_new(applied.next()) {
            self.last_old_revision.get_or_insert(revision);
        }
    }

    pub(super) fn last_old_revision(&self) -> Option<u64> {
        self.last_old_revision
    }

    /// Resets the bound if the replica has entered or left a view. Call it after every step of the
    /// replica.
    pub(super) fn on_replica_step(&mut self, replica: &Replica) {
        let view = replica.is_normal().then(|| replica.view());
        if self.view != view {
            self.view = view;
            self.last_old_op = view.map(|_| replica.op_head());
        }
    }

    /// Records the commit point of the view's primary. Only the first one sets the bound.
    pub(super) fn on_primary_commit(&mut self, commit: Op) {
        if self.view.is_some() {
            self.last_old_op.get_or_insert(commit);
        }
    }
}
