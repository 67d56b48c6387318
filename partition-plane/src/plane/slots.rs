//! The life cycle of a group on this node: opening, updating, closing, and opening again as another
//! incarnation (spec chapter 06 sections 2.2 and 2.4). A group's [`Slot`] names its phase.
//!
//! ```text
//! Reading ─► (MarkingAmnesic) ─► Opening ─► (Registering) ─► Running ─► Closing
//!    └─► Refused                                                           └─► next incarnation
//! ```
//!
//! A group that closes may still have disk requests in flight. Its folder is moved or removed only
//! after the last of them completes, so that a late write cannot land in the folder of the next
//! incarnation.

use biplane_journal::{DiskCompletion, DiskOp, DiskPath};
use biplane_vsr::Unready;
use biplane_wire::{GroupId, ReplicaFrame};

use super::PartitionPlane;
use super::calls::NextCall;
use super::shared_files::FolderCheck;
use crate::config::log::DurabilityChange;
use crate::config::options::LossCause;
use crate::config::spec::GroupSpec;
use crate::format::paths::{self, Paths};
use crate::format::removal::RemovalReason;
use crate::group::Group;
use crate::node::context::Context;
use crate::node::disk::io_sequence::{IoSequence, Progress};
use crate::node::disk::queues::Queues;
use crate::node::io::Output;
use crate::node::shared_files::rows::RegistryRow;
use crate::recovery::orphan_folders::Disposal;
use crate::recovery::{Recovered, RecoveryOutcome};
use crate::storage::opening::Opening;

/// A group in one of its phases. The variants are boxed, because there are tens of thousands of
/// slots and every input looks one up.
pub(super) enum Slot {
    /// A recovery job reads its folder, or will.
    Reading(Box<Reading>),
    /// It may have lost data. Nothing is written for it until the registry marks it as amnesic.
    MarkingAmnesic(Box<(GroupSpec, Recovered)>),
    /// Its files are being created or cleaned up.
    Opening(Box<Opening>),
    /// Its files are ready, and it waits for its entry in the registry to be durable.
    Registering(Box<Opening>),
    /// It takes part in replication.
    Running(Box<Group>),
    /// Its files cannot be used: requests are refused, files stay as they are.
    Refused(Box<Refused>),
    /// It has been closed, and waits for its disk requests and then for its folder's removal.
    Closing(Box<Closing>),
}

/// A group that waits for its recovery job.
pub(super) struct Reading {
    /// What metadata says now; `None` once the partition is deleted.
    pub(super) spec: Option<GroupSpec>,
    /// The incarnation that the job reads was closed: its folder is removed, not opened.
    pub(super) is_closed: bool,
    /// Whether the partition is being created right now.
    pub(super) is_new: bool,
    /// The tick at which it was queued.
    pub(super) began: u64,
    /// Partitions created up to this topology revision may have run here before the node lost its
    /// data. It is the value at that tick, since a later one says nothing about this folder.
    pub(super) may_have_run_through: u64,
}

impl Reading {
    /// Whether to park a frame. Heartbeats of existing groups are dropped: they repeat anyway, and
    /// at boot they would use up the parking limits.
    pub(super) fn parks(&self, frame: &ReplicaFrame) -> bool {
        self.is_new || !matches!(frame, ReplicaFrame::Commit(_))
    }
}

/// Why a group does not run.
pub(super) enum Refusal {
    /// Its files cannot be used.
    Unusable,
    /// Its files cannot be read or written now. The text has the path and the error.
    Unavailable(String),
    /// The partition has run on this node, and its folder is gone or is not its own.
    DirectoryMissing,
    /// The directory was missing. The replica is being marked as amnesic, and the folder is then
    /// read once more.
    Refilling,
}

/// A group that stays closed.
pub(super) struct Refused {
    pub(super) spec: GroupSpec,
    pub(super) refusal: Refusal,
    /// The first and last tick of the period in which this node has heard the group's primary, with
    /// no pause as long as a heartbeat timeout.
    pub(super) primary_heard: Option<(u64, u64)>,
    /// Whether the folder is removed or quarantined if the group is closed.
    pub(super) disposal: Disposal,
}

