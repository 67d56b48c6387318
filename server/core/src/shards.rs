//! All partition groups of the node, divided among shards that can run on other threads. To the
//! rest of the core they look like one partition plane.
//!
//! ```text
//!              ┌─► shard 0 ───────────────────────────┐
//!   input ─► route                                    ├─► group commit ─► disk
//!              └─► queue ─► shard n, here or as a job ┘
//! ```
//!
//! A shard has one owner at a time. While it has little to do, the core steps it inline, because a
//! hop to another thread costs more than a small request. With enough work it is lent as a
//! [`ShardJob`](super::ShardJob), and its further inputs wait in order until it is back. Shard 0 is
//! never lent.
//!
//! The *group commit* gathers the synced writes of all groups into the redo files, so that one sync
//! covers them. There is one for all shards, and shard 0 writes the shared files, so nothing on
//! disk depends on the number of shards.

mod commit;
mod lending;
mod partitions;
mod poll_admission;
mod routing;

use std::collections::{BTreeMap, VecDeque};

use biplane_journal::{DiskRequest, DiskView, GroupCommit, QueueId};
use biplane_partition_plane::{self as plane, Arrears, PartitionPlane, SpaceDemand, SpaceTurns};
use biplane_wire::GroupId;

pub(super) use self::commit::Commit;
use self::lending::{Lending, Queue};
pub(crate) use self::partitions::Partitions;
use self::partitions::ScrubPasses;
use self::poll_admission::PollAdmission;
use self::routing::PartialAnswer;
use super::budget::Shares;
use super::invariants::{Leak, first_leak};
use super::shard::{Input, Output, Recovery, Shard, ShardMemory, index_of};

/// The most shards of one node.
pub const SHARDS_MAX: usize = 64;
/// The distance between the disk queue numbers of two shards. A plane's own numbers stay far below
/// it. It is a multiple of the period with which the purposes of queues (`QueueClass`) repeat, so
/// adding it does not change the purpose of a queue.
const QUEUE_SPAN: u64 = plane::QueueClass::PERIOD << 48;
/// The mask that removes the top two bits of a disk queue's number, which say whether it belongs to
/// a partition plane.
const QUEUE_NUMBER: u64 = u64::MAX >> 2;

/// The place of one shard, with the inputs that wait for it. This is not the slot of a group.
struct Slot {
    /// The shard, or `None` while it is lent.
    shard: Option<Box<Shard>>,
    queue: Queue,
    /// The shard's memory use as of its last step.
    memory_use: ShardMemory,
    /// The shard's write backlog as of the start of its last job.
    write_backlog: Arrears,
    /// The shard's completed scrub passes (reads of all segments), as of the start of its last job,
    /// or of the last tick.
    scrub_passes: ScrubPasses,
    /// The shard's claims on disk space as of the start of its last job.
    space_demand: SpaceDemand,
}

impl Slot {
    fn write_backlog(&self) -> Arrears {
        let here = self.shard.as_ref().map(|shard| shard.plane().arrears());
        here.unwrap_or(self.write_backlog)
    }

    fn space_demand(&self) -> SpaceDemand {
        let here = self.shard.as_ref().map(|it| it.plane().space_demand());
        here.unwrap_or(self.space_demand)
    }

    /// Takes the shard out, and keeps the figures that a tick needs while it is away.
    fn lend(&mut self) -> Option<Box<Shard>> {
        let shard = self.shard.take()?;
        self.write_backlog = shard.plane().arrears();
        self.scrub_passes.update(shard.plane());
        self.space_demand = shard.plane().space_demand();
        Some(shard)
    }
}

/// How far the shards have read their folders after the start. The shared files are written only
/// when all are done, because the first write replaces a damaged file and must cover every group.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StartupPhase {
    Unread,
    Reading,
    Done,
}

