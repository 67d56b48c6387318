//! The server's node core, with the simulated world as its driver.
//!
//! Nothing here decides what a node does. Calls reach the core as client frames, and its jobs
//! (passwords, partition recovery) complete at the next tick, and those of shards at any step.

mod bounds;
mod connections;
mod draws;
mod facts;
mod links;
mod marks;
mod node_faults;
mod request_memory;
mod setup;
mod space;
mod threads;
mod tools;

use std::collections::BTreeSet;

use biplane_journal::DiskView;
use biplane_metadata_plane::snapshot::{TableImage, decode_snapshot, encode_snapshot};
use biplane_metadata_plane::state::MetadataState;
use biplane_partition_plane as partition;
use biplane_server_core::boot::{self, Folder};
use biplane_server_core::network::{Ended, LinkLoad};
use biplane_server_core::{ClientInput, Core, Input, Job, JobResult, OpenFailure, Output, Setup};
use biplane_vsr::{Durability, Replica, Unready};
use biplane_wire::{ClientId, GroupId, Operation, ReplicaId, xxh3};

use self::connections::Connections;
use self::draws::Draws;
use self::facts::Facts;
pub(crate) use self::facts::directory;
use self::marks::Marks;
pub use self::node_faults::Mishap;
use self::node_faults::NodeFaults;
use self::request_memory::RequestMemory;
pub(crate) use self::setup::{TINY_SCALE, sessions_max, shares};
use self::space::SpaceWatch;
use self::threads::Threads;
use self::tools::Tools;
pub(crate) use self::tools::{Backup, Tool};
use crate::knobs::Knobs;
use crate::machine::{Answer, Bound, Call, Cause, Effect, GroupFacts, Machine, core_bounds};
use crate::options::Variation;
pub use crate::options::variation::Slip;
use crate::v12::{Link, Reply};

/// The configuration of a [`PlanesNode`].
#[derive(Clone, Debug)]
pub struct PlanesConfig {
    /// This replica.
    pub replica: u8,
    /// Members of the cluster.
    pub replica_count: u8,
    /// Intervals.
    pub timers: biplane_vsr::Timers,
    /// Whether every limit is tiny.
    pub tiny_limits: bool,
    /// Paths that are forced.
    pub knobs: Knobs,
    /// The seed of the node's random choices. It differs at every boot.
    pub seed: u64,
    /// What the wall clock says.
    pub wall_micros: u64,
}

/// Name of the user all clients log in as.
pub const ROOT: &str = "iggy";

/// A simulated node that runs the server's node core.
pub struct PlanesNode {
    core: Core,
    threads: Threads,
    outputs: Vec<Output>,
    connections: Connections,
    pub(crate) unreleased: RequestMemory,
    /// By link, for the world to take; `None` closes it.
    link_replies: Vec<(u64, Option<Reply>)>,
    tools: Tools,
    marks: Marks,
    node_faults: NodeFaults,
    variation: Variation,
    /// Decides where batches of inputs end.
    draws: Draws,
    is_in_batch: bool,
    steps: u64,
    /// Bytes of replies that slow clients have not read.
    unwritten: usize,
    /// Results of jobs, and the loads of links, for the next tick.
    results: Vec<Input>,
    facts: Facts,
    wall_micros: u64,
    sessions_max: u64,
    space: SpaceWatch,
    /// What the core has reported.
    losses: Vec<partition::Loss>,
    /// What the links have to drop, each with the number of effects that come before it.
    pub(crate) withdrawals: Vec<(usize, Ended)>,
    is_ready: bool,
    stopped_cleanly: Option<bool>,
}

/// Chance that a batch goes on after an input, in parts of a million. A tick ends it.
const BATCH_PARTS: u32 = 850_000;
/// Steps between two checks of the core's parts. Checking every step costs a sixth of a run.
const CORE_CHECK_STEPS: u64 = 5;

impl PlanesNode {
    /// Opens a node from what the disk holds after a crash.
    ///
    /// # Errors
    ///
    /// The reason for which the node refuses to start, as text.
    pub fn open(
        config: &PlanesConfig,
        disk: &dyn DiskView,
        out: &mut Vec<Effect>,
    ) -> Result<Self, String> {
        // Any start may follow a power cut.
        let (variation, power_cuts) = (Variation::default(), config.seed >> 32);
        let open = |setup, outputs: &mut _| Core::open(setup, disk, config.wall_micros, outputs);
        let node = Self::new(config, variation, power_cuts, open);
        let mut node = node.map_err(|error| error.to_string())?;
        node.run(Vec::new(), true, disk, out);
        Ok(node)
    }

