//! Nodes: their crashes and pauses, their inputs, and what becomes of their outputs.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Write as _;

use biplane_journal::{Disk, DiskPath};
use biplane_wire::{GroupId, Message, Op, PrepareHeader, decode_replica};

use super::arrival::Arrival;
use super::digests::{command_name, digest_cause, digest_effect};
use super::{Event, Verdict, World};
use crate::boundary_bugs::Mutation;
use crate::disk::{CrashMode, Reserve, VirtualDisk};
use crate::machine::{Bound, Cause, Effect, Machine, commit_min};
use crate::network::{Packet, Payload};
use crate::options::{MachineKind, Options};
use crate::oracle::{Look, isolation, show_group};
use crate::planes::Slip;
use crate::prng::{Prng, Streams};
use crate::report::catch_core;
use crate::time::{Clock, Nanos};

/// Steps between two looks at the bounds of a node.
const BOUNDS_EVERY: u64 = 16;
/// Heartbeat timeouts that a ready node has to notice that it lacks ops.
const READY_GRACE_TIMEOUTS: u64 = 3;

/// One replica process with its disk and its clock.
pub(crate) struct Node {
    pub(crate) id: u8,
    /// Rises with each start.
    pub(crate) boot: u32,
    pub(crate) machine: Option<Box<dyn Machine>>,
    pub(crate) disk: VirtualDisk,
    pub(super) clock: Clock,
    pub(super) phase: Nanos,
    /// Whether the process is paused.
    pub(crate) paused: bool,
    /// The inputs that arrived while it was paused or busy.
    pub(super) inbox: VecDeque<Arrival>,
    /// How slow it is, while it is.
    pub(super) slow: Option<super::slow::Slow>,
    /// When the world looks at the disk next.
    disk_wake: Option<Nanos>,
    /// A start is scheduled.
    pub(crate) starting: bool,
    /// Whether it is stopping gracefully. It is taken down once it has flushed.
    pub(crate) stopping: bool,
    /// It was refilling when it went down, or has an empty disk.
    pub(super) has_forgotten: bool,
    /// Its disk has lost writes, and its next start must know that.
    pub(super) must_refill: bool,
    pub(super) power_cuts: u64,
    /// What its next start has wrong.
    pub(crate) slip: Option<Slip>,
    /// The folders in which a segment is corrupted.
    pub(super) damaged_partitions: BTreeSet<DiskPath>,
    /// The files that were corrupted while it was down.
    pub(super) damaged_state: BTreeSet<DiskPath>,
    /// An earlier state of its disk.
    pub(super) copy: Option<super::copies::Copy>,
    /// The peers that it knows to be connected.
    pub(super) links: BTreeSet<u8>,
}

impl Node {
    pub(crate) fn new(id: u8, options: &Options, streams: &Streams) -> Self {
        let number = u64::from(id);
        let mut phase = streams.numbered("phase", number);
        let mut disk = VirtualDisk::new(options.disk, streams.numbered("disk", number));
        disk.set_speed(options.variation.disk_speed);
        disk.compresses = options.variation.has_compression;
        if options.machine == MachineKind::Planes {
            disk.reserve = Reserve::WHOLE;
        }
        if options.mutation == Some(Mutation::DirectoryIsNotSynced) {
            disk.forget_names();
        }
        if options
            .faults
            .lost_write
            .or(options.faults.misdirect)
            .is_some()
        {
            disk.remember();
        }
        Self {
            id,
            boot: 0,
            machine: None,
            disk,
            clock: Clock::drawn(streams.numbered("clock", number), options.clock_severity),
            phase: phase.below(crate::time::TICK),
            paused: false,
            inbox: VecDeque::new(),
            slow: None,
            disk_wake: None,
            starting: true,
            stopping: false,
            has_forgotten: true,
            must_refill: false,
            power_cuts: 0,
            slip: None,
            damaged_partitions: BTreeSet::new(),
            damaged_state: BTreeSet::new(),
            copy: None,
            links: BTreeSet::new(),
        }
    }