impl Refused {
    fn unready(&self) -> Unready {
        match self.refusal {
            Refusal::Unusable => Unready::Unusable,
            Refusal::Unavailable(_) => Unready::Unavailable,
            Refusal::DirectoryMissing => Unready::DirectoryMissing,
            Refusal::Refilling => Unready::Refilling,
        }
    }
}

/// A group that is closing.
pub(super) struct Closing {
    queues: Queues,
    /// The group had no files of its own.
    was_dormant: bool,
    /// The incarnation that is opened afterwards, if any.
    next: Option<GroupSpec>,
    /// If set, the group opens again with this recovery result, which keeps or quarantines the
    /// folder. Otherwise `disposal` applies.
    reopens: Option<Recovered>,
    disposal: Disposal,
    /// The segments that were quarantined after a torn write. A deletion covers them too.
    torn_folders: Vec<DiskPath>,
    removal: Option<IoSequence>,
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

impl Slot {
    pub(super) fn running(&self) -> Option<&Group> {
        match self {
            Self::Running(group) => Some(group),
            _ => None,
        }
    }

    /// Returns the partition's metadata, or `None` if it is deleted and no new incarnation follows.
    pub(super) fn spec(&self) -> Option<&GroupSpec> {
        match self {
            Self::Reading(reading) => reading.spec.as_ref(),
            Self::MarkingAmnesic(marking) => Some(&marking.0),
            Self::Opening(opening) | Self::Registering(opening) => Some(&opening.spec),
            Self::Running(group) => Some(&group.part().spec),
            Self::Refused(refused) => Some(&refused.spec),
            Self::Closing(closing) => closing.next.as_ref(),
        }
    }

    /// Returns the revision of the incarnation that owns the folder, unless the folder is being
    /// removed.
    pub(super) fn revision(&self) -> Option<u64> {
        match self {
            Self::Closing(closing) if closing.reopens.is_none() => None,
            _ => self.spec().map(|spec| spec.created_revision),
        }
    }

    /// Whether polls wait for this group to open.
    pub(super) fn parks_polls(&self) -> bool {
        match self {
            Self::Reading(reading) => !reading.is_closed,
            slot => matches!(slot, Self::Opening(_) | Self::Registering(_)),
        }
    }

    /// Returns why the group is not ready. Creating or deleting a topic does not make a node
    /// unready, unless the disk takes longer for it than a heartbeat timeout.
    pub(super) fn unready(&self, cx: &Context) -> Option<Unready> {
        let is_recent = |began: u64| cx.now - began <= u64::from(cx.timers.heartbeat);
        match self {
            Self::Running(group) => {
                // A backup that waits too long for its files lags, but the frames that would show
                // it are parked.
                let lag = group
                    .is_late_creating_files(cx.now)
                    .then_some(Unready::Lagging);
                group.unready().or(lag)
            }
            Self::Refused(refused) => Some(refused.unready()),
            Self::Reading(it) if it.is_new && !it.is_closed && is_recent(it.began) => None,
            Self::Opening(it) | Self::Registering(it)
                if it.spec.is_new && !it.is_failing() && is_recent(it.began) =>
            {
                None
            }
            _ => self.spec().map(|_| Unready::Opening),
        }
    }

    /// Handles a tick for a group that is opening or closing.
    pub(super) fn tick(&mut self, cx: &mut Context) {
        match self {
            Self::Opening(opening) => opening.tick(cx),
            Self::Closing(closing) => closing.removal.iter_mut().for_each(|it| it.tick(cx)),
            _ => {}
        }
    }
}

impl PartitionPlane {
    /// Opens or updates the partition that `spec` describes, or replaces its previous incarnation.
    pub(super) fn open(&mut self, spec: GroupSpec, recovered: Recovered) {
        let revision = |slot: &Slot| slot.spec().map(|known| known.created_revision);
        match self.slots.get(&spec.group).map(revision) {
            _ if spec.group.unpack().is_none() => {}
            None => self.begin_opening(spec, recovered),
            Some(Some(known)) if known == spec.created_revision => self.update_spec(spec),
            // `recovered` describes the old incarnation's folder, which is removed. The new one
            // starts empty.
            Some(_) => self.close(spec.group, Some(spec)),
        }
    }

