//! One run: a cluster, its clients and its faults, from the first event to the verdict.
//!
//! The world owns the event queue and everything that hangs on it. A run has two phases. In the
//! safety phase every drawn fault may strike; oracles watch each step. Then everything is
//! healed, and the cluster must finish all pending work, serve new work, and converge.

mod agreement;
mod amnesia;
mod arrival;
mod audit;
mod boot;
mod calls;
mod copies;
mod corruption;
mod departure;
mod digests;
mod disk_faults;
mod faults;
mod folder_mistakes;
mod jobs;
mod links;
mod liveness;
mod marks;
mod memory;
mod mixups;
mod nodes;
mod operator;
mod outages;
mod removals;
mod script;
mod sdks;
mod slow;
mod tools;
mod transport;
pub(crate) mod usage;
mod v12;
mod watch;
mod wipes;
mod wires;

use std::collections::BTreeMap;

use biplane_vsr::Replica;
use biplane_wire::{GroupId, xxh3};

use self::nodes::Node;
use crate::client::Client;
use crate::coverage::Counters;
use crate::faults::{FaultClass, Strike};
use crate::history::History;
use crate::machine::{Answer, Call, Cause};
use crate::network::{Events, NetEvent, Network};
use crate::options::{Options, Variation};
use crate::oracle::cursors::Cursors;
use crate::oracle::losses::Losses;
use crate::oracle::node::{Readiness, Rights};
use crate::oracle::positions::Positions;
use crate::oracle::removals::Removals;
use crate::oracle::work::Work;
use crate::oracle::{Look, Oracles, Violation};
use crate::prng::{Prng, Streams};
use crate::queue::EventQueue;
use crate::time::{MILLISECOND, Nanos, SECOND, show};
pub use crate::verdict::{Outcome, Verdict};

/// Something that happens.
#[derive(Debug)]
pub(crate) enum Event {
    /// A node's tick is due.
    Tick { node: u8, boot: u32 },
    /// Something on a node's disk is due.
    Disk { node: u8 },
    /// Something on the network is due.
    Net(NetEvent),
    /// Something on the wire from one node to another is due.
    Wire((u8, u8)),
    /// A call reaches a node.
    Call {
        node: u8,
        token: u64,
        call: Box<Call>,
    },
    /// An answer reaches a client.
    Answer { token: u64, answer: Box<Answer> },
    /// A client's timer is due.
    Wake { client: usize },
    /// Something for clients of protocol 0.12.
    Link(v12::LinkEvent),
    /// Something for the models of the 0.11 SDKs.
    Sdk(sdks::SdkEvent),
    /// A fault of a class is due.
    Fault(FaultClass),
    /// A node that is down is started.
    Start { node: u8 },
    /// A copy of a disk is taken.
    Copy { node: u8 },
    /// A node is asked to stop.
    Stop { node: u8 },
    /// A paused node resumes.
    Resume { node: u8 },
    /// The current network partition heals.
    Rejoin,
    /// A flapping network partition begins or heals.
    Flap,
    /// A link stalls, as one of several.
    StallLink { from: u8, to: u8, until: Nanos },
    /// A slow node is free for its next input.
    Work { node: u8, boot: u32 },
    /// A slow node gets its normal speed back.
    EndSlowness { node: u8 },
    /// A disk has free space again.
    FreeSpace { node: u8 },
    /// Time to look whether the phase is over.
    Check,
    /// A tick of the nodes that run on wrong folders.
    GuestTick,
}

/// Where a run stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Everything may go wrong.
    Safety,
    /// Nothing goes wrong any more; clients finish.
    Liveness,
}