    /// The node as oracles see it.
    pub(crate) fn look(&self) -> Look<'_> {
        Look {
            node: self.id,
            boot: self.boot,
            machine: self.machine.as_deref(),
            disk: &self.disk,
        }
    }

    /// Its state, for people.
    pub(crate) fn describe(&mut self) -> String {
        let mut text = format!("n{} boot {}", self.id, self.boot);
        let Some(machine) = &self.machine else {
            text.push_str(" down");
            return text;
        };
        if self.paused {
            text.push_str(" paused");
        }
        for group in machine.groups() {
            if let Some(replica) = machine.replica(group) {
                let status = replica.status();
                let log = replica.log();
                let _ = write!(
                    text,
                    "\n  {} {status:?} log {:?}..{:?}",
                    show_group(group),
                    log.first(),
                    log.last()
                );
                let _ = write!(text, "\n    {}", machine.describe(group));
                let ops = log.iter().map(|it| it.header::<PrepareHeader>().op());
                let unwritten: Vec<Op> = ops.filter(|op| !log.is_durable(*op)).collect();
                let refill = replica.is_amnesic().then(|| replica.is_refilled());
                let _ = write!(text, "\n    not on disk {unwritten:?}, refilled {refill:?}");
            }
        }
        for (path, len, damaged) in self.disk.inventory() {
            let _ = write!(text, "\n  {path} {len} bytes, {damaged} damaged sectors");
        }
        text
    }
}

impl World {
    pub(super) fn panicked(&mut self, node: u8, panic: &str) {
        let text = format!("n{node} panics at {panic}");
        self.log(|| text.clone());
        self.failure.get_or_insert(Verdict::Panic(text));
    }

    /// Takes a node down. With [`CrashMode::KeepAll`] only its process ends; otherwise power fails.
    pub(crate) fn crash(&mut self, node: u8, mode: CrashMode) {
        self.operator_loses(node);
        let now = self.queue.now();
        let index = usize::from(node);
        if self.nodes[index].machine.is_none() {
            return;
        }
        self.log(|| format!("n{node} goes down, {mode:?}"));
        self.trap.take_if(|trap| trap.node == node);
        let is_clean = self.end_run(node);
        self.lose_memory(node, mode, is_clean);
        let look = self.nodes[index].look();
        let judged = self.oracles.promises.crash(look);
        let mut promises = self.oracles.promises.of_node(look);
        self.judge(judged);
        let this = &mut self.nodes[index];
        this.has_forgotten = this.is_refilling();
        this.machine = None;
        this.paused = false;
        this.inbox.clear();
        this.links.clear();
        if let Some(slow) = &mut this.slow {
            slow.forget();
        }
        this.disk.run_until(now);
        while this.disk.poll().is_some() {}
        match (mode, self.options.machine) {
            (CrashMode::KeepAll, MachineKind::Planes) => this.disk.kill(),
            _ => this.disk.crash(mode),
        }
        this.power_cuts += u64::from(mode != CrashMode::KeepAll);
        // Files that a fault has corrupted are not the crash's doing.
        let rotten = this.disk.inventory().into_iter().filter(|file| file.2 > 0);
        let rotten: Vec<String> = rotten.map(|(path, ..)| path).collect();
        for promise in &mut promises {
            let log = promise.log.as_ref().map(|(path, _)| path.as_str());
            if log.is_some_and(|log| rotten.iter().any(|path| path == log)) {
                promise.log = None;
            }
        }
        let disk = &self.nodes[index].disk;
        let judged = self.oracles.files.crashed(node, disk, &promises);
        self.judge(judged);
        if self.options.mutation == Some(Mutation::RestartForgetsTheDisk) {
            self.nodes[index].disk.wipe();
        }
        self.watch_crashed(node);
        self.mark_down();
        self.with_network(|network, now, events| network.stop(now, node, events));
        for peer in 0..self.options.replicas {
            self.wires.renew((node, peer));
        }
        self.connections_lost(node);
        self.links_lost(node);
        self.reset_sdks(node);
    }

