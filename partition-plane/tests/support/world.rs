//! Several planes, one network, one client that finds the primary.

use std::collections::{BTreeMap, VecDeque};

use biplane_journal::{Chunk, Disk, DiskOp, DiskPath, DiskRequest, MemoryDisk};
use biplane_partition_plane::{
    Conditions, Coordination, GroupStatus, Input, Limits, Log, Output, PartitionPlane, PollQuery,
    PollReply, RecoveryOptions, Strategy,
};
use biplane_vsr::Timers;
use biplane_wire::{Command, FrameBuffer, GroupId, Message, ReplicaId, decode_replica};

use super::cost::{Cost, Metered};
use super::host::Spec;
pub use super::node::Node;
use super::space::{SegmentSpace, refuse};
use super::{Answer, JUMP, Random, WALL, config, group, host, messages, poll_query, send_request};

type Choice = fn(&DiskOp) -> bool;

pub struct World {
    pub nodes: Vec<Node>,
    pub spec: Spec,
    /// Further partitions of every node.
    pub siblings: Vec<Spec>,
    pub limits: Limits,
    /// Whether the first partition reserves the space of its segments from the next boot on.
    pub is_preallocating: bool,
    timers: Timers,
    pub random: Random,
    pub answers: BTreeMap<u64, Answer>,
    pub fenced: Vec<(usize, String)>,
    /// After each input. That visits all partitions.
    pub checks_invariants: bool,
    /// Percent of frames lost.
    pub loss: u64,
    /// Nodes whose disk does not answer.
    pub stalled: Vec<usize>,
    /// Nodes whose prepare log gets nothing done any more, while their other files do.
    pub stuck_logs: Vec<usize>,
    /// By node: which requests wait, and those that do, with all behind them in their queues.
    held: BTreeMap<usize, (Choice, Vec<DiskRequest>)>,
    /// The requests that fail for lack of space, on any node.
    pub refused: Choice,
    /// Links that carry nothing.
    pub cut: Vec<(usize, usize)>,
    /// Frames of logs that never arrive.
    pub lost: Vec<Command>,
    /// Bytes of segments that were read, by node.
    pub read: BTreeMap<usize, u64>,
    /// Bytes of indexes that all nodes read.
    pub index_read: u64,
    /// The files that were cut, on any node, and to which length.
    pub truncated: Vec<(DiskPath, u64)>,
    /// Bytes that all nodes wrote, by file.
    pub written: BTreeMap<DiskPath, u64>,
    /// The messages, counted from 0, before which the test expects a jump.
    jumps: Vec<u64>,
    net: VecDeque<(usize, usize, Message)>,
    ticks: u64,
    token: u64,
    request: u64,
}

impl World {
    pub fn new(count: usize, limits: Limits, spec: Spec, seed: u64) -> Self {
        Self::at_revision(count, limits, spec, seed, host::REVISION)
    }

    pub fn at_revision(
        count: usize,
        limits: Limits,
        spec: Spec,
        seed: u64,
        topology_revision: u64,
    ) -> Self {
        Self::with_timers(count, limits, spec, seed, topology_revision, Timers::tiny())
    }

    pub fn with_timers(
        count: usize,
        limits: Limits,
        spec: Spec,
        seed: u64,
        topology_revision: u64,
        timers: Timers,
    ) -> Self {
        let options = RecoveryOptions::default();
        let nodes = (0..count).map(|_| Node {
            plane: None,
            disk: MemoryDisk::new(),
            options: options.clone(),
            conditions: Conditions::new(WALL, Coordination::ByPlane { topology_revision }),
            skew_micros: 0,
            refilled_revision: 0,
            cost: Cost::default(),
            space: SegmentSpace::default(),
            compressing: None,
            boots: 0,
        });
        let mut world = Self {
            nodes: nodes.collect(),
            spec,
            siblings: Vec::new(),
            limits,
            is_preallocating: false,
            timers,
            random: Random::new(seed),
            answers: BTreeMap::new(),
            fenced: Vec::new(),
            checks_invariants: true,
            loss: 0,
            stalled: Vec::new(),
            stuck_logs: Vec::new(),
            held: BTreeMap::new(),
            refused: |_| false,
            cut: Vec::new(),
            lost: Vec::new(),
            read: BTreeMap::new(),
            written: BTreeMap::new(),
            index_read: 0,
            truncated: Vec::new(),
            jumps: Vec::new(),
            net: VecDeque::new(),
            ticks: 0,
            token: 0,
            request: 0,
        };
        for node in 0..count {
            world.boot(node);
        }
        world.spec.is_new = false;
        world.settle();
        world.tick(1);
        world
    }

