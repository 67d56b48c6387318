//! A set of partition groups with their group commit and their recovery.
//!
//! A shard borrows nothing and knows neither metadata nor connections. Requests, questions and
//! topology reach it as owned values and leave it the same way, so it can move to another thread.

use std::collections::{BTreeMap, BTreeSet};

use biplane_journal::{
    DiskCompletion, DiskRequest, DiskView, GroupCommit, GroupCommitConfig, Overlay, QueueId, Replay,
};
use biplane_partition_plane::{
    self as plane, ConsumerKey, GroupSpec, Loss, PartitionPlane, PartitionStats, RecoveryJob,
    RecoveryResult, SealedEnd,
};
use biplane_wire::{Command, GroupId, ReplicaId};

use super::export::{Exported, Task};

pub(super) enum Input {
    Plane(plane::Input),
    /// A client's request, which waits up to `wait_ticks` for its group to open.
    Request {
        token: u64,
        group: GroupId,
        wait_ticks: u64,
        input: plane::Input,
    },
    Ask(u64, Question),
    Export(u64, Box<Task>),
    Tick {
        wall_micros: u64,
        is_cut_off: bool,
        is_disk_full: bool,
    },
    Disk(DiskCompletion),
    Open(Partition),
    Close(GroupId),
    /// These are all groups. Those created up to this revision may have lost data here.
    Replace(Vec<Partition>, u64),
    /// Stream, topic and id of a deleted consumer group, whose offsets are to be deleted.
    ForgetConsumerGroup(u32, u32, u32),
    Recovered(Recovered),
    /// A quorum has lost its links to this peer.
    Gone(ReplicaId),
    BeginStop,
    /// Starts one write for all that was gathered, and the next recovery.
    EndOfBatch,
}

/// What metadata says of a partition, and whether its topic has `preallocate_segments`.
pub(super) type Partition = (GroupSpec, bool);

pub(super) enum Output {
    Plane(plane::Output),
    /// The group of the request with this token did not open in time.
    Unavailable(u64),
    Answer(u64, Answer),
    Exported(u64, Exported),
    Recover(Recovery),
    Lost(Loss),
}

/// What the rest of the node needs to know of partitions.
pub(super) enum Question {
    Stats(Vec<GroupId>),
    Primary(GroupId),
    /// Where this many sealed segments end.
    SealedEnd(GroupId, u32),
    /// Which of these consumer groups were served beyond their stored offset.
    InFlight(Vec<Claim>),
}

/// A consumer group at one partition.
pub(super) struct Claim {
    pub(super) group: GroupId,
    pub(super) consumer_group: u32,
    /// Without an owner, what was served holds up no member and is forgotten.
    pub(super) is_owned: bool,
}

#[derive(Debug)]
pub(super) enum Answer {
    Stats(BTreeMap<GroupId, PartitionStats>),
    Primary(GroupId, Option<ReplicaId>),
    SealedEnd(GroupId, SealedEnd),
    /// Partitions and consumer groups, in the order asked.
    InFlight(Vec<(GroupId, u32)>),
}

/// Partition folders to read.
#[derive(Debug)]
pub struct Recovery {
    job: Box<RecoveryJob>,
    /// Writes that are still in the redo files alone.
    overlay: Overlay,
}

/// What a [`Recovery`] found.
#[derive(Debug)]
pub struct Recovered(Box<RecoveryResult>);

impl Recovery {
    /// Reads the folders. Blocks on the disk.
    pub fn run(self, disk: &dyn DiskView) -> Recovered {
        Recovered(Box::new(self.job.run(&self.overlay.view(disk))))
    }
}

/// A request whose group is not open yet.
struct Held {
    token: u64,
    deadline: u64,
    input: plane::Input,
}

pub(super) struct Shard {
    plane: PartitionPlane,
    /// Gathers the synced writes of all groups.
    commit: GroupCommit,
    /// In order of arrival.
    held: BTreeMap<GroupId, Vec<Held>>,
    /// Questions wait while folders are read: until then partitions would count as empty.
    questions: Vec<(u64, Question)>,
    reading: Reading,
    tick: u64,
    plane_out: Vec<plane::Output>,
    disk_out: Vec<DiskRequest>,
}