/// A simulated cluster with its clients, faults and oracles, for one run.
pub struct World {
    pub(crate) options: Options,
    pub(crate) streams: Streams,
    pub(crate) queue: EventQueue<Event>,
    pub(crate) network: Network,
    wires: wires::Wires,
    pub(crate) nodes: Vec<Node>,
    pub(crate) clients: Vec<Client>,
    v12: v12::Clients,
    pub(crate) sdks: sdks::Sdks,
    /// Calls under way, by token.
    pub(crate) calls: BTreeMap<u64, calls::UnderWay>,
    pub(crate) next_token: u64,
    pub(crate) fault_prng: Prng,
    /// Which chunks of state are damaged.
    chunk_prng: Prng,
    /// `None` in a run without tools.
    tool_prng: Option<Prng>,
    transport: transport::Transport,
    pub(crate) fault_numbers: BTreeMap<FaultClass, u64>,
    pub(crate) struck: Vec<Strike>,
    pub(crate) oracles: Oracles,
    pub(crate) counters: Counters,
    pub(crate) phase: Phase,
    /// Nodes that must work in the liveness phase; all of them before.
    core: Vec<bool>,
    pub(crate) completed: u64,
    pub(crate) partitioned: bool,
    /// The flapping network partition.
    flapping: Option<links::Flapping>,
    /// Clients that do not reach a node, or are not reached by it.
    client_cuts: BTreeMap<(usize, u8), links::ClientCut>,
    /// Frames by what they are and where they go.
    pub(crate) frames: crate::frames::Frames,
    pub(crate) watch: watch::Watch,
    pub(crate) audit: audit::Audit,
    votes: marks::Votes,
    operator: operator::Operator,
    agreement: agreement::Agreement,
    readiness: Readiness,
    rights: Rights,
    losses: Losses,
    removals: Removals,
    healed: amnesia::Healed,
    mixups: mixups::Mixups,
    positions: Positions,
    cursors: Cursors,
    /// By node, from its first call until it goes down.
    work: BTreeMap<u8, Work>,
    pub(crate) history: History,
    rests_until: Option<Nanos>,
    departure: Option<departure::Departure>,
    /// Since when groups of the healed cluster have had no primary.
    leaderless: BTreeMap<GroupId, Nanos>,
    pub(crate) failure: Option<Verdict>,
    /// A crash that waits for a disk.
    pub(crate) trap: Option<script::Trap>,
    planned_outage: Option<outages::PlannedOutage>,
    has_struck_at_rest: bool,
    folder_restart: Option<folder_mistakes::FolderRestart>,
    restoring: Option<copies::Restoring>,
    pub(crate) script: script::Script,
    pub(crate) trace: u64,
    pub(crate) steps: u64,
    /// Steps after which the run is given up.
    steps_max: u64,
    phase_ends: Nanos,
    log: Option<Vec<String>>,
}

/// Lines of log that are kept.
const LOG_LINES: usize = 200_000;

impl World {
    /// The world of these options, before its first event.
    #[must_use]
    pub fn new(options: Options, keep_log: bool) -> Self {
        let streams = Streams::new(options.seed);
        Self::drawing_from(streams, options, keep_log)
    }

    /// The world of these options with draws from these streams.
    #[must_use]
    pub(crate) fn drawing_from(streams: Streams, mut options: Options, keep_log: bool) -> Self {
        let network = Network::new(options.replicas, options.network, &streams);
        options.variation = Variation::of(&options, &streams);
        let clients = (0..options.clients)
            .map(|index| Client::new(index, &options, &streams))
            .collect();
        let nodes = (0..options.replicas)
            .map(|node| Node::new(node, &options, &streams))
            .collect();
        let core = vec![true; usize::from(options.replicas)];
        Self {
            queue: EventQueue::new(streams.stream("schedule")),
            fault_prng: streams.stream("faults"),
            chunk_prng: streams.stream("chunks"),
            tool_prng: options.variation.has_tools.then(|| streams.stream("tools")),
            v12: v12::Clients::new(&options, &streams),
            sdks: sdks::Sdks::default(),
            wires: wires::Wires::new(&options),
            transport: transport::Transport::default(),
            fault_numbers: BTreeMap::new(),
            struck: Vec::new(),
            phase_ends: options.safety_max,
            operator: operator::Operator::new(&options, &streams),
            agreement: agreement::Agreement::new(&streams),
            readiness: Readiness::default(),
            rights: Rights::default(),
            losses: Losses::default(),
            healed: amnesia::Healed::default(),
            removals: Removals::new(removals::scale(&options)),
            positions: Positions::default(),
            cursors: Cursors::default(),
            work: BTreeMap::new(),
            options,
            streams,
            network,
            nodes,
            clients,
            calls: BTreeMap::new(),
            next_token: 1,
            oracles: Oracles::default(),
            counters: Counters::default(),
            phase: Phase::Safety,
            core,
            completed: 0,
            partitioned: false,
            flapping: None,
            client_cuts: BTreeMap::new(),
            frames: crate::frames::Frames::default(),
            watch: watch::Watch::default(),
            audit: audit::Audit::default(),
            votes: marks::Votes::default(),
            history: History::default(),
            rests_until: None,
            departure: None,
            leaderless: BTreeMap::new(),
            failure: None,
            trap: None,
            planned_outage: None,
            has_struck_at_rest: false,
            restoring: None,
            folder_restart: None,
            mixups: mixups::Mixups::default(),
            script: script::Script::default(),
            trace: 0,
            steps: 0,
            steps_max: u64::MAX,
            log: keep_log.then(Vec::new),
        }
    }