pub(super) struct Shards {
    slots: Vec<Slot>,
    commit: Commit,
    /// Makes polls wait while their replies would not fit the memory budget, if the node has one.
    pub(super) polls: Option<PollAdmission>,
    /// The sum of the memory use of all slots.
    memory_use: ShardMemory,
    /// Decides when a shard is lent.
    lending: Lending,
    startup: StartupPhase,
    /// The answers so far to each of the core's read-only queries that went to several shards, by
    /// token.
    partial_answers: BTreeMap<u64, PartialAnswer>,
    /// The number of scrub passes that all shards have completed.
    scrub_passes: u64,
    /// Shares the free disk space among the shards' state transfers and repairs.
    space_turns: SpaceTurns,
    wall_micros: u64,
    since_boot_micros: Option<u64>,
    /// Inputs for one shard that result from the outputs of another. Empty between steps, like the
    /// next two fields.
    relayed: VecDeque<(usize, Input)>,
    shard_out: Vec<Output>,
    disk_out: Vec<DiskRequest>,
}

impl Shards {
    /// Creates one shard for each plane. `job_bytes_min` is the amount of work, in bytes of
    /// batches, at which a shard is lent. `disk_out` has the first requests of `commit`.
    pub(super) fn open(
        mut planes: Vec<PartitionPlane>,
        memory: Option<Shares>,
        job_bytes_min: usize,
        commit: Commit,
        disk_out: Vec<DiskRequest>,
        disk: &dyn DiskView,
    ) -> Self {
        let count = planes.len();
        // With several planes, this reads the shared files, and divides the node's limits among the
        // planes.
        PartitionPlane::join(&mut planes, |group| index_of(group, count), disk);
        let polls = memory.map(|shares| PollAdmission::new(shares.replies, planes[0].limits()));
        let slots = planes.into_iter().enumerate().map(|(index, plane)| Slot {
            shard: Some(Box::new(Shard::new(index, count, plane, memory))),
            queue: Queue::default(),
            memory_use: ShardMemory::default(),
            write_backlog: Arrears::default(),
            scrub_passes: ScrubPasses::default(),
            space_demand: SpaceDemand::default(),
        });
        Self {
            slots: slots.collect(),
            commit,
            polls,
            memory_use: ShardMemory::default(),
            lending: Lending::new(job_bytes_min, memory),
            startup: match count {
                1 => StartupPhase::Done,
                _ => StartupPhase::Unread,
            },
            partial_answers: BTreeMap::new(),
            scrub_passes: 0,
            space_turns: SpaceTurns::default(),
            wall_micros: 0,
            since_boot_micros: None,
            relayed: VecDeque::new(),
            shard_out: Vec::new(),
            disk_out,
        }
    }

    pub(super) fn set_wall_clock(&mut self, wall_micros: u64) {
        self.wall_micros = wall_micros;
    }

    pub(super) fn set_since_boot(&mut self, micros: u64) {
        self.since_boot_micros = Some(micros);
    }

    pub(super) fn owns(&self, queue: QueueId) -> bool {
        GroupCommit::owns(queue) || self.first().plane().owns(queue)
    }

    #[inline]
    pub(super) fn first(&self) -> &Shard {
        let first = self.slots[0].shard.as_deref();
        first.expect("the first shard never leaves")
    }

    /// Returns the shards that are not lent.
    pub(super) fn not_lent(&self) -> impl Iterator<Item = &Shard> {
        self.slots.iter().filter_map(|slot| slot.shard.as_deref())
    }

    /// Returns the write backlog of all shards. A lent shard counts as of the start of its job.
    pub(super) fn write_backlog(&self) -> Arrears {
        let each = self.slots.iter().map(Slot::write_backlog);
        each.fold(Arrears::default(), Arrears::plus)
    }

    /// Returns the plane of a group, unless its shard is lent.
    pub(super) fn plane_of(&self, group: GroupId) -> Option<&PartitionPlane> {
        let slot = &self.slots[index_of(group, self.slots.len())];
        slot.shard.as_deref().map(Shard::plane)
    }

    #[inline]
    pub(super) fn step(&mut self, input: Input, out: &mut Vec<Output>) {
        self.route(input, out);
        self.relay_inputs(out);
    }