    pub(crate) fn on_tick(&mut self, node: u8, boot: u32) {
        let now = self.queue.now();
        let this = &mut self.nodes[usize::from(node)];
        if this.boot != boot || this.machine.is_none() {
            return;
        }
        let next = now + this.clock.tick_interval();
        let paused = this.paused;
        let wall_micros = this.clock.wall_micros(now);
        self.queue.schedule(next, Event::Tick { node, boot });
        if !paused {
            self.tick(node, wall_micros);
        }
    }

    pub(crate) fn on_disk(&mut self, node: u8) {
        let now = self.queue.now();
        let index = usize::from(node);
        if self.nodes[index].disk_wake == Some(now) {
            self.nodes[index].disk_wake = None;
        }
        self.nodes[index].disk.run_until(now);
        if self.is_sprung(node, false) {
            return self.spring(node);
        }
        while let Some(completion) = self.nodes[index].disk.poll() {
            self.give(node, Cause::Disk(completion));
        }
        if self.is_sprung(node, true) {
            return self.spring(node);
        }
        self.wake_disk(node);
    }

    fn wake_disk(&mut self, node: u8) {
        let this = &mut self.nodes[usize::from(node)];
        if let Some(due) = this.disk.next_due()
            && this.disk_wake.is_none_or(|wake| wake > due)
        {
            this.disk_wake = Some(due);
            self.queue.schedule(due, Event::Disk { node });
        }
    }

    pub(crate) fn deliver(&mut self, packet: Packet) {
        let Packet {
            from, to, bytes, ..
        } = packet;
        let is_intact = matches!(bytes, Payload::Frame(_)) && self.options.mutation.is_none();
        let message = match bytes {
            Payload::Frame(message) => Ok(self.received((from, to), message)),
            Payload::Damaged(bytes) => Message::from_bytes(&bytes),
        };
        let Ok(message) = message else {
            self.counters.add("frames refused by the wire", 1);
            return;
        };
        match decode_replica(message) {
            Ok(frame) => self.give(
                to,
                Cause::Frame {
                    from,
                    frame: Box::new(frame),
                },
            ),
            Err(refusal) if is_intact => self.blame_transport((from, to), &refusal.to_string()),
            Err(_) => self.counters.add("frames refused by the wire", 1),
        }
    }

    /// Gives a node an input now, or when it goes on.
    pub(crate) fn give(&mut self, node: u8, cause: impl Into<Arrival>) {
        let cause = cause.into();
        if self.mixups.is_guest(node)
            && let Arrival::Cause(cause) = cause
        {
            return self.step_guest(node, cause);
        }
        let this = &mut self.nodes[usize::from(node)];
        if this.machine.is_none() {
            return;
        }
        if this.paused {
            this.inbox.push_back(cause);
        } else {
            self.step_slowly(node, cause);
        }
    }

    /// Pauses a node: it handles no ticks, completions or frames.
    pub(crate) fn pause(&mut self, node: u8) {
        self.nodes[usize::from(node)].paused = true;
    }

    /// Resumes a paused node, which handles everything that arrived meanwhile.
    pub(crate) fn resume(&mut self, node: u8) {
        let this = &mut self.nodes[usize::from(node)];
        if !this.paused {
            return;
        }
        this.paused = false;
        self.log(|| format!("n{node} goes on"));
        let inbox = std::mem::take(&mut self.nodes[usize::from(node)].inbox);
        for cause in inbox {
            self.give(node, cause);
        }
    }

