//! Committed topology against the groups that run here: open, bring up to date, close, open
//! again under another incarnation (chapter 06 sections 2.2 and 2.4).
//!
//! A group that ends leaves requests at the disk behind. Its folder is moved or removed only
//! after the last of them is answered: a late write must not land in the folder of the next
//! incarnation.

use biplane_journal::{DiskCompletion, DiskOp};
use biplane_vsr::Unready;
use biplane_wire::GroupId;

use crate::context::{Context, Queues};
use crate::group::Group;
use crate::io::{GroupSpec, Output, Outputs, PollQuery, PollReply};
use crate::opening::Opening;
use crate::options::{Loss, LossCause};
use crate::parking::{Parked, refuse_without_group};
use crate::paths::Paths;
use crate::plane::PartitionPlane;
use crate::recovery::{Recovered, Verdict};
use crate::recovery_job::Reading;
use crate::script::{Progress, Script};
use crate::status;

/// A group in one of its phases. Small: there are tens of thousands, and they are looked up all
/// the time.
pub(crate) enum Slot {
    /// A recovery job reads its folder, or will.
    Reading(Box<Reading>),
    /// It may have forgotten; nothing is written for it before the registry says so.
    Marking(Box<(GroupSpec, Recovered)>),
    /// Its files are being brought in order.
    Opening(Box<Opening>),
    /// It takes part.
    Running(Box<Group>),
    /// Its files cannot be used: requests are refused, files stay as they are.
    Refused {
        spec: Box<GroupSpec>,
        reason: Unready,
    },
    /// It ended; its folder is about to go.
    Closing(Box<Closing>),
}

/// A group that ended.
pub(crate) struct Closing {
    queues: Queues,
    paths: Paths,
    /// The group had no files of its own.
    was_dormant: bool,
    /// What comes of the folder once the disk is quiet.
    then: Then,
    script: Option<Script>,
}

enum Then {
    /// Remove the folder, then open what metadata names now, if anything.
    Remove { next: Option<GroupSpec> },
    /// Open the same partition again, on its files or with these set aside.
    Reopen {
        spec: GroupSpec,
        recovered: Box<Recovered>,
    },
}

impl Closing {
    /// Whether the partition is gone for good.
    pub(crate) fn is_removal(&self) -> bool {
        matches!(self.then, Then::Remove { next: None })
    }
}

impl Slot {
    /// What metadata says of the partition, unless its folder is being removed.
    fn spec(&self) -> Option<&GroupSpec> {
        match self {
            Self::Reading(reading) => reading.spec.as_ref(),
            Self::Marking(waiting) => Some(&waiting.0),
            Self::Opening(opening) => Some(&opening.spec),
            Self::Running(running) => Some(&running.spec),
            Self::Refused { spec, .. } => Some(spec),
            Self::Closing(closing) => match &closing.then {
                Then::Reopen { spec, .. } => Some(spec),
                Then::Remove { .. } => None,
            },
        }
    }

    /// Its incarnation.
    pub(crate) fn revision(&self) -> Option<u64> {
        self.spec().map(|spec| spec.created_revision)
    }

    /// Ten milliseconds passed for a group that does not run.
    pub(crate) fn tick(&mut self, context: &mut Context<'_>) {
        match self {
            Self::Opening(opening) => opening.tick(context),
            Self::Closing(closing) => {
                if let Some(script) = &mut closing.script {
                    script.tick(context);
                }
            }
            Self::Reading(_) | Self::Marking(_) | Self::Running(_) | Self::Refused { .. } => {}
        }
    }
}