    /// Ends a series of inputs from the driver: starts the next recoveries, and one write for all
    /// that the group commit has gathered.
    pub(super) fn end_batch(&mut self, out: &mut Vec<Output>) {
        while let Some(recovery) = self.take_recovery(out) {
            out.push(Output::Recover(recovery));
        }
        if self.startup == StartupPhase::Reading && !self.not_lent().any(Shard::is_reading_folders)
        {
            self.startup = StartupPhase::Done;
            self.run_inline(0, Input::AllowSharedFileWrites, out);
            self.relay_inputs(out);
        }
        self.commit.flush(&mut self.disk_out);
        self.relay_inputs(out);
        // The driver reads the node's backpressure from the first shard, which needs current
        // totals.
        self.update_time_and_memory(0);
    }

    /// Returns the next folders to read. Each shard runs one recovery at a time.
    pub(super) fn take_recovery(&mut self, out: &mut Vec<Output>) -> Option<Recovery> {
        for index in 0..self.slots.len() {
            let shard = self.slots[index].shard.as_deref_mut();
            let Some(shard) = shard.filter(|shard| shard.wants_recovery()) else {
                continue;
            };
            let recovery = shard.take_recovery(&self.commit, &mut self.shard_out);
            self.route_outputs(index, out);
            if recovery.is_some() {
                if self.startup == StartupPhase::Unread {
                    self.startup = StartupPhase::Reading;
                }
                return recovery;
            }
        }
        None
    }

    /// Sets the bytes of replies that clients have yet to read.
    #[inline]
    pub(super) fn set_unread_reply_bytes(&mut self, bytes: usize) {
        if let Some(polls) = &mut self.polls {
            polls.unread_reply_bytes = bytes;
        }
    }

    #[inline]
    pub(super) fn has_waiting_polls(&self) -> bool {
        self.polls.as_ref().is_some_and(PollAdmission::is_waiting)
    }

    /// Runs a poll that has waited for memory. Returns false if none can run.
    pub(super) fn resume_poll(&mut self, out: &mut Vec<Output>) -> bool {
        let Some(poll) = self.polls.as_mut().and_then(PollAdmission::next) else {
            return false;
        };
        let index = self.index_for(&poll);
        // The poll skips the shard's queue. It arrived before those inputs, and after them it could
        // read a later topic with the same id.
        match self.slots[index].shard {
            Some(_) => self.run_inline(index, poll, out),
            None => self.slots[index].queue.push_front(poll),
        }
        self.relay_inputs(out);
        true
    }

    /// Gives a shard that is not lent the time, and the memory use of the other shards.
    #[inline]
    fn update_time_and_memory(&mut self, index: usize) {
        let slot = &mut self.slots[index];
        if let Some(shard) = &mut slot.shard {
            shard.set_time_and_memory(self.wall_micros, self.memory_use.minus(slot.memory_use));
        }
    }

    fn run_inline(&mut self, index: usize, input: Input, out: &mut Vec<Output>) {
        self.update_time_and_memory(index);
        let shard = self.slots[index].shard.as_deref_mut();
        let shard = shard.expect("only a shard that is here is stepped");
        match &mut self.polls {
            Some(polls) if PollAdmission::must_see(&input) => {
                match polls.admit_input(input, shard.plane(), out) {
                    Some(admitted) => shard.step(admitted, &mut self.shard_out),
                    None => return,
                }
            }
            _ => shard.step(input, &mut self.shard_out),
        }
        self.route_outputs(index, out);
    }

