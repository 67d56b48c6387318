//! Closes a group, and then removes its folder or opens it again.
//!
//! A group that closes may still have disk requests in flight. Its folder is moved or removed only
//! after the last of them completes, so that a late write cannot land in the folder of the next
//! incarnation.

use biplane_journal::{DiskCompletion, DiskOp, DiskPath};
use biplane_wire::GroupId;

use super::Slot;
use crate::config::options::LossCause;
use crate::config::spec::GroupSpec;
use crate::format::paths::{self, Paths};
use crate::format::removal::RemovalReason;
use crate::group::Group;
use crate::node::context::Context;
use crate::node::disk::io_sequence::{IoSequence, Progress};
use crate::node::disk::queues::Queues;
use crate::plane::PartitionPlane;
use crate::recovery::orphan_folders::Disposal;
use crate::recovery::{Recovered, RecoveryOutcome};

/// A group that is closing.
pub(in crate::plane) struct Closing {
    queues: Queues,
    /// The group had no files of its own.
    was_dormant: bool,
    /// The incarnation that is opened afterwards, if any.
    pub(super) next: Option<GroupSpec>,
    /// If set, the group opens again: with this recovery result, which quarantines the folder, or
    /// else with a new one. Otherwise `disposal` applies.
    pub(super) reopens: Option<Option<Recovered>>,
    disposal: Disposal,
    /// The segments that were quarantined after a torn write. A deletion covers them too.
    torn_folders: Vec<DiskPath>,
    pub(super) removal: Option<IoSequence>,
}

impl Closing {
    /// Returns the disk operations that remove or quarantine the folder.
    fn steps(&self, group: GroupId, paths: &Paths, cx: &Context) -> Vec<DiskOp> {
        let dir = paths.dir().clone();
        let mut steps = Vec::new();
        match self.disposal {
            // The folder has at most some half-created files, without views or messages.
            Disposal::Remove if self.was_dormant => {
                return vec![RemovalReason::Deleted.remove_tree(dir)];
            }
            Disposal::Remove => {
                let torn = self.torn_folders.iter().cloned();
                steps.extend(torn.map(|path| RemovalReason::Deleted.remove_tree(path)));
                steps.extend(RemovalReason::Deleted.remove_folder(paths, cx.unique_number()))
            }
            Disposal::Quarantine(number) => {
                // Keep the partition's tail log records with the quarantined folder.
                steps.extend(
                    cx.files
                        .tail_log
                        .recovered_records
                        .copy_to_folder(group, paths),
                );
                steps.push(RemovalReason::Foreign.move_away(dir, paths.quarantine_dir(number)));
                steps.push(paths::sync_dir(paths.parent()));
            }
        }
        if !cx.has_peers() {
            let kept = paths::kept_commits(paths.dir());
            steps.splice(..0, kept.map(|it| RemovalReason::Deleted.remove_file(it)));
        }
        // The kept writes, and the file that records their existence.
        let kept = [
            paths::kept_writes_flag_file(&paths.kept_writes()),
            paths.kept_writes(),
        ];
        steps.splice(
            ..0,
            kept.map(|file| RemovalReason::Deleted.remove_file(file)),
        );
        steps
    }
}

impl PartitionPlane {
    /// Closes a group because its partition was deleted, or replaced by the incarnation `next`.
    pub(in crate::plane) fn close(&mut self, group: GroupId, next: Option<GroupSpec>) {
        // Parked items may belong to either incarnation, so drop them. Clients retry their
        // requests, and repair fetches the prepares.
        self.refuse_waiting(group);
        self.cx.incarnation_guard.forget(group);
        self.cx.barriers.forget(group);
        self.cx.surveys.forget(group);
        if next.is_none() {
            self.cx.folder_owners.forget(group);
            self.cx.disk.set_preallocating(group, false);
            // Forget the topic's settings.
            self.cx.retention.set_rolls_early(group, false);
            self.cx.retention.set_strict(group, false);
            self.record_spread(group, false);
        }
        self.refused_groups.remove(&group);
        let Some(slot) = self.slots.get_mut(&group) else {
            return;
        };
        // Frames of the closed incarnation may still arrive, and look like those of a new one.
        self.closed_groups.insert(group);
        if let Slot::Reading(reading) = slot {
            reading.is_closed = true;
            reading.spec = next;
            return;
        }
        if let Some(revision) = slot.revision() {
            self.cx.files.remove_rows(group, revision);
        }
        let disposal = match slot {
            Slot::MarkingAmnesic(marking) => marking.1.disposal,
            Slot::Refused(refused) => refused.disposal,
            _ => Disposal::Remove,
        };
        let (queues, was_dormant) = match slot {
            Slot::Running(running) => {
                // On a full disk this removes the segments at once, to free their space.
                running.remove_segments_for_space(RemovalReason::Deleted, &mut self.cx);
                running.close(&mut self.cx);
                (Some(running.part().queues), running.is_dormant())
            }
            Slot::Opening(it) | Slot::Registering(it) => (Some(it.queues), it.row.is_some()),
            Slot::Closing(closing) => {
                closing.next = next;
                closing.reopens = None;
                return;
            }
            _ => (None, false),
        };
        self.begin_closing(group, (queues, was_dormant), next, None);
        self.set_disposal(group, disposal);
    }