/// Whether partition folders remain to be read. One recovery runs at a time.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reading {
    Idle,
    Wanted,
    Running,
}

impl Shard {
    pub(super) fn new(plane: PartitionPlane, config: GroupCommitConfig, replay: Replay) -> Self {
        let mut disk_out = Vec::new();
        Self {
            plane,
            commit: GroupCommit::open(config, replay, &mut disk_out),
            held: BTreeMap::new(),
            questions: Vec::new(),
            reading: Reading::Idle,
            tick: 0,
            plane_out: Vec::new(),
            disk_out,
        }
    }

    pub(super) fn plane(&self) -> &PartitionPlane {
        &self.plane
    }

    pub(super) fn set_wall_clock(&mut self, wall_micros: u64) {
        self.plane.set_wall_clock(wall_micros);
    }

    pub(super) fn plane_mut(&mut self) -> &mut PartitionPlane {
        &mut self.plane
    }

    pub(super) fn owns(&self, queue: QueueId) -> bool {
        self.plane.owns(queue)
    }

    pub(super) fn step(&mut self, input: Input, out: &mut Vec<Output>) {
        match input {
            Input::Plane(input) => self.step_plane(input),
            Input::Request {
                token,
                group,
                wait_ticks,
                input,
            } => {
                if wait_ticks == 0 || self.plane.replica(group).is_some() {
                    self.step_plane(input);
                } else {
                    let deadline = self.tick + wait_ticks;
                    let held = Held {
                        token,
                        deadline,
                        input,
                    };
                    self.held.entry(group).or_default().push(held);
                }
            }
            Input::Ask(token, question) => self.questions.push((token, question)),
            Input::Export(number, task) => {
                let answer = task.run(number, &mut self.plane, &mut self.plane_out);
                out.extend(answer.map(|it| Output::Exported(number, it)));
            }
            Input::Tick {
                wall_micros,
                is_cut_off,
                is_disk_full,
            } => {
                self.tick += 1;
                self.plane.set_cut_off(is_cut_off, &mut self.plane_out);
                self.plane.set_disk_full(is_disk_full, &mut self.plane_out);
                self.step_plane(plane::Input::Tick { wall_micros });
                self.settle(out);
                self.commit.tick(&mut self.disk_out);
                let now = self.tick;
                self.refuse_held(|_, held| now >= held.deadline, out);
            }
            Input::Disk(completion) => self.commit.complete(completion, &mut self.disk_out),
            Input::Open(spec) => self.open(spec),
            Input::Close(group) => {
                // The id may come back as another topic, with other permissions.
                self.refuse_held(|id, _| id == group, out);
                self.step_plane(plane::Input::CloseGroup { group });
            }
            Input::Replace(specs, refilled_revision) => {
                self.refuse_held(|_, _| true, out);
                self.replace(specs, refilled_revision);
            }
            Input::ForgetConsumerGroup(stream, topic, id) => {
                let groups = self.plane.opened_groups();
                let groups = groups.filter(|group| {
                    group
                        .unpack()
                        .is_some_and(|key| (key.stream, key.topic) == (stream, topic))
                });
                for group in groups.collect::<Vec<GroupId>>() {
                    let key = ConsumerKey::Group(id);
                    self.step_plane(plane::Input::ForgetOffset { group, key });
                }
            }
            Input::Recovered(Recovered(result)) => {
                self.reading = Reading::Wanted;
                self.plane.finish_recovery(*result, &mut self.plane_out);
            }
            Input::Gone(peer) => self.plane.note_gone(peer, &mut self.plane_out),
            Input::BeginStop => self.plane.begin_stop(&mut self.plane_out),
            Input::EndOfBatch => {
                self.commit.flush(&mut self.disk_out);
                out.extend(self.take_recovery().map(Output::Recover));
            }
        }
        self.settle(out);
    }

    /// The next folders to read, unless a recovery is running.
    pub(super) fn take_recovery(&mut self) -> Option<Recovery> {
        if self.reading != Reading::Wanted {
            return None;
        }
        self.reading = Reading::Idle;
        let job = Box::new(self.plane.take_recovery_job()?);
        self.reading = Reading::Running;
        let overlay = self.commit.overlay();
        Some(Recovery { job, overlay })
    }