    /// Routes the outputs of a shard that is not lent: to the group commit, to other shards, or to
    /// `out`.
    fn route_outputs(&mut self, index: usize, out: &mut Vec<Output>) {
        let count = self.slots.len();
        let slot = &mut self.slots[index];
        if let Some(shard) = &slot.shard {
            let before = std::mem::replace(&mut slot.memory_use, shard.memory_use());
            self.memory_use = self.memory_use.minus(before).plus(slot.memory_use);
        }
        if self.shard_out.is_empty() {
            return;
        }
        let mut outputs = std::mem::take(&mut self.shard_out);
        for output in outputs.drain(..) {
            if let Some(polls) = &mut self.polls {
                polls.observe(&output);
            }
            match output {
                Output::Plane(plane::Output::Disk(mut request)) => {
                    request.queue.0 += index as u64 * QUEUE_SPAN;
                    self.commit.submit(request, &mut self.disk_out);
                }
                // Changes of the shared files go to shard 0. Once it has written them, they go back
                // to the shards that own their groups.
                Output::SharedFileRows(rows) if index > 0 => {
                    self.relayed.push_back((0, Input::SharedFileRows(rows)))
                }
                Output::SharedFileRows(rows) => {
                    for owner in 1..count {
                        let own = rows.of(|group| index_of(group, count) == owner);
                        self.relayed
                            .extend(own.map(|it| (owner, Input::SharedFileRows(it))));
                    }
                }
                Output::Surveyed(number, task) if index + 1 < count => {
                    // Each shard adds its groups to a survey, and passes it to the next.
                    let next = (index + 1, Input::Export(number, task));
                    self.relayed.push_back(next);
                }
                // An answer leaves once all shards that were asked have given their part.
                Output::Answer(token, answer) => out.extend(self.gather(token, answer)),
                other => out.push(other),
            }
        }
        self.shard_out = outputs;
    }

    /// Delivers the inputs that the group commit and other shards have produced, until none is
    /// left.
    fn relay_inputs(&mut self, out: &mut Vec<Output>) {
        loop {
            if let Some(mut done) = self.commit.next_answer() {
                let index = (done.queue.0 & QUEUE_NUMBER) / QUEUE_SPAN;
                done.queue.0 -= index * QUEUE_SPAN;
                self.deliver(index as usize, Input::Plane(plane::Input::Disk(done)), out);
            } else if let Some((index, input)) = self.relayed.pop_front() {
                self.deliver(index, input, out);
            } else {
                break;
            }
        }
        if !self.disk_out.is_empty() {
            for request in self.disk_out.drain(..) {
                out.push(Output::Plane(plane::Output::Disk(request)));
            }
        }
    }

    /// Checks the invariants. `is_awaited` says whether a request still waits for the answer to a
    /// token.
    pub(super) fn check_invariants(&self, is_awaited: impl Fn(u64) -> bool) {
        assert!(self.slots[0].shard.is_some(), "the first shard stays");
        assert!(self.relayed.is_empty(), "a step relays all inputs");
        let mut memory_use = ShardMemory::default();
        for slot in &self.slots {
            memory_use = memory_use.plus(slot.memory_use);
            slot.queue.check_invariants();
            if let Some(shard) = &slot.shard {
                assert_eq!(
                    slot.memory_use,
                    shard.memory_use(),
                    "a slot knows what its shard holds"
                );
                shard.check_invariants();
            }
        }
        assert_eq!(
            self.memory_use, memory_use,
            "the node holds what its shards hold"
        );
        assert!(
            self.partial_answers.keys().all(|token| is_awaited(*token)),
            "answers are gathered for a request"
        );
        if let Some(polls) = &self.polls {
            polls.check_invariants(is_awaited);
        }
    }

    /// Returns the number of writes that wait for admission in all partitions, or `None` while a
    /// shard is lent or has queued inputs.
    pub(super) fn waiting_writes(&self) -> Option<usize> {
        let of_slot = |slot: &Slot| {
            let shard = slot.shard.as_ref().filter(|_| slot.queue.is_empty())?;
            let queues = shard.plane().queue_uses();
            Some(queues.map(|(_, queue)| queue.waiting).sum::<usize>())
        };
        self.slots.iter().map(of_slot).sum()
    }

    /// Names what is still kept for clients, which is a leak once all of them are gone.
    pub(super) fn find_leak(&self) -> Leak {
        let away = self.slots.len() - self.not_lent().count();
        self.not_lent()
            .find_map(Shard::find_leak)
            .or(self.polls.as_ref().and_then(PollAdmission::find_leak))
            .or(first_leak([("a shard on another thread", away)]))
    }
}