    pub(super) fn step(&mut self, node: u8, arrival: Arrival) {
        if self.failure.is_some() {
            return;
        }
        self.steps += 1;
        let cause = match arrival {
            Arrival::Cause(cause) => cause,
            Arrival::Link(order) => return self.step_link(*order),
            Arrival::Sdk(link, segment) => return self.step_sdk(link, *segment),
        };
        if let Cause::Call { token, call } = &cause {
            self.note_arrival(node, *token, call);
        }
        let index = usize::from(node);
        self.trace(digest_cause(node, &cause));
        self.log_cause(node, &cause);
        let holds_work = self.nodes[index].planes().is_some_and(|it| it.holds_work());
        let of = match &cause {
            Cause::Frame { frame, .. } if !holds_work => {
                isolation::group_of(frame).filter(|it| !self.holds_up_link(node, *it))
            }
            _ => None,
        };
        let before = of.and_then(|of| self.digests_beside(node, of));
        let strayed = self.strayed(node, &cause);
        let is_tick = matches!(cause, Cause::Tick { .. });
        self.tell_of_wires(node, is_tick);
        if let Some(work) = self.work.get_mut(&node).filter(|_| is_tick) {
            work.tick();
        }
        let mut effects = Vec::new();
        let this = &mut self.nodes[index];
        let Some(machine) = &mut this.machine else {
            return;
        };
        match &cause {
            Cause::Peer {
                peer,
                connected: true,
            } => _ = this.links.insert(*peer),
            Cause::Peer { peer, .. } => _ = this.links.remove(peer),
            _ => {}
        }
        let disk = &this.disk;
        let stepped = catch_core(|| {
            machine.step(cause, disk, &mut effects);
            if let Some(strayed) = strayed {
                machine.step(strayed, disk, &mut effects);
            }
            machine.check_invariants();
        });
        if let Err(panic) = stepped {
            self.panicked(node, &panic);
            return;
        }
        if let (Some(of), Some(before)) = (of, before) {
            self.compare_digests(node, of, &before);
        }
        self.end_step(node, of, effects);
        if is_tick {
            self.judge_readiness(node);
            self.judge_v12_tick(node);
        }
    }

    pub(super) fn end_step(&mut self, node: u8, of: Option<GroupId>, effects: Vec<Effect>) {
        if self.steps.is_multiple_of(BOUNDS_EVERY) {
            self.check_bounds(node);
        }
        self.judge_losses(node);
        self.carry_out(node, of, effects);
        let machine = self.nodes[usize::from(node)].machine.as_deref();
        if let Some((work, machine)) = self.work.get_mut(&node).zip(machine) {
            work.review(machine);
        }
        self.judge_tools(node);
        self.finish_jobs(node);
    }

    fn judge_readiness(&mut self, node: u8) {
        let grace = READY_GRACE_TIMEOUTS * u64::from(self.options.timers.heartbeat);
        let look = self.nodes[usize::from(node)].look();
        let oracles = &self.oracles;
        // A lone replica has all there is, and numbers its ops anew at each start.
        if self.nodes.len() > 1 {
            let judged = self.readiness.tick(look, grace, &oracles.committed);
            self.judge(judged);
        }
    }

    /// The extra input that a deliberate bug makes of a frame, if any.
    fn strayed(&self, node: u8, cause: &Cause) -> Option<Cause> {
        let mutation = self.options.mutation?;
        let Cause::Frame { from, frame } = cause else {
            return None;
        };
        let groups = self.nodes[usize::from(node)].machine.as_ref()?.groups();
        let message = mutation.strayed(frame.message(), &groups)?;
        let frame = Box::new(decode_replica(message).ok()?);
        Some(Cause::Frame { from: *from, frame })
    }

    /// The applied op of metadata and digests of the groups beside one, now and then.
    fn digests_beside(&mut self, node: u8, of: GroupId) -> Option<(Op, Vec<(GroupId, u64)>)> {
        if !self.oracles.isolation.wants_digests() {
            return None;
        }
        let machine = self.nodes[usize::from(node)].machine.as_ref()?;
        let beside = machine.groups().into_iter().filter(|group| *group != of);
        let digests = beside.map(|group| (group, machine.digest(group)));
        let applied = commit_min(machine.as_ref(), GroupId::METADATA);
        Some((applied, digests.collect()))
    }

    fn compare_digests(&mut self, node: u8, of: GroupId, before: &(Op, Vec<(GroupId, u64)>)) {
        let Some(machine) = &self.nodes[usize::from(node)].machine else {
            return;
        };
        if commit_min(machine.as_ref(), GroupId::METADATA) != before.0 {
            return;
        }
        let differs = |(group, digest): &&(GroupId, u64)| machine.digest(*group) != *digest;
        let changed: Vec<GroupId> = before.1.iter().filter(differs).map(|it| it.0).collect();
        let groups = before.1.len() + 1;
        let judged = self
            .oracles
            .isolation
            .frame(node, of, groups, changed.into_iter());
        self.judge(judged);
    }

