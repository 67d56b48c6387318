//! The life cycle of a group on this node: opening, updating, closing, and opening again as another
//! incarnation (spec chapter 06 sections 2.2 and 2.4). A group's [`Slot`] names its phase.
//!
//! ```text
//! Reading ─► (MarkingAmnesic) ─► Opening ─► (Registering) ─► Running ─► Closing
//!    └─► Refused                                                           └─► next incarnation
//! ```

mod closing;

use biplane_vsr::Unready;
use biplane_wire::{GroupId, ReplicaFrame};

pub(super) use self::closing::Closing;
use super::PartitionPlane;
use super::calls::NextCall;
use super::shared_files::FolderCheck;
use crate::config::log::DurabilityChange;
use crate::config::spec::GroupSpec;
use crate::group::Group;
use crate::node::context::Context;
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
                    .is_late_writing_files(cx.now)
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
        let spec = recovered.replica_spec(spec);
        self.conversions.record(&spec);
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
            Some(known) if !known.may_become(spec) => Err(DurabilityChange { group: spec.group }),
            _ => Ok(()),
        }
    }

    /// Applies new metadata to a group in any phase, unless it changes a durability policy.
    pub(super) fn update_spec(&mut self, spec: GroupSpec) {
        if let Err(error) = self.check_durability(&spec) {
            return tracing::error!(%error, "an update is refused");
        }
        self.conversions.record(&spec);
        match self.slots.get_mut(&spec.group) {
            Some(Slot::Running(_)) => {
                self.call_group(spec.group, |group, cx| group.update(spec, cx));
            }
            Some(Slot::Reading(it)) => update_next(&mut it.spec, spec),
            Some(Slot::MarkingAmnesic(it)) => it.0.update(spec),
            Some(Slot::Opening(it) | Slot::Registering(it)) => it.spec.update(spec),
            Some(Slot::Refused(it)) => it.spec = spec,
            Some(Slot::Closing(it)) => update_next(&mut it.next, spec),
            None => {}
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
