//! Makes the ops that delete or purge partitions safe across a restart.
//!
//! The commit point is not written with every op, so a restarted node may know a lower one than it
//! had. But the partition data that it deleted stays deleted. So a replica applies such an op only
//! once the op is durable in its own log. After a restart, no partition opens until the ops of this
//! kind in the log are applied or truncated.
//!
//! Until then such an op is *unresolved*. The topology (the set of partitions) is called *settled*
//! once no op is unresolved and the node is not recovering.

use biplane_vsr::Status;
use biplane_wire::{Message, Op, Operation, PrepareHeader};

use super::MetadataPlane;
use crate::io::Output;
use crate::state::topology::TopologyChange;

/// Whether executing the operation deletes data of partitions.
fn removes_data(operation: Operation) -> bool {
    matches!(
        operation,
        Operation::DeleteStream
            | Operation::DeleteTopic
            | Operation::DeletePartitions
            | Operation::PurgeStream
            | Operation::PurgeTopic
    )
}

impl MetadataPlane {
    /// Whether a committed prepare must become durable here before it is applied. Otherwise, after
    /// a power cut, this node would not know why the data is gone.
    pub(super) fn waits_for_disk(&self, prepare: &Message) -> bool {
        let header = prepare.header::<PrepareHeader>();
        removes_data(header.operation()) && !self.replica.log().is_durable(header.op())
    }

    /// At boot, finds the last op in the log that deletes data and is not known to be committed.
    /// Partitions stay closed until it is applied or truncated.
    pub(super) fn find_unresolved_deletions<'a>(&mut self, log: impl Iterator<Item = &'a Message>) {
        let applied = self.replica.commit_min();
        let headers = log.map(|prepare| prepare.header::<PrepareHeader>());
        let above = headers
            .filter(|header| removes_data(header.operation()))
            .map(PrepareHeader::op);
        // A node that recovers lost data keeps its partitions closed until the recovery ends.
        let recovering = self.is_recovering().then_some(Op::ZERO);
        // An unreadable record may be such an op.
        let mut ops = (applied.0 + 1..=self.replica.op_head().0).map(Op);
        let unreadable = ops.rfind(|op| !self.replica.log().contains(*op));
        self.unresolved_deletion_op = above
            .chain(unreadable)
            .filter(|op| *op > applied)
            .max()
            .or(recovering);
    }

    /// Whether the host may open the partitions that the state lists.
    ///
    /// The host must wait while the log that was found at boot has ops that delete data and are not
    /// known to be committed. This node may have executed them before it stopped, so a partition
    /// opened now would start empty under the id of one that had messages. Once the ops are applied
    /// or truncated, the plane emits [`TopologyChange::Replaced`]. The host must also wait while
    /// the node is recovering: see [`MetadataPlane::is_recovering`].
    pub fn is_topology_settled(&self) -> bool {
        self.unresolved_deletion_op.is_none()
    }

    /// Tells the host to compare its partitions with the state (`Replaced`), once the deleting ops
    /// found at boot are applied or truncated, and any recovery has ended.
    pub(super) fn announce_settled_topology(&mut self, out: &mut Vec<Output>) {
        let status = self.replica.status();
        // An op above the head has been truncated, so applying up to the head resolves it.
        let reached = |op: Op| status.commit_min >= op.min(status.op_head);
        let is_current = status.status == Status::Normal && !self.is_recovering();
        if self.unresolved_deletion_op.is_some_and(reached) && is_current {
            self.unresolved_deletion_op = None;
            out.push(Output::Topology(TopologyChange::Replaced));
        }
    }
}