    pub fn boot(&mut self, at: usize) {
        let count = u8::try_from(self.nodes.len()).unwrap();
        let node = &mut self.nodes[at];
        node.boots += 1;
        let seed = 1000 * at as u64 + node.boots;
        let replica = u8::try_from(at).unwrap();
        let mut config = config(replica, count, self.limits.clone(), seed);
        config.timers = self.timers;
        let adjust = |options: &mut RecoveryOptions| options.clone_from(&node.options);
        let plane = PartitionPlane::start_with(config, WALL + self.ticks * 10_000, adjust);
        let plane = node.plane.insert(plane);
        let mut out = Vec::new();
        for spec in std::iter::once(&self.spec).chain(&self.siblings) {
            host::give(plane, spec.clone(), node.refilled_revision, &mut out);
        }
        if self.is_preallocating {
            let mut log = self.spec.log();
            log.is_preallocating = true;
            plane.update(log, &mut out).unwrap();
        }
        plane.recover(&Metered(&node.disk, &node.cost), &mut out);
        self.take(at, out);
        for other in 0..self.nodes.len() {
            if other != at {
                let up = self.nodes[other].plane.is_some();
                let replica = ReplicaId(u8::try_from(other).unwrap());
                self.step(
                    at,
                    Input::Peer {
                        replica,
                        connected: up,
                    },
                );
                let replica = ReplicaId(u8::try_from(at).unwrap());
                self.step(
                    other,
                    Input::Peer {
                        replica,
                        connected: true,
                    },
                );
            }
        }
    }

    /// Kills the process. What it wrote stays, unless `lose` drops what was not synced.
    pub fn crash(&mut self, at: usize, lose: bool) {
        let node = &mut self.nodes[at];
        node.plane = None;
        if lose {
            node.disk.crash_losing_all()
        } else {
            node.disk.crash_keeping_all()
        }
        self.net.retain(|(from, to, _)| *from != at && *to != at);
        let replica = ReplicaId(u8::try_from(at).unwrap());
        for other in 0..self.nodes.len() {
            self.step(
                other,
                Input::Peer {
                    replica,
                    connected: false,
                },
            );
        }
    }

    pub fn step(&mut self, at: usize, input: Input) {
        let Some(plane) = self.nodes[at].plane.as_mut() else {
            return;
        };
        let mut out = Vec::new();
        plane.step(input, &mut out);
        if self.checks_invariants {
            plane.check_invariants();
        }
        self.take(at, out);
    }

    /// Calls a method of a node's plane.
    pub fn call<T>(
        &mut self,
        at: usize,
        call: impl FnOnce(&mut PartitionPlane, &mut Vec<Output>) -> T,
    ) -> T {
        let mut out = Vec::new();
        let result = call(self.nodes[at].plane.as_mut().unwrap(), &mut out);
        self.take(at, out);
        result
    }