    pub(super) fn begin_opening(&mut self, spec: GroupSpec, mut recovered: Recovered) {
        let group = spec.group;
        let cx = &mut self.cx;
        // A folder that the registry lacks may be left from an interrupted removal.
        cx.files.mark_leftovers_stale(&spec, &mut recovered);
        if spec.is_new && recovered.outcome == RecoveryOutcome::Stale {
            // Any rows with this revision describe the stale folder of another partition.
            cx.files.remove_rows(group, spec.created_revision);
            cx.files.submit_requested(cx.now, &mut cx.out);
        }
        match self.loss_detector.check(&spec, &mut recovered, cx) {
            FolderCheck::MayOpen => {}
            FolderCheck::MarkingAmnesic => {
                return self
                    .set_transitional(group, Slot::MarkingAmnesic(Box::new((spec, recovered))));
            }
            FolderCheck::DirectoryMissing => {
                let reason = match recovered.disposal {
                    Disposal::Remove => format!(
                        "{}, or its entry in streams/dormant.superblocks if it was never written",
                        Unready::DirectoryMissing
                    ),
                    Disposal::Quarantine(_) => {
                        "the directory is of another history or partition".to_owned()
                    }
                };
                cx.out.push(Output::Fenced { group, reason });
                self.refuse(spec, Refusal::DirectoryMissing);
                return self.set_disposal(group, recovered.disposal);
            }
        }
        if let Some(reason) = recovered.refusal().map(str::to_owned) {
            cx.out.push(Output::Fenced { group, reason });
        }
        if let RecoveryOutcome::Unavailable { reason } = recovered.outcome {
            return self.refuse(spec, Refusal::Unavailable(reason));
        }
        let row = cx.files.dormant.row(group, spec.created_revision);
        let queues = self.new_queues(group);
        let Some(opening) = Opening::start(spec.clone(), recovered, row, queues, &mut self.cx)
        else {
            self.queue_owners.remove(&queues);
            return self.refuse(spec, Refusal::Unusable);
        };
        // A dormant group runs as soon as its row is durable.
        let wanted = opening.row;
        self.set_transitional(group, Slot::Opening(Box::new(opening)));
        match (wanted, row) {
            (Some(_), Some(_)) => self.start_running(group),
            (Some(wanted), None) => self.cx.files.dormant.put(group, wanted),
            (None, _) => {}
        }
    }

    fn set_transitional(&mut self, group: GroupId, slot: Slot) {
        self.opening_or_closing.insert(group);
        self.slots.insert(group, slot);
    }

    fn new_queues(&mut self, group: GroupId) -> Queues {
        self.next_slot += 1;
        let queues = Queues::of_slot(self.next_slot);
        self.queue_owners.insert(queues, group);
        queues
    }

    /// Starts a group whose files are ready, or first writes its entry in the registry.
    pub(super) fn start_running(&mut self, group: GroupId) {
        let Some(Slot::Opening(opening) | Slot::Registering(opening)) = self.slots.remove(&group)
        else {
            unreachable!("only a group that opens begins to run");
        };
        let spec = opening.spec.clone();
        let cx = &mut self.cx;
        let end = opening.recovered.segments.last().map(|last| last.next);
        let next_offset = (!cx.has_peers()).then(|| end.unwrap_or(0));
        // A single node also reserves offsets in its registry row, and the row is outdated when
        // that reservation must be renewed.
        let known = cx.files.registry.row(group, spec.created_revision);
        let Some(known) = known.filter(|it| !it.is_outdated(next_offset, &cx.options)) else {
            cx.files.registry.put(
                group,
                RegistryRow::for_member(&spec, next_offset, &cx.options),
            );
            return self.set_transitional(group, Slot::Registering(opening));
        };
        self.opening_or_closing.remove(&group);
        self.closed_groups.remove(&group);
        if opening.row.is_none() {
            cx.files.dormant.remove(group, spec.created_revision);
        }
        if opening.recovered.segments.iter().any(|it| it.size > 0) {
            self.scrub.on_opened(group);
        }
        let mut running = match Group::open(*opening, known, cx) {
            Ok(running) => Box::new(running),
            Err(reason) => {
                let reason = reason.to_string();
                cx.out.push(Output::Fenced { group, reason });
                return self.refuse(spec, Refusal::Unusable);
            }
        };
        let next = NextCall::of(&mut running, cx);
        self.slots.insert(group, Slot::Running(running));
        self.reschedule(group, next);
        for replica in self.cx.peers.disconnected().iter() {
            self.call_group(group, |group, cx| group.on_link_change(replica, false, cx));
        }
        // Replay the commands, requests and frames that were parked for the group.
        self.release_waiting(group);
        // If the node is stopping, write this group's final checkpoint now. Otherwise the next
        // start would take the checkpoint of the previous stop for that of this one.
        if self.handovers.is_stopping {
            self.call_group(group, Group::flush_all);
        }
    }