    /// Starts a node as the server does, on a machine that has lost its page cache so often.
    pub(crate) fn boot(
        config: &PlanesConfig,
        variation: Variation,
        power_cuts: u64,
        folder: &mut dyn Folder,
        out: &mut Vec<Effect>,
    ) -> Result<Self, OpenFailure> {
        let open = |setup, outputs: &mut _| Core::boot(setup, folder, config.wall_micros, outputs);
        let mut node = Self::new(config, variation, power_cuts, open)?;
        boot::begin_run(folder)?;
        node.run(Vec::new(), true, folder.view(), out);
        Ok(node)
    }

    fn new(
        config: &PlanesConfig,
        variation: Variation,
        power_cuts: u64,
        open: impl FnOnce(Setup, &mut Vec<Output>) -> Result<Core, OpenFailure>,
    ) -> Result<Self, OpenFailure> {
        let mut setup = setup::of(config, &variation, power_cuts);
        let threads = Threads::new(variation.sharding, config.seed, &mut setup);
        let sessions_max = setup.metadata.limits.clients_table_max.into();
        let mut outputs = Vec::new();
        Ok(Self {
            core: open(setup, &mut outputs)?,
            threads,
            outputs,
            connections: Connections::new(variation.has_tools),
            unreleased: RequestMemory::default(),
            link_replies: Vec::new(),
            tools: Tools::default(),
            marks: Marks::default(),
            node_faults: NodeFaults::default(),
            variation,
            draws: Draws(!config.seed),
            is_in_batch: false,
            steps: 0,
            unwritten: 0,
            results: Vec::new(),
            facts: Facts::default(),
            wall_micros: config.wall_micros,
            sessions_max,
            space: SpaceWatch::default(),
            losses: Vec::new(),
            withdrawals: Vec::new(),
            is_ready: false,
            stopped_cleanly: None,
        })
    }

    /// The core gets the request with the next tick.
    pub(crate) fn ask(&mut self, tool: Tool) {
        self.tools.asked.push(tool);
    }

    /// The time of the next step, and how the links stand if it is a tick.
    pub(crate) fn observe(&mut self, wall_micros: u64, loads: Vec<(ReplicaId, LinkLoad)>) {
        self.wall_micros = wall_micros;
        let inputs = loads
            .into_iter()
            .map(|(peer, load)| Input::LinkLoad(peer, load));
        self.results.extend(inputs);
    }

    /// Gives the node its time since boot with the next tick.
    pub(crate) fn observe_since_boot(&mut self, micros: u64) {
        self.results.push(Input::SinceBoot(micros));
    }

    pub(crate) fn suffer(&mut self, mishap: Mishap, ticks: u64) {
        self.node_faults.begin(mishap, self.core.tick() + ticks);
    }

    pub(crate) fn has_node_fault(&self) -> bool {
        self.node_faults.is_any()
    }

    pub(crate) fn has_heard_clocks(&self) -> bool {
        self.core.has_heard_clocks()
    }

    /// Whether it could take over any group, and none of its own is unready.
    pub(crate) fn is_fit(&self) -> bool {
        self.core.is_fit() && self.is_ready
    }

    /// Whether the next input may also bring about the work of earlier ones: at the end of a batch,
    /// or when polls find memory.
    pub(crate) fn holds_work(&self) -> bool {
        self.is_in_batch || self.core.pressure().polls_wait
    }

    pub(crate) fn awaits_poll(&self, group: GroupId) -> bool {
        self.connections.awaits_poll(group)
    }

    /// Bytes that its partitions hold.
    pub(crate) fn memory(&self) -> usize {
        let groups = self.groups().into_iter();
        let uses = groups.filter_map(|group| self.plane(group).memory_use(group));
        uses.map(|held| {
            held.uncommitted
                + held.unflushed
                + held.held
                + held.cached
                + held.last
                + held.logged
                + held.for_polls
        })
        .sum()
    }

    pub(crate) fn take_backups(&mut self) -> Vec<Backup> {
        std::mem::take(&mut self.tools.backups)
    }