    fn take(&mut self, at: usize, out: Vec<Output>) {
        for output in out {
            match output {
                Output::Disk(request) => {
                    if let DiskOp::Read { path, len, .. } = &request.op
                        && path.as_str().ends_with(".log")
                    {
                        *self.read.entry(at).or_default() += u64::from(*len);
                    }
                    if let DiskOp::Write { path, data, .. } = &request.op {
                        *self.written.entry(path.clone()).or_default() += Chunk::total(data);
                    }
                    self.nodes[at].cost.note(&request.op);
                    match &request.op {
                        DiskOp::Read { path, len, .. } if path.as_str().ends_with(".index") => {
                            self.index_read += u64::from(*len)
                        }
                        DiskOp::Truncate { path, len } => self.truncated.push((path.clone(), *len)),
                        _ => {}
                    }
                    let Node { disk, space, .. } = &mut self.nodes[at];
                    if (self.refused)(&request.op) || !space.take(&request.op, disk) {
                        refuse(&request.op, disk);
                    }
                    let is_log = request.op.path().as_str().contains("prepares");
                    if let Some((is_chosen, held)) = self.held.get_mut(&at)
                        && (is_chosen(&request.op)
                            || held.iter().any(|earlier| earlier.queue == request.queue))
                    {
                        held.push(request);
                    } else if !(is_log && self.stuck_logs.contains(&at)) {
                        self.nodes[at].submit(request);
                    }
                }
                Output::Send { to, message } => {
                    self.net.push_back((at, usize::from(to.0), message))
                }
                Output::Reply {
                    token,
                    status,
                    message,
                } => {
                    self.answer(token, Answer::Reply { status, message });
                }
                Output::PollReply { token, reply } => self.answer(token, Answer::Poll(reply)),
                Output::OffsetReply { token, reply } => self.answer(token, Answer::Offset(reply)),
                Output::Fenced { reason, .. } => self.fenced.push((at, reason)),
                Output::Halt { reason, .. } => panic!("node {at} halted: {reason}"),
                Output::Role(_) => {}
            }
        }
    }

    fn answer(&mut self, token: u64, answer: Answer) {
        let before = self.answers.insert(token, answer);
        assert!(before.is_none(), "token {token} was answered twice");
    }

    fn deliver(&mut self) -> bool {
        let Some((from, to, message)) = self.net.pop_front() else {
            return false;
        };
        let command = message.command();
        let frame = decode_replica(message).expect("our own frames decode");
        let lost = self.random.chance(self.loss)
            || self.cut.contains(&(from, to))
            || self.lost.contains(&command) && !frame.group().is_metadata();
        if !lost && self.nodes[from].plane.is_some() {
            let from = ReplicaId(u8::try_from(from).unwrap());
            self.step(to, Input::Frame { from, frame });
        }
        true
    }

    /// Delivers frames and answers of the disk until none is left.
    pub fn settle(&mut self) {
        for round in 0.. {
            assert!(
                round < 100_000,
                "something goes on without time passing: {}",
                self.picture()
            );
            let mut moved = self.deliver();
            for at in 0..self.nodes.len() {
                if self.stalled.contains(&at) {
                    continue;
                }
                if let Some(done) = self.nodes[at].disk.poll() {
                    moved = true;
                    self.step(at, Input::Disk(done));
                }
            }
            if !moved {
                return;
            }
        }
    }

    pub fn tick(&mut self, count: u64) {
        for _ in 0..count {
            self.ticks += 1;
            (0..self.nodes.len()).for_each(|at| self.tick_node(at));
            self.settle();
        }
    }

    pub fn tick_node(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let Some(plane) = &mut node.plane else {
            return;
        };
        let wall_micros = WALL + self.ticks * 10_000;
        node.conditions.wall_micros = wall_micros.saturating_add_signed(node.skew_micros);
        let mut out = Vec::new();
        plane.recover(&Metered(&node.disk, &node.cost), &mut out);
        plane.tick(&node.conditions, &mut out);
        if self.checks_invariants {
            plane.check_invariants();
        }
        self.take(at, out);
    }

