//! Where the tail log meets the plane's groups: those that are gone, and those that hold ops when
//! the log fails.

use biplane_vsr::mutated;

use super::PartitionPlane;
use super::slots::Slot;
use crate::group::Group;
use crate::node::arrears::Debts;
use crate::node::tail::{Intake, Relayed, Surroundings, Tail};

impl PartitionPlane {
    /// The one way to change the status of the log.
    pub(super) fn step_tail(
        &mut self,
        step: impl FnOnce(&mut Tail, &mut Surroundings<'_>, &mut Debts),
    ) {
        let before = self.cx.files.tail.intake();
        self.cx.lend_to_tail(step);
        if before != Intake::Failed && self.cx.files.tail.intake() == Intake::Failed {
            for holder in self.cx.holders.all() {
                self.visit(holder, Group::write_held);
            }
        }
    }

    pub(super) fn receive_for_tail(&mut self, all: Vec<Relayed>) {
        for relayed in all {
            self.step_tail(|tail, around, _| tail.receive(relayed, around));
        }
    }

    pub(super) fn tick_tail(&mut self) {
        let tail = &mut self.cx.files.tail;
        for incarnation @ (group, _) in tail.inherited.gone() {
            // A folder that is being set aside takes its records with it.
            if !self.closing.contains(&group)
                && let Some(serial) = tail.inherited.take(incarnation)
            {
                tail.cover(incarnation, serial);
            }
        }
        self.step_tail(Tail::tick);
    }

    /// After a [sweep](Self::sweep), a record without a log is of a deleted partition.
    pub(super) fn sweep_tail(&mut self) {
        let inherited = &mut self.cx.files.tail.inherited;
        for incarnation @ (group, revision) in inherited.incarnations() {
            let is_kept = match self.slots.get(&group) {
                Some(Slot::Refused(_)) if mutated!(UnopenedRecordsVoided) => false,
                // Its folder may be that of the records, under another partition's name.
                Some(Slot::Refused(_)) => true,
                slot => slot.and_then(Slot::revision) == Some(revision),
            };
            if !is_kept {
                inherited.note_gone(incarnation);
            }
        }
    }
}