    /// Gives the run up after so many steps.
    #[must_use]
    pub(crate) fn giving_up_after(mut self, steps: u64) -> Self {
        self.steps_max = steps;
        self
    }

    /// Runs to the verdict.
    #[must_use]
    pub fn run(mut self) -> Outcome {
        self.begin();
        self.finish()
    }

    /// Schedules the first events.
    pub(crate) fn begin(&mut self) {
        crate::bugs::switch_on(&self.options);
        for node in 0..self.options.replicas {
            let late = self.fault_prng.below(50 * MILLISECOND);
            self.queue.schedule(late, Event::Start { node });
        }
        for client in 0..self.clients.len() {
            self.clients[client].wake_at = Some(100 * MILLISECOND);
            self.queue
                .schedule(100 * MILLISECOND, Event::Wake { client });
        }
        if self.v12.count() > 0 {
            self.queue.schedule(0, Event::Link(v12::LinkEvent::Tick));
        }
        self.schedule_faults();
        self.schedule_copies();
        self.queue.schedule(100 * MILLISECOND, Event::Check);
    }

    /// Lets everything happen that is due by `until`.
    pub(crate) fn run_until(&mut self, until: Nanos) {
        while self.failure.is_none() && self.queue.next_due().is_some_and(|due| due <= until) {
            if let Some(event) = self.queue.pop() {
                let _ = self.handle(event);
            }
        }
    }

    /// Ends the safety phase at its next check, whatever its budget.
    pub(crate) fn end_safety(&mut self) {
        self.phase_ends = self.queue.now();
        self.script.is_running = false;
        self.failure = self.script.violation.take().or(self.failure.take());
    }

    /// Runs from here to the verdict.
    pub(crate) fn finish(mut self) -> Outcome {
        let mut passed = None;
        while passed.is_none() && self.failure.is_none() && !self.streams.is_misfit() {
            let Some(event) = self.queue.pop() else {
                break;
            };
            passed = self.handle(event);
            if self.steps > self.steps_max {
                let text = format!("given up after {} steps", self.steps);
                passed = passed.or(Some(Verdict::Vacuous(text)));
            }
        }
        let verdict = self
            .failure
            .take()
            .or(passed)
            .unwrap_or_else(|| Verdict::Liveness("nothing is left to happen".to_owned()));
        self.outcome(verdict)
    }

    fn outcome(mut self, mut verdict: Verdict) -> Outcome {
        self.count_edges();
        if verdict == Verdict::Passed
            && let Some(missing) = self.counters.missing(&self.options)
        {
            verdict = Verdict::Vacuous(missing);
        }
        let nodes = self.nodes.iter_mut().map(Node::describe).collect();
        Outcome {
            verdict,
            trace: self.trace,
            ended: self.queue.now(),
            steps: self.steps,
            comparisons: {
                let mut made = self.oracles.comparisons();
                made.insert("linearizability", self.history.checked());
                made.insert("O18 ready has the data", self.readiness.checked);
                made.insert("O20 rights", self.rights.checked);
                made.insert("O21 permitted losses", self.losses.checked);
                made.insert("O22 state follows the log", self.positions.checked);
                made.insert("O23 no message skipped", self.cursors.checked);
                made.extend(self.sdks.comparisons());
                made
            },
            frames: self.frames,
            counters: self.counters,
            struck: self.struck,
            history: self.history.lines(),
            log: self.log.unwrap_or_default(),
            nodes,
            is_misfit: self.streams.is_misfit(),
            recording: match self.streams.tape() {
                Some(tape) if tape.is_kept() => Some(tape.recording()),
                _ => None,
            },
            options: self.options,
        }
    }