    /// Replaces the slot of a group, which may have used `queues`, by one that closes.
    pub(in crate::plane) fn begin_closing(
        &mut self,
        group: GroupId,
        (queues, was_dormant): (Option<Queues>, bool),
        next: Option<GroupSpec>,
        reopens: Option<Option<Recovered>>,
    ) {
        let queues = queues.unwrap_or_else(|| self.new_queues(group));
        let torn_folders = self.running(group).map(Group::torn_folders);
        let closing = Closing {
            queues,
            was_dormant,
            next,
            reopens,
            disposal: Disposal::Remove,
            torn_folders: torn_folders.unwrap_or_default(),
            removal: None,
        };
        // The group no longer counts towards the limit on concurrent elections, nor as active.
        self.cx.budgets.elections.forget(group);
        self.active.remove(&group);
        self.closing.insert(group);
        self.set_transitional(group, Slot::Closing(Box::new(closing)));
        self.update_watches(group);
    }

    pub(in crate::plane) fn set_disposal(&mut self, group: GroupId, disposal: Disposal) {
        match self.slots.get_mut(&group) {
            Some(Slot::Closing(closing)) => closing.disposal = disposal,
            Some(Slot::Refused(refused)) => refused.disposal = disposal,
            _ => {}
        }
    }

    /// Handles a disk completion for a group that is opening or closing.
    pub(in crate::plane) fn on_slot_disk(
        &mut self,
        group: GroupId,
        queues: Queues,
        done: &DiskCompletion,
    ) {
        let cx = &mut self.cx;
        match self.slots.get_mut(&group) {
            Some(Slot::Opening(opening)) if opening.queues == queues => {
                let is_ready = opening.on_disk(done, cx);
                if is_ready {
                    self.start_running(group);
                }
            }
            Some(Slot::Closing(closing)) if closing.queues == queues => {
                let Some(removal) = &mut closing.removal else {
                    return;
                };
                // The folder has its new name, so the next partition need not wait for its removal.
                if let Some(step) = removal.failed_removal_of_renamed_folder(done) {
                    self.remove_in_background(vec![step]);
                    self.finish_closing(group);
                } else if removal.complete(done, "removing a partition", cx) == Progress::Done {
                    self.finish_closing(group);
                }
            }
            _ => {}
        }
    }

    /// Closes the diverged groups, to quarantine their folders and open them again. This runs on a
    /// tick and not in the step that found the divergence, whose frames were correct when it sent
    /// them.
    pub(in crate::plane) fn reopen_diverged_groups(&mut self) {
        for (group, reason) in self.cx.findings.take_resets() {
            if let Some(Slot::Running(running)) = self.slots.get(&group) {
                running
                    .part()
                    .report_loss(LossCause::Diverged, &mut self.cx);
                let number = self.cx.unique_number();
                let reason = reason.to_string();
                let mut recovered =
                    Recovered::empty(RecoveryOutcome::Quarantine { number, reason });
                recovered.superblock.record = running.storage().superblock.latest();
                self.reopen(group, Some(recovered));
            }
        }
    }

    /// Closes a running group, and opens it again once its disk requests have completed.
    pub(in crate::plane) fn reopen(&mut self, group: GroupId, recovered: Option<Recovered>) {
        if let Some(Slot::Running(running)) = self.slots.get_mut(&group) {
            running.close(&mut self.cx);
            let mut spec = running.part().spec.clone();
            let queues = running.part().queues;
            spec.is_new = false;
            self.begin_closing(group, (Some(queues), false), Some(spec), Some(recovered));
        }
    }

    /// Advances the closing groups whose disk requests have all completed.
    pub(in crate::plane) fn advance_closing(&mut self) {
        let is_quiet = |group: &GroupId| match self.slots.get(group) {
            Some(Slot::Closing(it)) => {
                it.removal.is_none() && !self.open_disk_requests.contains_key(&it.queues)
            }
            _ => false,
        };
        let quiet: Vec<GroupId> = self.closing.iter().copied().filter(is_quiet).collect();
        for group in quiet {
            match (self.slots.get_mut(&group), group.unpack().map(Paths::new)) {
                (Some(Slot::Closing(closing)), Some(paths)) if closing.reopens.is_none() => {
                    let steps = closing.steps(group, &paths, &self.cx);
                    let removal = IoSequence::start_removal(closing.queues, steps, &mut self.cx);
                    closing.removal = Some(removal);
                }
                _ => self.finish_closing(group),
            }
        }
    }

    fn finish_closing(&mut self, group: GroupId) {
        let Some(Slot::Closing(closing)) = self.slots.remove(&group) else {
            return;
        };
        self.queue_owners.remove(&closing.queues);
        self.closing.remove(&group);
        self.opening_or_closing.remove(&group);
        let nothing = || Recovered::empty(RecoveryOutcome::Absent);
        match (closing.next, closing.reopens) {
            (Some(spec), Some(None)) => self.queue_reading(spec),
            (Some(spec), read) => self.begin_opening(spec, read.flatten().unwrap_or_else(nothing)),
            (None, _) => {}
        }
    }
}

#[cfg(test)]
mod tests;