impl PartitionPlane {
    /// Every group that was opened and not closed: those that run, those whose files are still
    /// being brought in order, and those that were refused. What metadata no longer names of them
    /// is to be closed.
    pub fn opened_groups(&self) -> impl Iterator<Item = GroupId> + '_ {
        let is_wanted = |slot: &Slot| match slot {
            Slot::Closing(closing) => !closing.is_removal(),
            slot => slot.spec().is_some(),
        };
        let slots = self.slots.iter();
        slots.filter_map(move |(group, slot)| is_wanted(slot).then_some(*group))
    }

    /// Metadata names a partition.
    pub(crate) fn open(&mut self, spec: GroupSpec, recovered: Recovered, out: &mut Outputs) {
        let group = spec.group;
        if group.unpack().is_none() {
            return;
        }
        match self.slots.get(&group).map(Slot::revision) {
            None => self.begin_opening(spec, recovered, out),
            Some(Some(known)) if known == spec.created_revision => self.update(spec, out),
            // The folder that was read is the one that goes: the group starts without it.
            Some(_) => self.close(group, Some(spec), out),
        }
    }

    pub(crate) fn begin_opening(
        &mut self,
        spec: GroupSpec,
        recovered: Recovered,
        out: &mut Outputs,
    ) {
        let group = spec.group;
        let mut recovered = self.heed_damage(&spec, recovered);
        let is_marked = self.known(&spec).is_some_and(|known| known.is_amnesic);
        if !is_marked && self.has_forgotten(&spec, &recovered) {
            return self.mark_amnesic(spec, recovered);
        }
        if let Some(reserved) = self.missing_directory(&spec, &recovered) {
            if !self.node.options.force_lead.includes(group) {
                let reason = Unready::DirectoryMissing.to_string();
                out.push(Output::Fenced { group, reason });
                return self.refuse(spec, Unready::DirectoryMissing, out);
            }
            recovered.offset_floor = reserved;
            self.losses.push(Loss {
                group,
                cause: LossCause::DirectoryLost,
                next_offset: reserved,
            });
        }
        self.heed_views(&spec, &mut recovered);
        let queues = self.new_queues(group);
        if let Some(reason) = recovered.refusal() {
            let reason = reason.to_owned();
            out.push(Output::Fenced { group, reason });
        }
        let line = self.shared.line(group, spec.created_revision);
        if self.may_be_dormant(&spec, &recovered, line) {
            return self.open_dormant(spec, line, queues, out);
        }
        let (slots, mut context) = self.parts(out);
        let Some(opening) = Opening::start(spec.clone(), recovered, line, queues, &mut context)
        else {
            self.owners.remove(&queues);
            return self.refuse(spec, Unready::Unusable, out);
        };
        slots.insert(group, Slot::Opening(Box::new(opening)));
        self.unsettled.insert(group);
    }

    /// The group cannot run, and its files stay as they are.
    fn refuse(&mut self, spec: GroupSpec, reason: Unready, out: &mut Outputs) {
        let (group, spec) = (spec.group, Box::new(spec));
        self.slots.insert(group, Slot::Refused { spec, reason });
        self.refused.insert(group);
        self.deferred.remove(&group);
        self.refuse_parked(group, out);
    }

    /// New options, purge generation or deletion watermark.
    pub(crate) fn update(&mut self, spec: GroupSpec, out: &mut Outputs) {
        let group = spec.group;
        match self.slots.get_mut(&group) {
            Some(Slot::Running(_)) => {
                self.visit(group, out, |group, context| group.update(spec, context));
            }
            Some(Slot::Reading(reading)) => {
                if let Some(known) = &mut reading.spec {
                    *known = spec;
                }
            }
            Some(Slot::Opening(opening)) => opening.spec = spec,
            Some(Slot::Marking(waiting)) => waiting.0 = spec,
            Some(Slot::Refused { spec: known, .. }) => **known = spec,
            Some(Slot::Closing(closing)) => {
                if let Then::Reopen { spec: known, .. } = &mut closing.then {
                    *known = spec;
                }
            }
            None => {}
        }
    }

    /// The partition is gone, or is another incarnation now.
    pub(crate) fn close(&mut self, group: GroupId, next: Option<GroupSpec>, out: &mut Outputs) {
        // What is parked may be of either incarnation: requests are asked for again, prepares
        // are repaired.
        self.refuse_parked(group, out);
        self.strangers.forget(group);
        self.refused.remove(&group);
        if self.slots.contains_key(&group) {
            self.retired.insert(group);
        }
        self.deferred.remove(&group);
        if let Some(Slot::Reading(reading)) = self.slots.get_mut(&group) {
            (reading.is_closed, reading.spec) = (true, next);
            return refuse_polls(std::mem::take(&mut reading.polls), out);
        }
        let Some(slot) = self.slots.remove(&group) else {
            return;
        };
        if let Some(spec) = slot.spec() {
            self.unregister(spec);
            self.forget_line(group, spec.created_revision);
        }
        let then = Then::Remove { next };
        let mut was_dormant = false;
        let (queues, paths) = match slot {
            Slot::Running(mut running) => {
                let (_, mut context) = self.parts(out);
                context.provider.forget(group);
                running.refuse_all(&mut context);
                was_dormant = running.home().is_line();
                (running.queues(), running.paths().clone())
            }
            Slot::Opening(opening) => {
                refuse_polls(opening.polls, out);
                was_dormant = opening.line.is_some();
                (opening.queues, opening.paths)
            }
            Slot::Closing(mut closing) => {
                closing.then = then;
                self.slots.insert(group, Slot::Closing(closing));
                return;
            }
            Slot::Reading(_) | Slot::Marking(_) | Slot::Refused { .. } => {
                let Some(key) = group.unpack() else {
                    return;
                };
                (self.new_queues(group), Paths::new(key))
            }
        };
        self.begin_closing(group, queues, paths, was_dormant, then);
    }

    /// Removes the folder of a group that was closed while a recovery job read it.
    pub(crate) fn remove_unopened(
        &mut self,
        spec: &GroupSpec,
        is_absent: bool,
        next: Option<GroupSpec>,
    ) {
        let group = spec.group;
        let Some(key) = group.unpack() else {
            return;
        };
        self.unregister(spec);
        self.forget_line(group, spec.created_revision);
        let queues = self.new_queues(group);
        self.begin_closing(
            group,
            queues,
            Paths::new(key),
            is_absent,
            Then::Remove { next },
        );
    }

    fn new_queues(&mut self, group: GroupId) -> Queues {
        self.next_slot += 1;
        let queues = Queues::of_slot(self.next_slot);
        self.owners.insert(queues, group);
        queues
    }

    fn begin_closing(
        &mut self,
        group: GroupId,
        queues: Queues,
        paths: Paths,
        was_dormant: bool,
        then: Then,
    ) {
        let closing = Closing {
            queues,
            paths,
            was_dormant,
            then,
            script: None,
        };
        self.unfile(group);
        self.unsettled.insert(group);
        self.closing.insert(group);
        self.slots.insert(group, Slot::Closing(Box::new(closing)));
    }

    fn refuse_parked(&mut self, group: GroupId, out: &mut Outputs) {
        for parked in self.parking.take(group) {
            if let Parked::Request { token, request, .. } = parked {
                refuse_without_group(token, &request, out);
            }
        }
    }

    /// A completion for the group that owns its queue.
    pub(crate) fn slot_disk(
        &mut self,
        group: GroupId,
        queues: Queues,
        done: DiskCompletion,
        out: &mut Outputs,
    ) {
        let is_running = |slot: &Slot| match slot {
            Slot::Running(running) => running.queues() == queues,
            _ => false,
        };
        if self.slots.get(&group).is_some_and(is_running) {
            self.visit(group, out, |group, context| group.on_disk(done, context));
            return;
        }
        let (slots, mut context) = self.parts(out);
        match slots.get_mut(&group) {
            Some(Slot::Opening(opening)) if opening.queues == queues => {
                let is_ready = opening.on_disk(done, &mut context);
                if is_ready {
                    self.run(group, out);
                }
            }
            Some(Slot::Closing(closing)) if closing.queues == queues => {
                let Some(script) = &mut closing.script else {
                    return;
                };
                if script.complete(done.token, &done.result, &mut context) == Progress::Done {
                    self.finish_closing(group, out);
                }
            }
            _ => {}
        }
    }

    /// The files are in order: the group takes part from here on.
    pub(crate) fn run(&mut self, group: GroupId, out: &mut Outputs) {
        if !self.register(group) {
            return;
        }
        let Some(Slot::Opening(opening)) = self.slots.remove(&group) else {
            return;
        };
        self.unsettled.remove(&group);
        self.retired.remove(&group);
        let seed = self.seed;
        let mut opening = opening;
        let polls = std::mem::take(&mut opening.polls);
        let spec = opening.spec.clone();
        if opening.line.is_none() {
            self.forget_line(group, spec.created_revision);
        }
        let (slots, mut context) = self.parts(out);
        match Group::open(*opening, seed, &mut context) {
            Ok(mut running) => {
                let prospect = running.prospect(&mut context);
                slots.insert(group, Slot::Running(Box::new(running)));
                self.file(group, &prospect);
            }
            Err(reason) => {
                out.push(Output::Fenced { group, reason });
                self.refuse(spec, Unready::Unusable, out);
            }
        }
        self.introduce_peers(group, out);
        self.run_deferred(group, out);
        for (token, query) in polls {
            self.poll(token, group, query, out);
        }
        self.release_parked(group, out);
    }

    /// What waited for the group, in the order of arrival. Some of it may have to wait again.
    pub(crate) fn release_parked(&mut self, group: GroupId, out: &mut Outputs) {
        for parked in self.parking.take(group) {
            match parked {
                Parked::Request { token, request, .. } => self.submit(token, group, request, out),
                Parked::Frame { from, frame } => self.frame(from, frame, out),
            }
        }
    }

    /// Takes groups down that asked to start over. On a tick, not in the step that found the
    /// reason: what that step sent was true when it was sent.
    pub(crate) fn take_resets(&mut self, out: &mut Outputs) {
        for (group, reason) in std::mem::take(&mut self.resets) {
            let Some(running) = self.running(group) else {
                continue;
            };
            let number = self.wall_micros().max(self.now());
            let recovered = Recovered {
                superblock: running.promises(),
                ..Recovered::bare(Verdict::SetAside { number, reason })
            };
            self.reopen(group, recovered, out);
        }
        for group in std::mem::take(&mut self.restarts) {
            if let Some(running) = self.running(group).filter(|it| it.may_restart()) {
                self.reopen(group, running.recovered(), out);
            }
        }
    }

    /// Moves closing groups on whose disk requests are all answered.
    pub(crate) fn settle_slots(&mut self, out: &mut Outputs) {
        if self.closing.is_empty() {
            return;
        }
        let quiet = |group: &GroupId| match self.slots.get(group) {
            Some(Slot::Closing(closing)) => {
                closing.script.is_none() && !self.outstanding.contains_key(&closing.queues)
            }
            _ => false,
        };
        let quiet: Vec<GroupId> = self.closing.iter().copied().filter(quiet).collect();
        for group in quiet {
            self.start_removal(group, out);
        }
    }

    /// Takes a running group down, to be opened again when the disk is quiet.
    fn reopen(&mut self, group: GroupId, recovered: Recovered, out: &mut Outputs) {
        let Some(Slot::Running(mut running)) = self.slots.remove(&group) else {
            return;
        };
        let (_, mut context) = self.parts(out);
        context.provider.forget(group);
        running.refuse_all(&mut context);
        let (queues, paths) = (running.queues(), running.paths().clone());
        let spec = GroupSpec {
            is_new: false,
            ..running.spec.clone()
        };
        let recovered = Box::new(recovered);
        self.begin_closing(
            group,
            queues,
            paths,
            false,
            Then::Reopen { spec, recovered },
        );
    }

    fn start_removal(&mut self, group: GroupId, out: &mut Outputs) {
        let (slots, mut context) = self.parts(out);
        let Some(Slot::Closing(closing)) = slots.get_mut(&group) else {
            return;
        };
        match &closing.then {
            Then::Remove { .. } => {
                let path = closing.paths.dir().clone();
                let parent = closing.paths.parent();
                let mut steps = vec![DiskOp::RemoveTree { path }];
                // Of a dormant group at most an attempt to make its files is left, without a
                // promise in it, and perhaps not even the folder above.
                if !closing.was_dormant {
                    steps.push(DiskOp::SyncDir { path: parent });
                }
                let queue = closing.queues.files();
                closing.script = Some(Script::start(queue, steps, &mut context));
            }
            Then::Reopen { .. } => self.finish_closing(group, out),
        }
    }

    fn finish_closing(&mut self, group: GroupId, out: &mut Outputs) {
        let Some(Slot::Closing(closing)) = self.slots.remove(&group) else {
            return;
        };
        self.owners.remove(&closing.queues);
        self.closing.remove(&group);
        self.unsettled.remove(&group);
        match closing.then {
            Then::Remove { next: None } => {}
            Then::Remove { next: Some(spec) } => {
                self.begin_opening(spec, Recovered::bare(Verdict::Absent), out);
            }
            Then::Reopen { spec, recovered } => self.begin_opening(spec, *recovered, out),
        }
    }
}

fn refuse_polls(polls: Vec<(u64, PollQuery)>, out: &mut Outputs) {
    for (token, _) in polls {
        let reply = PollReply::refused(status::NOT_ACCEPTED);
        out.push(Output::PollReply { token, reply });
    }
}