    fn handle(&mut self, event: Event) -> Option<Verdict> {
        match event {
            _ if self.departure.is_some() && event.is_of_client() => {}
            Event::Tick { node, boot } => self.on_tick(node, boot),
            Event::GuestTick => self.tick_guests(),
            Event::Disk { node } => self.on_disk(node),
            Event::Net(event) => self.on_net(event),
            Event::Wire(link) => self.on_wire(link),
            Event::Call { node, token, call } => self.on_call(node, token, call),
            Event::Answer { token, answer } => self.on_answer(token, *answer),
            Event::Wake { client } => self.on_wake(client),
            Event::Link(event) => self.on_link(event),
            Event::Sdk(event) => self.on_sdk(event),
            Event::Fault(class) => self.on_fault(class),
            Event::Start { node } if self.is_in_core(node) => self.start(node),
            Event::Resume { node } if self.is_in_core(node) => self.resume(node),
            Event::Stop { node } if self.phase == Phase::Safety => self.ask_to_stop(node),
            Event::Copy { node } => self.copy_disk(node),
            Event::Rejoin if self.phase == Phase::Safety => self.rejoin(),
            Event::Flap if self.phase == Phase::Safety => self.flap(),
            Event::StallLink { from, to, until } if self.phase == Phase::Safety => {
                self.network.swizzle(from, to, until);
            }
            Event::Work { node, boot } => self.work(node, boot),
            Event::EndSlowness { node } if self.is_in_core(node) => self.quicken(node),
            Event::FreeSpace { node } if self.is_in_core(node) => self.end_full_disk(node),
            Event::Start { .. }
            | Event::Stop { .. }
            | Event::Resume { .. }
            | Event::Rejoin
            | Event::Flap
            | Event::StallLink { .. }
            | Event::EndSlowness { .. }
            | Event::FreeSpace { .. } => {}
            Event::Check => return self.on_check(),
        }
        None
    }

    /// The core of a group on a node that runs.
    pub(crate) fn replica(&self, node: u8, group: GroupId) -> Option<&Replica> {
        let machine = self.nodes.get(usize::from(node))?.machine.as_ref()?;
        machine.replica(group)
    }

    /// Those of all groups on all nodes that run, by node.
    fn replicas(&self) -> impl Iterator<Item = (u8, GroupId, &Replica)> {
        (0..self.options.replicas).flat_map(move |node| {
            let groups = self.groups(node).into_iter();
            groups.filter_map(move |group| Some((node, group, self.replica(node, group)?)))
        })
    }

    /// The groups that are open on a node.
    fn groups(&self, node: u8) -> Vec<GroupId> {
        self.machine(node).map_or_else(Vec::new, |it| it.groups())
    }

    fn on_net(&mut self, event: NetEvent) {
        match event {
            NetEvent::Deliver(packet) => {
                if let Some(packet) = self.network.arrive(*packet) {
                    self.deliver(packet);
                }
            }
            NetEvent::Notice {
                node,
                peer,
                connected,
                epoch,
            } => {
                if self.network.notice(node, peer, connected, epoch) {
                    self.wires.renew((node, peer));
                    self.give(node, Cause::Peer { peer, connected });
                }
            }
            NetEvent::Redial { a, b } => {
                if self.with_network(|network, now, events| network.redial(now, a, b, events)) {
                    self.shake_hands(a, b);
                }
            }
        }
    }

    /// Does something to the network now, and schedules what comes of it.
    fn with_network<T>(&mut self, act: impl FnOnce(&mut Network, Nanos, &mut Events) -> T) -> T {
        let mut events = Events::new();
        let result = act(&mut self.network, self.queue.now(), &mut events);
        self.schedule_net(events);
        result
    }

