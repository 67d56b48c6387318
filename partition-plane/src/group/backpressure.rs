//! Decides which prepares a backup drops, as if they were lost. It has no other way to slow the
//! primary. Repair fetches them when the disk has caught up, or has space again.

use biplane_wire::{Operation, PrepareHeader, ReplicaFrame};

use super::Group;
use crate::node::context::Context;
use crate::node::disk::backup_throttle::space_for;

impl Group {
    /// Whether `frame` is a prepare that this replica, as a backup, cannot take now.
    #[inline]
    pub(super) fn drops_prepare(&self, frame: &ReplicaFrame, cx: &mut Context) -> bool {
        let (ReplicaFrame::Prepare(it) | ReplicaFrame::RepairPrepare(it)) = frame else {
            return false;
        };
        !self.part.replica.is_primary()
            && (self.storage.flusher.is_overfull(cx)
                || cx.disk.compresses && !self.takes_space(frame, it.header(), cx))
    }

    /// Asks the [throttle](crate::node::disk::backup_throttle) for the space that a prepare needs.
    fn takes_space(&self, frame: &ReplicaFrame, prepare: &PrepareHeader, cx: &mut Context) -> bool {
        let part = &self.part;
        let is_known = part.replica.log().checksum(prepare.op()) == Some(prepare.frame.checksum())
            || prepare.op() <= part.replica.commit_min();
        if prepare.operation() != Operation::SendMessages || is_known {
            return true;
        }
        let throttle = &mut cx.disk.backup_throttle;
        // New prepares above a hole would leave nothing for the repair that fills it.
        let is_new = matches!(frame, ReplicaFrame::Prepare(_));
        if throttle.is_active() && is_new && part.first_missing_op(prepare.op()) < prepare.op() {
            return false;
        }
        let has_prepare_log = part.spec.options.needs_prepare_log();
        throttle.try_take(space_for(prepare.frame.size().into(), has_prepare_log))
    }
}