    pub(crate) fn take_marks(&mut self) -> Vec<&'static str> {
        std::mem::take(&mut self.marks.new)
    }

    /// Gives the core inputs, and those that its outputs bring about.
    fn run(
        &mut self,
        mut inputs: Vec<Input>,
        ends_batch: bool,
        disk: &dyn DiskView,
        out: &mut Vec<Effect>,
    ) {
        self.is_in_batch = !ends_batch;
        self.steps += 1;
        loop {
            let first = [Input::Unwritten(self.unwritten)].into_iter();
            let last = ends_batch.then_some(Input::EndOfBatch);
            for input in first.chain(inputs.drain(..)).chain(last) {
                self.marks.note_input(&input);
                self.unreleased.note_input(&input);
                let clock = self
                    .wall_micros
                    .saturating_add_signed(self.node_faults.clock_error());
                self.core.step(clock, input, &mut self.outputs);
            }
            self.marks.note_pressure(self.core.pressure());
            let mut outputs = std::mem::take(&mut self.outputs);
            inputs.extend(
                outputs
                    .drain(..)
                    .filter_map(|output| self.carry_out(output, disk, out)),
            );
            self.outputs = outputs;
            inputs.append(&mut self.connections.inputs);
            if inputs.is_empty() {
                return self.facts.update(&self.core);
            }
        }
    }

    /// What the driver tells the core with a tick.
    fn tick_inputs(&mut self) -> Vec<Input> {
        self.unwritten /= 2;
        if self.planes().any(|plane| plane.held_disk_bytes() > 0) {
            self.marks.note_held();
        }
        let tick = [
            self.threads.on_tick(),
            Input::DiskRoom(self.disk_room()),
            self.compressor_state(),
            Input::Syncs(self.space.syncs),
            Input::DiskFull(self.counts_as_full()),
            Input::InodesLow(self.counts_as_full() && self.variation.budget.is_some()),
            Input::SpareInodes(!self.counts_as_full()),
            Input::Tick,
        ];
        let tools = self.tools.inputs(&self.core);
        self.results.drain(..).chain(tools).chain(tick).collect()
    }

    /// Returns the input that answers `output` at once, if there is one.
    fn carry_out(
        &mut self,
        output: Output,
        disk: &dyn DiskView,
        out: &mut Vec<Effect>,
    ) -> Option<Input> {
        self.unreleased.note_output(&output);
        match output {
            Output::SendMetadata(to, message) | Output::SendPartition(to, message) => {
                out.push(Effect::Send { to: to.0, message });
            }
            Output::Reply(id, frame) => {
                self.unwritten += self.variation.budget.map_or(0, |_| frame.size());
                if id >= Link::FIRST_ID {
                    return self.reply_on_link(id, &frame);
                }
                self.connections
                    .receive(id, &frame, self.core.metadata(), out)
            }
            Output::Close(id @ Link::FIRST_ID..) => self.link_replies.push((id, None)),
            Output::Pause(id) => return Some(Input::Client(id, ClientInput::Resume)),
            Output::Close(id) => self.connections.on_closed(id, out),
            Output::Exported(number, exported) => self.tools.on_exported(number, &exported),
            Output::Identified(number, owner) => self.tools.on_identified(number, owner),
            Output::Disk(request) => out.extend(self.node_faults.pass(request).map(Effect::Disk)),
            Output::Recover(recovery) => self.results.push(Input::Recovered(recovery.run(disk))),
            Output::RunShard(job) => self.threads.start(job),
            Output::Job(token, job) => {
                let salt = xxh3(format!("{} {token}", self.wall_micros).as_bytes());
                self.results
                    .push(Input::JobDone(token, result_of(job, salt)));
            }
            Output::Health(health) => self.is_ready = health.is_ready(),
            Output::Fenced(group, reason) => out.push(Effect::Fenced { group, reason }),
            Output::Withdraw(ended) => self.withdrawals.push((out.len(), ended)),
            Output::Lost(loss) => self.losses.push(loss),
            Output::Halt(reason) => out.push(Effect::Halt(format!("{reason:?}"))),
            Output::Disconnect => {
                self.space.is_saving = true;
                return Some(Input::Disconnected);
            }
            Output::Stopped { is_clean } => self.stopped_cleanly = Some(is_clean),
            _ => {}
        }
        None
    }
}