    /// From now on hosts coordinate all nodes, and their links have no barriers, as beside an older
    /// release. A boot needs another call.
    pub fn drop_barriers(&mut self) {
        for at in 0..self.nodes.len() {
            let coordination = &mut self.nodes[at].conditions.coordination;
            if matches!(coordination, Coordination::ByPlane { .. }) {
                *coordination = host::by_host(u64::MAX, false);
            }
            if self.nodes[at].plane.is_none() {
                continue;
            }
            self.tick_node(at);
            for peer in (0..).map(ReplicaId).take(self.nodes.len()) {
                self.call(at, |plane, out| plane.set_shared_revision(peer, None, out));
            }
        }
    }

    pub fn set_revision(&mut self, at: usize, topology_revision: u64) {
        self.nodes[at].conditions.coordination = Coordination::ByPlane { topology_revision };
    }

    /// The last change that this node learns of.
    pub fn create(&mut self, at: usize, log: Log) {
        self.set_revision(at, log.created_revision);
        let node = &mut self.nodes[at];
        let plane = node.plane.as_mut().unwrap();
        let mut out = Vec::new();
        plane.create(log, &mut out);
        plane.recover(&node.disk, &mut out);
        self.take(at, out);
    }

    pub fn update(&mut self, at: usize, spec: Spec) {
        if self.nodes[at].plane.is_some() {
            self.call(at, |plane, out| plane.update(spec.log(), out).unwrap());
        }
    }

    /// Creates further partitions, of which nobody has anything yet.
    pub fn add_siblings(&mut self, specs: Vec<Spec>) {
        for at in 0..self.nodes.len() {
            let node = &mut self.nodes[at];
            let (Some(plane), mut out) = (node.plane.as_mut(), Vec::new()) else {
                continue;
            };
            for spec in &specs {
                host::open(plane, spec.clone(), &node.disk, &mut out);
            }
            self.take(at, out);
        }
        let known = specs.into_iter().map(|spec| Spec {
            is_new: false,
            ..spec
        });
        self.siblings.extend(known);
        self.settle();
    }

    /// Writes of pulled segments wait from now on.
    pub fn hold_staging(&mut self, at: usize) {
        self.hold(
            at,
            |op| matches!(op, DiskOp::Write { path, .. } if path.name().ends_with(".log.staging")),
        );
    }

    pub fn hold(&mut self, at: usize, is_chosen: Choice) {
        self.held.insert(at, (is_chosen, Vec::new()));
    }

    pub fn release(&mut self, at: usize) {
        for request in self.held.remove(&at).unwrap().1 {
            self.nodes[at].submit(request);
        }
    }

    /// Drops the waiting requests of a node that has crashed.
    pub fn forget_held(&mut self, at: usize) {
        self.held.remove(&at);
    }

    /// In each queue, lets the first request that waits go on, and those up to the next chosen one.
    pub fn release_first(&mut self, at: usize) {
        let (is_chosen, held) = self.held.get_mut(&at).unwrap();
        let mut chosen = BTreeMap::<_, usize>::new();
        for request in std::mem::take(held) {
            let count = chosen.entry(request.queue).or_default();
            *count += usize::from(is_chosen(&request.op));
            match *count {
                0 | 1 => self.nodes[at].disk.submit(request),
                _ => held.push(request),
            }
        }
    }

    pub fn expect_jump_before(&mut self, number: u64) {
        self.jumps.push(number);
    }

    /// The offset that the test expects for a message, counted from 0.
    pub fn offset_of(&self, number: u64) -> u64 {
        let jumps = self.jumps.iter().filter(|before| **before <= number);
        number + JUMP * jumps.count() as u64
    }

    pub fn status(&self, at: usize) -> Option<GroupStatus> {
        self.nodes[at].plane.as_ref()?.status(group())
    }

    pub fn primary(&self) -> Option<usize> {
        (0..self.nodes.len())
            .filter(|at| self.status(*at).is_some_and(|status| status.is_primary))
            .max_by_key(|at| self.status(*at).map(|status| status.view))
    }

    /// Whether a node leads a partition.
    pub fn leads(&self, at: usize, group: GroupId) -> bool {
        let plane = self.nodes[at].plane.as_ref();
        let status = plane.and_then(|plane| plane.status(group));
        status.is_some_and(|status| status.is_primary)
    }

