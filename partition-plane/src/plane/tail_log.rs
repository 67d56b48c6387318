//! Connects the node's tail log to the plane's groups. When that log fails, the groups flush the
//! ops that they had deferred. When a partition is deleted, its records are released so that the
//! log can drop them.

use biplane_vsr::mutated;

use super::PartitionPlane;
use super::slots::Slot;
use crate::group::Group;
use crate::node::disk::write_backlog::PlaneBacklog;
use crate::node::shared_files::tail_log::{Intake, Relayed, TailContext, TailLog};

impl PartitionPlane {
    /// Runs a step of the tail log. Every step must go through here, so that the groups with
    /// deferred ops flush if the log fails.
    pub(super) fn step_tail_log(
        &mut self,
        step: impl FnOnce(&mut TailLog, &mut TailContext<'_>, &mut PlaneBacklog),
    ) {
        let before = self.cx.files.tail_log.intake();
        self.cx.with_tail_log(step);
        if before != Intake::Failed && self.cx.files.tail_log.intake() == Intake::Failed {
            for deferring in self.cx.deferrals.all() {
                self.call_group(deferring, Group::flush_deferred);
            }
        }
    }

    /// Handles the tail log's messages from the node's other planes (shards). Only one plane writes
    /// the log, so the host relays the others' requests to it, and its status to them.
    pub(super) fn receive_for_tail_log(&mut self, all: Vec<Relayed>) {
        for relayed in all {
            self.step_tail_log(|tail, context, _| tail.receive(relayed, context));
        }
    }

    pub(super) fn tick_tail_log(&mut self) {
        let tail = &mut self.cx.files.tail_log;
        // The inherited records of a deleted partition count as covered, up to the serial number of
        // the last one.
        for incarnation @ (group, _) in tail.recovered_records.deleted() {
            // A group that is being closed may still copy its records into its quarantined folder.
            if !self.closing.contains(&group)
                && let Some(serial) = tail.recovered_records.take(incarnation)
            {
                tail.cover(incarnation, serial);
            }
        }
        self.step_tail_log(TailLog::tick);
    }

    /// Marks the inherited records of deleted partitions. It runs after the [sweep](Self::sweep),
    /// when every existing partition has a slot.
    pub(super) fn sweep_tail_log(&mut self) {
        let inherited = &mut self.cx.files.tail_log.recovered_records;
        for incarnation @ (group, revision) in inherited.incarnations() {
            let is_kept = match self.slots.get(&group) {
                // The deliberate bug `UnopenedRecordsDropped` drops its records.
                Some(Slot::Refused(_)) if mutated!(UnopenedRecordsDropped) => false,
                // The records may belong to the refused folder, although another partition now has
                // its name.
                Some(Slot::Refused(_)) => true,
                slot => slot.and_then(Slot::revision) == Some(revision),
            };
            if !is_kept {
                inherited.mark_deleted(incarnation);
            }
        }
    }
}