    pub(crate) fn schedule_net(&mut self, events: Events) {
        for (due, event) in events {
            self.queue.schedule(due, Event::Net(event));
        }
    }

    /// Whether a phase is over.
    fn on_check(&mut self) -> Option<Verdict> {
        let now = self.queue.now();
        self.queue.schedule(now + 50 * MILLISECOND, Event::Check);
        self.age_memories();
        self.note_healed_nodes();
        match self.phase {
            Phase::Safety => {
                self.operate();
                self.draw_node_fault();
                self.judge_timestamps();
                self.use_tool();
                let enough = self.completed >= self.options.requests;
                if enough && now >= self.options.safety_min || now >= self.phase_ends {
                    self.begin_liveness();
                }
                None
            }
            Phase::Liveness if self.departure.is_some() => self.check_departure(now),
            Phase::Liveness => self.check_liveness(now),
        }
    }

    /// Hands all nodes, as oracles see them, to `look`.
    pub(crate) fn with_looks<T>(&mut self, look: impl FnOnce(&[Look<'_>], &mut Oracles) -> T) -> T {
        let looks: Vec<Look<'_>> = self.nodes.iter().map(Node::look).collect();
        look(&looks, &mut self.oracles)
    }

    /// Records a violation; the first one ends the run.
    pub(crate) fn judge(&mut self, judged: Result<(), Violation>) {
        if let Err(violation) = judged {
            if self.is_silent(violation.oracle) {
                return self.counters.add("objections not heard", 1);
            }
            self.log(|| format!("VIOLATION {violation}"));
            let first = if self.script.is_running {
                &mut self.script.violation
            } else {
                &mut self.failure
            };
            first.get_or_insert(Verdict::Safety(violation));
        }
    }

    /// Whether the violations of an oracle are ignored.
    fn is_silent(&self, oracle: &'static str) -> bool {
        self.options.silent.as_deref() == oracle.split(' ').next()
    }

    /// Folds something that happened into the trace.
    pub(crate) fn trace(&mut self, words: [u64; 4]) {
        let [a, b, c, d] = words;
        let bytes = [self.trace, self.queue.now(), a, b, c, d].map(u64::to_le_bytes);
        self.trace = xxh3(bytes.as_flattened());
    }

    /// Adds a line to the log, if one is kept.
    pub(crate) fn log(&mut self, line: impl FnOnce() -> String) {
        let now = self.queue.now();
        if let Some(log) = &mut self.log {
            if log.len() >= 2 * LOG_LINES {
                log.drain(..LOG_LINES);
            }
            log.push(format!("{:>10} {}", show(now), line()));
        }
    }

    fn count_edges(&mut self) {
        let counts = self.network.counts();
        let run = [
            ("frames delivered", counts.delivered),
            ("frames lost", counts.lost + counts.overflowed),
            ("frames cut", counts.cut),
            ("frames corrupted", counts.corrupted),
            ("frames replayed", counts.replayed),
            ("frames straggling", counts.stragglers),
            ("frames lost with connection", counts.lost_with_connection),
            ("connections broken", counts.resets),
            ("frames into half-open connections", counts.into_half_open),
            ("frames delayed by a clog", counts.clogged),
            ("frames delayed by a swizzle", counts.swizzled),
            ("requests completed", self.completed),
            ("virtual seconds", self.queue.now() / SECOND),
        ];
        let disks = self.nodes.iter().flat_map(|node| {
            let disk = node.disk.counts();
            [
                ("disk requests", disk.executed),
                ("disk errors", disk.errors),
                ("disk requests to compress", node.disk.compressions),
                ("disk changes unsynced at crash", disk.unsynced_at_crash),
                ("disk requests interrupted", disk.interrupted),
                ("disk sectors damaged", disk.damaged),
                ("disk changes torn", disk.torn),
                ("disk reads of damaged sectors", disk.damage_met),
                ("disk requests refused for want of room", disk.refused),
                ("disk reads of misdirected writes", disk.misplaced_met),
                ("disk reads that were misdirected", disk.misread),
                ("disk reads of lost writes", disk.unwritten_met),
            ]
        });
        for (name, count) in run.into_iter().chain(disks) {
            self.counters.add(name, count);
        }
    }
}