    /// Checks that `spec` keeps the durability policies of the incarnation that it updates.
    pub(super) fn check_durability(&self, spec: &GroupSpec) -> Result<(), DurabilityChange> {
        let known = self.slots.get(&spec.group).and_then(Slot::spec);
        match known.filter(|known| known.created_revision == spec.created_revision) {
            Some(known) if !known.options.has_durability_of(&spec.options) => {
                Err(DurabilityChange { group: spec.group })
            }
            _ => Ok(()),
        }
    }

    /// Applies new metadata to a group in any phase, unless it changes a durability policy.
    pub(super) fn update_spec(&mut self, spec: GroupSpec) {
        if let Err(error) = self.check_durability(&spec) {
            return tracing::error!(%error, "an update is refused");
        }
        match self.slots.get_mut(&spec.group) {
            Some(Slot::Running(_)) => {
                self.call_group(spec.group, |group, cx| group.update(spec, cx));
            }
            Some(Slot::Reading(it)) => update_next(&mut it.spec, spec),
            Some(Slot::MarkingAmnesic(it)) => it.0 = spec,
            Some(Slot::Opening(it) | Slot::Registering(it)) => it.spec = spec,
            Some(Slot::Refused(it)) => it.spec = spec,
            Some(Slot::Closing(it)) => update_next(&mut it.next, spec),
            None => {}
        }
    }

    /// Closes a group because its partition was deleted, or replaced by the incarnation `next`.
    pub(super) fn close(&mut self, group: GroupId, next: Option<GroupSpec>) {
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
    pub(super) fn begin_closing(
        &mut self,
        group: GroupId,
        (queues, was_dormant): (Option<Queues>, bool),
        next: Option<GroupSpec>,
        reopens: Option<Recovered>,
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

    pub(super) fn set_disposal(&mut self, group: GroupId, disposal: Disposal) {
        match self.slots.get_mut(&group) {
            Some(Slot::Closing(closing)) => closing.disposal = disposal,
            Some(Slot::Refused(refused)) => refused.disposal = disposal,
            _ => {}
        }
    }

    /// Handles a disk completion for a group that is opening or closing.
    pub(super) fn on_slot_disk(&mut self, group: GroupId, queues: Queues, done: &DiskCompletion) {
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
    pub(super) fn reopen_diverged_groups(&mut self) {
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
                self.reopen(group, recovered);
            }
        }
    }

    /// Closes a running group, and opens it again once its disk requests have completed.
    fn reopen(&mut self, group: GroupId, recovered: Recovered) {
        if let Some(Slot::Running(running)) = self.slots.get_mut(&group) {
            running.close(&mut self.cx);
            let mut spec = running.part().spec.clone();
            let queues = running.part().queues;
            spec.is_new = false;
            self.begin_closing(group, (Some(queues), false), Some(spec), Some(recovered));
        }
    }

    /// Advances the closing groups whose disk requests have all completed.
    pub(super) fn advance_closing(&mut self) {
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
        if let Some(spec) = closing.next {
            let nothing = Recovered::empty(RecoveryOutcome::Absent);
            self.begin_opening(spec, closing.reopens.unwrap_or(nothing));
        }
    }
}

/// Updates the spec that is opened next, if any, but keeps its `is_new`.
fn update_next(next: &mut Option<GroupSpec>, spec: GroupSpec) {
    if let Some(next) = next {
        let is_new = next.is_new;
        *next = GroupSpec { is_new, ..spec };
    }
}

#[cfg(test)]
mod tests;