    pub fn submit(&mut self, at: usize, request: FrameBuffer) -> u64 {
        self.submit_to(at, group(), request)
    }

    pub fn submit_to(&mut self, at: usize, group: GroupId, request: FrameBuffer) -> u64 {
        self.token += 1;
        let token = self.token;
        let input = Input::Submit {
            token,
            group,
            request,
        };
        self.step(at, input);
        token
    }

    /// Runs until `done` or for at most `ticks`.
    pub fn run_until(&mut self, ticks: u64, mut done: impl FnMut(&Self) -> bool) -> bool {
        for _ in 0..ticks {
            if done(self) {
                return true;
            }
            self.tick(1);
        }
        done(self)
    }

    /// Sends one batch, retrying at whoever leads, until it is confirmed.
    pub fn send(&mut self, payloads: &[Vec<u8>]) -> u64 {
        for _ in 0..100 {
            let found = self.run_until(400, |world| world.primary().is_some());
            assert!(found, "a primary is elected: {:?}", self.picture());
            let at = self.primary().unwrap();
            self.request += 1;
            let token = self.submit(at, send_request(0x66, self.request, payloads));
            self.run_until(100, |world| world.answers.contains_key(&token));
            match self.answers.remove(&token) {
                Some(answer) if answer.status() == 0 => return answer.base_offset().unwrap(),
                _ => self.tick(5),
            }
        }
        panic!("the batch is confirmed: {:?}", self.picture());
    }

    pub fn poll(&mut self, at: usize, query: PollQuery) -> PollReply {
        self.token += 1;
        let token = self.token;
        self.step(
            at,
            Input::Poll {
                token,
                group: group(),
                query,
            },
        );
        self.settle();
        match self.answers.remove(&token) {
            Some(Answer::Poll(reply)) => reply,
            other => panic!("poll at {at}: {other:?}"),
        }
    }

    /// Everything a node shows, in offset order.
    pub fn all_messages(&mut self, at: usize) -> Vec<(u64, Vec<u8>)> {
        let mut all = messages(&self.poll(at, poll_query(Strategy::First, u32::MAX)));
        while let Some((last, _)) = all.last() {
            let next = poll_query(Strategy::Offset(last + 1), u32::MAX);
            let more = messages(&self.poll(at, next));
            if more.is_empty() {
                break;
            }
            all.extend(more);
        }
        all
    }

    /// Runs until every live node applied everything and shows the same offsets.
    pub fn converge(&mut self, ticks: u64) {
        let equal = |world: &Self| {
            let live = (0..world.nodes.len()).filter(|at| world.nodes[*at].plane.is_some());
            let states: Option<Vec<GroupStatus>> = live.map(|at| world.status(at)).collect();
            let Some(states) = states else { return false };
            let first = states[0];
            world.primary().is_some()
                && states.iter().all(|state| {
                    state.commit_min == first.commit_min
                        && state.commit_max == state.commit_min
                        && state.head == state.commit_min
                        && state.committed_next == first.committed_next
                        && state.flushed_next == state.committed_next
                        && !state.transferring
                })
        };
        assert!(
            self.run_until(ticks, equal),
            "nodes converge: {}",
            self.picture()
        );
    }

    pub fn picture(&self) -> String {
        let mut out = format!("{:?}", self.fenced);
        for at in 0..self.nodes.len() {
            out.push_str(&format!("\n  {at}: {:?}", self.status(at)));
            let plane = self.nodes[at].plane.as_ref();
            if let Some(replica) = plane.and_then(|plane| plane.replica(group())) {
                let log = replica.log();
                let held = (log.first(), log.last(), replica.next_committed());
                let need = replica.repair_need();
                out.push_str(&format!("\n     {:?} {held:?} {need:?}", replica.status()));
                out.push_str(&format!("\n     {:?}", replica.ignored()));
            }
        }
        out
    }
}