/// A password's hash is its salt and the password itself.
fn result_of(job: Job, salt: u64) -> JobResult {
    match job {
        Job::VerifyPassword(password, hash) => {
            JobResult::Verified(hash.filter(|hash| hash.split('$').nth(1) == Some(&password)))
        }
        Job::HashPassword(password) => JobResult::Text(format!("{salt:x}${password}")),
        Job::GenerateToken => JobResult::Text(format!("{salt:x}")),
        _ => JobResult::Failed,
    }
}

impl Machine for PlanesNode {
    fn step(&mut self, cause: Cause, disk: &dyn DiskView, out: &mut Vec<Effect>) {
        self.threads.begin_step();
        let may_go_on = self.variation.has_batches && !matches!(cause, Cause::Tick { .. });
        let ends_batch = !may_go_on || !self.draws.chance(BATCH_PARTS);
        let inputs = match cause {
            // The process is about to end.
            _ if self.stopped_cleanly.is_some() => return,
            Cause::Tick { wall_micros } => {
                self.wall_micros = wall_micros;
                let (mut inputs, released) = self.node_faults.tick(self.core.tick());
                out.extend(released.into_iter().map(Effect::Disk));
                inputs.append(&mut self.tick_inputs());
                inputs
            }
            // The server has no links to nodes that its roster lacks.
            Cause::Frame { from: peer, .. } | Cause::Peer { peer, .. }
                if peer >= self.core.metadata().replica().config().replica_count =>
            {
                return;
            }
            Cause::Frame { from, frame } => vec![Input::Frame(ReplicaId(from), *frame)],
            Cause::Disk(done) => {
                self.space.note_completion(&done, self.core.tick());
                vec![Input::Disk(done)]
            }
            Cause::Peer { peer, connected } => vec![Input::Link(ReplicaId(peer), connected)],
            Cause::Call { token, call } if matches!(*call, Call::Directory) => {
                let answer = Answer::Directory(directory(self.core.metadata().state()));
                return out.push(Effect::Answer { token, answer });
            }
            Cause::Call { token, call } => {
                self.connections.send(token, *call, self.core.metadata());
                std::mem::take(&mut self.connections.inputs)
            }
            Cause::Flush => vec![Input::Stop],
        };
        self.run(inputs, ends_batch, disk, out);
        // Only `biplane recover` or a foreign folder can cause a conflict.
        assert_eq!(self.core.metadata().conflict(), None);
    }

    fn finish_job(&mut self, disk: &dyn DiskView, out: &mut Vec<Effect>) -> bool {
        let done = self.threads.finish();
        done.map(|done| self.run(vec![done], true, disk, out))
            .is_some()
    }

    fn groups(&self) -> Vec<GroupId> {
        let mut groups = vec![GroupId::METADATA];
        groups.extend(self.planes().flat_map(|plane| plane.groups()));
        groups[1..].sort_unstable();
        groups
    }

    fn replica(&self, group: GroupId) -> Option<&Replica> {
        if group.is_metadata() {
            return Some(self.core.metadata().replica());
        }
        self.plane(group).replica(group)
    }

    fn durability(&self, group: GroupId, operation: Operation) -> Durability {
        let is_persisted = || {
            Some(
                self.replica(group)
                    .map(|_| self.plane(group))?
                    .is_persisted(group),
            )
        };
        self.facts.durability(group, operation, is_persisted)
    }

    fn facts(&self, group: GroupId) -> Option<GroupFacts> {
        // A shard may close a deleted group and begin its next job in one step.
        let is_closed = self.facts.is_deleted(group) && self.replica(group).is_none();
        self.facts.of(group).filter(|_| !is_closed)
    }

    fn digest(&self, group: GroupId) -> u64 {
        if group.is_metadata() {
            let state = self.core.metadata().state();
            let bytes = encode_snapshot(
                0,
                self.core.metadata().commit_min(),
                state,
                &TableImage::default(),
            );
            return xxh3(&bytes);
        }
        let current = self
            .plane(group)
            .stats(group)
            .map(|stats| stats.current_offset);
        let (offsets, generation) = (self.consumer_offsets(group), self.purge_generation(group));
        xxh3(format!("{offsets:?} {current:?} {generation}").as_bytes())
    }