    fn step_plane(&mut self, input: plane::Input) {
        self.plane.step(input, &mut self.plane_out);
    }

    /// Opening a running group of the same incarnation only updates it.
    fn open(&mut self, (spec, is_preallocating): Partition) {
        self.plane.set_preallocating(spec.group, is_preallocating);
        self.plane.begin_open(spec, &mut self.plane_out);
        if self.reading == Reading::Idle {
            self.reading = Reading::Wanted;
        }
    }

    fn replace(&mut self, specs: Vec<Partition>, refilled_revision: u64) {
        self.plane.set_refilled_revision(refilled_revision);
        let wanted: BTreeSet<GroupId> = specs.iter().map(|(spec, _)| spec.group).collect();
        let gone = self
            .plane
            .opened_groups()
            .filter(|group| !wanted.contains(group));
        for group in gone.collect::<Vec<GroupId>>() {
            self.step_plane(plane::Input::CloseGroup { group });
        }
        specs.into_iter().for_each(|spec| self.open(spec));
    }

    fn refuse_held(&mut self, is_due: impl Fn(GroupId, &Held) -> bool, out: &mut Vec<Output>) {
        self.held.retain(|group, queue| {
            let due = queue.extract_if(.., |held| is_due(*group, held));
            out.extend(due.map(|held| Output::Unavailable(held.token)));
            !queue.is_empty()
        });
    }

    /// Passes on the plane's outputs, and gives the plane what waited for them.
    fn settle(&mut self, out: &mut Vec<Output>) {
        loop {
            // A client waits for acknowledgements, not yet for what goes down the chain.
            self.plane_out
                .sort_by_key(|output| !is_acknowledgement(output));
            for output in self.plane_out.drain(..) {
                match output {
                    plane::Output::Disk(request) => self.commit.submit(request, &mut self.disk_out),
                    other => out.push(Output::Plane(other)),
                }
            }
            let is_open = |group: &GroupId| self.plane.replica(*group).is_some();
            if let Some(answer) = self.commit.next_answer() {
                self.step_plane(plane::Input::Disk(answer));
            } else if let Some(group) = self.held.keys().copied().find(is_open) {
                for held in self.held.remove(&group).unwrap_or_default() {
                    self.step_plane(held.input);
                }
            } else {
                break;
            }
        }
        let requests = self.disk_out.drain(..).map(plane::Output::Disk);
        out.extend(requests.map(Output::Plane));
        out.extend(self.plane.take_losses().into_iter().map(Output::Lost));
        if self.reading == Reading::Idle {
            for (token, question) in std::mem::take(&mut self.questions) {
                out.push(Output::Answer(token, self.answer(question)));
            }
        }
    }

    fn answer(&mut self, question: Question) -> Answer {
        let plane = &mut self.plane;
        match question {
            Question::Stats(groups) => {
                let stats = groups
                    .into_iter()
                    .filter_map(|group| Some((group, plane.stats(group)?)));
                Answer::Stats(stats.collect())
            }
            Question::Primary(group) => {
                let status = plane.status(group).filter(|status| !status.transferring);
                Answer::Primary(group, status.map(|status| status.primary))
            }
            Question::SealedEnd(group, count) => {
                Answer::SealedEnd(group, plane.sealed_end(group, count))
            }
            Question::InFlight(claims) => {
                let mut in_flight = Vec::new();
                for claim in claims {
                    let (group, id) = (claim.group, claim.consumer_group);
                    match (plane.drained(group, id), claim.is_owned) {
                        (true, _) => {}
                        (false, true) => in_flight.push((group, id)),
                        (false, false) => plane.forget_served(group, id),
                    }
                }
                Answer::InFlight(in_flight)
            }
        }
    }
}

fn is_acknowledgement(output: &plane::Output) -> bool {
    matches!(output, plane::Output::Send { message, .. } if message.command() == Command::PrepareOk)
}

/// Holds the claim of the file's head.
const _: fn() = || {
    fn is_send<T: Send + 'static>() {}
    is_send::<(Shard, Input, Output)>();
};