    /// Looks at the queues and tables of a node.
    pub(crate) fn check_bounds(&mut self, node: u8) {
        let bounds = self.bounds_of(node);
        let judged = self.oracles.bounds.check(node, &bounds);
        self.judge(judged);
    }

    pub(crate) fn bounds_of(&self, node: u8) -> Vec<Bound> {
        let mut bounds = Vec::new();
        if let Some(machine) = &self.nodes[usize::from(node)].machine {
            machine.bounds(&mut bounds);
        }
        bounds
    }

    pub(super) fn carry_out(&mut self, node: u8, of: Option<GroupId>, effects: Vec<Effect>) {
        self.watch_step(node, of, &effects);
        let now = self.queue.now();
        let index = usize::from(node);
        let mut halted = None;
        // The disk advances to the world's time before it takes requests.
        self.nodes[index].disk.run_until(now);
        self.watch_reserve(node);
        for (place, effect) in effects.into_iter().enumerate() {
            self.withdraw_frames(node, place);
            self.trace(digest_effect(node, &effect));
            if let Effect::Disk(request) = &effect {
                self.log(|| format!("n{node} disk {}", crate::report::describe_disk(request)));
                self.judge_file_kind(node, &request.op);
            }
            match effect {
                Effect::Send { to, message } => {
                    self.counters.add(command_name(message.command()), 1);
                    let message = self.maybe_corrupt_chunk(message);
                    let replicas = self.options.replicas;
                    let mutation = self.options.mutation;
                    let before = mutation.and_then(|it| it.forged_before(&message));
                    let after = mutation.and_then(|it| it.forged(to, replicas, &message));
                    for message in before.into_iter().chain([message]).chain(after) {
                        self.frames.sent(message.command(), node, to);
                        self.send((node, to), message);
                    }
                }
                Effect::Disk(request) => {
                    let request = match self.options.mutation {
                        Some(mutation) => mutation.disk(request),
                        None => request,
                    };
                    self.nodes[index].disk.submit(request);
                }
                Effect::Answer { token, answer } => self.answer(node, token, answer),
                // The client notices by its timeout.
                Effect::Forget { token } => _ = self.calls.remove(&token),
                Effect::Fenced { group, reason } => {
                    self.counters.add("partitions fenced", 1);
                    self.set_aside(node, group);
                    self.log(|| format!("n{node} fences {}: {reason}", show_group(group)));
                }
                Effect::Halt(reason) => halted = Some(reason),
            }
        }
        self.withdraw_frames(node, usize::MAX);
        self.carry_replies(node);
        self.wake_disk(node);
        if let Some(reason) = halted {
            self.halted(node, &reason);
        }
    }

    /// The shipped code asked for its process to end.
    fn halted(&mut self, node: u8, reason: &str) {
        self.log(|| format!("n{node} halts: {reason}"));
        if reason == format!("{:?}", biplane_server_core::Halt::OldCopy) {
            return self.restart_old_copy(node);
        }
        self.counters.add("halts", 1);
        if self.script.is_running {
            self.script.fatal_errors.push(reason.to_owned());
        }
        self.crash_for_a_while(node);
    }

    pub(super) fn stop_if_flushed(&mut self, node: u8) {
        let this = &self.nodes[usize::from(node)];
        let flushed = this
            .machine
            .as_ref()
            .is_some_and(|machine| machine.is_flushed());
        if !this.stopping || !flushed || self.operator_goes_on(node) {
            return;
        }
        // A stop syncs what it saves: the power may go after it.
        let mode = self.draw_crash_mode();
        self.crash(node, mode);
        if !self.script.is_running {
            self.start_later(node);
        }
    }
}

/// Draws how a crash treats unsynced bytes.
pub(crate) fn crash_mode(prng: &mut Prng) -> CrashMode {
    let modes = [
        CrashMode::KeepAll,
        CrashMode::LoseAll,
        CrashMode::Prefix,
        CrashMode::Subset,
        CrashMode::Torn,
    ];
    modes[prng.index(modes.len())]
}