    fn next_offset(&self, group: GroupId) -> Option<u64> {
        let status = self.plane(group).status(group)?;
        Some(status.committed_next)
    }

    fn may_keep_numbering(&self, group: GroupId) -> bool {
        self.plane(group).may_keep_numbering()
    }

    fn purge_generation(&self, group: GroupId) -> u64 {
        let status = self.plane(group).status(group);
        status.map_or(0, |it| it.purge_generation)
    }

    fn consumer_offsets(&self, group: GroupId) -> Vec<(partition::ConsumerKey, u64)> {
        self.plane(group).stored_offsets(group)
    }

    fn lacks_consumer_offset(&self, group: GroupId) -> bool {
        let mut damage = self.plane(group).damage();
        damage.any(|it| it.group == group && it.file.starts_with("offsets/"))
    }

    fn sessions(&self, group: GroupId) -> u64 {
        if !group.is_metadata() {
            return 0;
        }
        let Ok(snapshot) = decode_snapshot(&self.core.metadata().encode_state()) else {
            return 0;
        };
        // Slots and older replies may differ on a node that got the table by a state transfer.
        let slots = snapshot.table.slots.iter().map(|(_, session)| session);
        let known = slots.chain(&snapshot.table.fences).map(|session| {
            let checksum = session.watermark_checksum;
            (
                session.client,
                session.epoch,
                session.user_id,
                session.watermark,
                checksum,
            )
        });
        let known: BTreeSet<_> = known.collect();
        xxh3(format!("{known:?}").as_bytes())
    }

    fn describe(&self, group: GroupId) -> String {
        if group.is_metadata() {
            return format!("{:?}", self.core.metadata().status().checkpoint_op);
        }
        let offsets = self.plane(group).stored_offsets(group);
        let stats = self.plane(group).stats(group);
        let generation = self.purge_generation(group);
        format!("stored {offsets:?} {stats:?} generation {generation}")
    }

    fn bounds(&self, out: &mut Vec<Bound>) {
        core_bounds(GroupId::METADATA, self.core.metadata().replica(), out);
        self.planes()
            .for_each(|plane| bounds::of_partitions(plane, out));
        let (sessions, most) = (self.core.metadata().status().sessions, self.sessions_max);
        out.push(Bound::new(GroupId::METADATA, "sessions", sessions, most));
    }

    fn is_flushed(&self) -> bool {
        self.stopped_cleanly.is_some()
    }

    fn has_stopped_cleanly(&self) -> bool {
        self.stopped_cleanly == Some(true)
    }

    fn has_exited_with_success(&self) -> bool {
        self.stopped_cleanly.is_some() && !self.core.has_unsaved()
    }

    fn is_ready(&self) -> bool {
        self.is_ready
    }

    fn completed_freeze(&self) -> Option<String> {
        self.core.completed_freeze()
    }

    fn metadata(&self) -> Option<&MetadataState> {
        Some(self.core.metadata().state())
    }

    fn is_connected(&self, client: ClientId) -> bool {
        self.connections.has_login(client)
    }

    fn is_refilling(&self) -> bool {
        let is_member = |group| {
            self.plane(group)
                .replica(group)
                .is_some_and(|it| !it.is_amnesic())
        };
        let refilled = self.core.metadata().refilled_revision();
        let mut specs = self.core.metadata().state().topology();
        self.core.metadata().is_recovering()
            || specs.any(|spec| spec.created_revision <= refilled && !is_member(spec.group))
            || self
                .planes()
                .flat_map(|plane| plane.groups())
                .any(|group| !is_member(group))
    }

    fn unready(&self) -> Option<(GroupId, Unready)> {
        let metadata = self
            .core
            .metadata()
            .unready()
            .map(|it| (GroupId::METADATA, it));
        metadata.or_else(|| self.planes().find_map(|plane| plane.unready().next()))
    }

    fn take_losses(&mut self) -> Vec<partition::Loss> {
        std::mem::take(&mut self.losses)
    }

    fn as_any(&mut self) -> Option<&mut dyn std::any::Any> {
        Some(self)
    }

    fn check_invariants(&self) {
        if self.steps.is_multiple_of(CORE_CHECK_STEPS) {
            self.core.check_invariants();
        }
        self.core.metadata().check_invariants();
        self.planes().for_each(|plane| plane.check_invariants());
    }
}
