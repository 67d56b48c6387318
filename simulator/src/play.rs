//! Scripted plays: the same cluster, with faults that a script names.
//!
//! A play runs the world without drawn faults, under the load of its clients, and does things
//! to nodes and links in between. It ends like any run: all is healed, the cluster must finish
//! and converge, and every oracle watches from the beginning.

mod broken_disks;
mod folders;

use biplane_journal::{DiskPath, DiskView};
use biplane_server_core::boot::OrderKind;
use biplane_vsr::Replica;
use biplane_wire::{GroupId, View};

pub use self::folders::Entries;
use crate::disk::{CrashMode, FolderSlip, Stall};
use crate::machine::{Answer, Call, Machine};
use crate::options::{FaultOptions, MachineKind, Options, Profile};
use crate::partitions::Cuts;
use crate::planes::{Mishap, Slip};
pub use crate::sdks::{Sdk, Task};
use crate::time::{MILLISECOND, Nanos};
pub use crate::wire::Shape;
pub use crate::world::usage::Usage;
use crate::world::{Outcome, World};

/// A play under way.
pub struct Play {
    pub(crate) world: World,
    now: Nanos,
    cuts: Cuts,
}

impl Play {
    /// A calm cluster of `replicas` under load; what runs on a node is `machine`.
    #[must_use]
    pub fn new(seed: u64, replicas: u8, machine: MachineKind) -> Self {
        Self::with(seed, replicas, machine, |_| ())
    }

    /// The same, with options changed further.
    #[must_use]
    pub fn with(
        seed: u64,
        replicas: u8,
        machine: MachineKind,
        change: impl FnOnce(&mut Options),
    ) -> Self {
        let mut options = Options::drawn(seed, Profile::Calm);
        options.replicas = replicas;
        options.machine = machine;
        options.clients = 3;
        options.partitions = 2;
        options.requests = u64::MAX;
        options.safety_max = Nanos::MAX;
        options.think_mean = 20 * MILLISECOND;
        options.timers = biplane_vsr::Timers::tiny();
        options.faults = FaultOptions::default();
        // The script alone decides what happens.
        options.overrides.push("plain=true".to_owned());
        change(&mut options);
        crate::report::quiet_panics();
        let mut world = World::new(options, std::env::var_os("BIPLANE_PLAY_LOG").is_some());
        world.script.is_running = true;
        world.begin();
        Self {
            world,
            now: 0,
            cuts: Cuts::none(replicas),
        }
    }

    /// Lets the cluster run for so many milliseconds.
    pub fn run(&mut self, milliseconds: u64) {
        self.now += milliseconds * MILLISECOND;
        self.world.run_until(self.now);
    }

    /// Runs the cluster until `done` returns true, for at most so many milliseconds, and returns
    /// whether it did. `done` is called every millisecond.
    pub fn run_while_not(&mut self, milliseconds: u64, done: impl Fn(&Self) -> bool) -> bool {
        for _ in 0..milliseconds {
            if done(self) {
                return true;
            }
            self.run(1);
        }
        done(self)
    }

    /// Whether a node runs.
    #[must_use]
    pub fn is_running(&self, node: u8) -> bool {
        self.world.is_running(node)
    }

    /// Whether a node has applied what any other running node has, in every group they have.
    #[must_use]
    pub fn is_caught_up(&self, node: u8) -> bool {
        self.world.is_caught_up(node)
    }

    /// What happened so far, by name.
    #[must_use]
    pub fn counted(&self, name: &str) -> u64 {
        self.world.counters.get(name)
    }

    /// The core of a group on a node that runs.
    #[must_use]
    pub fn replica(&self, node: u8, group: GroupId) -> Option<&Replica> {
        self.world.replica(node, group)
    }

    /// What runs on a node.
    #[must_use]
    pub fn machine(&self, node: u8) -> Option<&dyn Machine> {
        self.world.machine(node)
    }

    /// The number of messages that a node has of a partition.
    pub fn retained_messages(&mut self, node: u8, group: GroupId) -> u64 {
        let planes = self.world.nodes[usize::from(node)].planes();
        planes.map_or(0, |it| it.retained_messages(group))
    }

    /// Gives a node a call; the token of its [`Play::answer`].
    pub fn call(&mut self, node: u8, call: Call) -> u64 {
        self.world.call(node, call)
    }

    /// The answer to a call, once there is one.
    #[must_use]
    pub fn answer(&self, token: u64) -> Option<&Answer> {
        self.world.script.answers.get(&token)?.as_ref()
    }

    /// Adds a client that behaves as `sdk` and dials `node` first; returns its index. O35 judges
    /// its answers, and expects that its partitions stay and that no disk fills up.
    pub fn add_client(&mut self, sdk: Sdk, node: u8) -> usize {
        self.world.add_sdk(sdk, node)
    }

    /// Gives a client a task, which it begins once it has capacity for another request.
    ///
    /// # Panics
    ///
    /// When `client` is not from [`Play::add_client`].
    pub fn assign(&mut self, client: usize, task: Task) {
        self.world.sdks.clients[client].assign(task);
    }

    /// How many tasks of a client have neither succeeded nor failed yet.
    ///
    /// # Panics
    ///
    /// When `client` is not from [`Play::add_client`].
    #[must_use]
    pub fn open_tasks(&self, client: usize) -> usize {
        self.world.sdks.clients[client].open_tasks()
    }

    /// Asks a node to stop, as SIGTERM does. It stays down until [`Play::start`].
    pub fn stop(&mut self, node: u8) {
        self.world.ask_to_stop(node);
    }

    /// The node that leads a group, in the highest view there is.
    ///
    /// # Panics
    ///
    /// When none does.
    #[must_use]
    pub fn primary(&self, group: GroupId) -> u8 {
        let leads = |&node: &u8| self.replica(node, group).is_some_and(Replica::is_primary);
        let nodes = 0..self.world.options.replicas;
        let leading = nodes.filter(leads);
        let view = |&node: &u8| self.replica(node, group).map_or(View(0), Replica::view);
        leading.max_by_key(view).expect("a primary")
    }

    /// A node that does not lead a group.
    #[must_use]
    pub fn backup(&self, group: GroupId) -> u8 {
        (self.primary(group) + 1) % self.world.options.replicas
    }

    /// A partition group that acknowledges from memory and has committed something.
    #[must_use]
    pub fn memory_only_group(&self) -> Option<GroupId> {
        self.world.memory_only_group()
    }

    /// The highest view of a group on any node.
    #[must_use]
    pub fn view(&self, group: GroupId) -> View {
        let nodes = 0..self.world.options.replicas;
        let views = nodes.filter_map(|node| self.replica(node, group).map(Replica::view));
        views.max().unwrap_or(View(0))
    }

    /// Ops committed so far, in all groups.
    #[must_use]
    pub fn committed(&self) -> u64 {
        self.world.counters.get("ops committed")
    }

    /// From now on frames from one node to the other pass the server's scheduler and such a link.
    pub fn shape(&mut self, from: u8, to: u8, shape: Shape) {
        self.world.shape((from, to), shape);
    }

    /// Bytes that the present connection of a [shaped](Play::shape) link has carried.
    #[must_use]
    pub fn carried(&self, from: u8, to: u8) -> u64 {
        self.world.carried((from, to))
    }

    /// Nothing passes from one node to the other.
    pub fn cut(&mut self, from: u8, to: u8) {
        self.cuts.cut(from, to);
        self.world.cut(self.cuts.clone());
    }

    /// Nothing passes between a node and all others.
    pub fn isolate(&mut self, node: u8) {
        for peer in (0..self.world.options.replicas).filter(|&peer| peer != node) {
            self.cuts.cut(node, peer);
            self.cuts.cut(peer, node);
        }
        self.world.cut(self.cuts.clone());
    }

    /// Everything passes again.
    pub fn heal_network(&mut self) {
        self.cuts = Cuts::none(self.world.options.replicas);
        self.world.cut(self.cuts.clone());
    }

    /// Power fails at a node; `mode` decides what is kept of its unsynced changes.
    pub fn crash(&mut self, node: u8, mode: CrashMode) {
        self.world.crash(node, mode);
    }

    /// Power fails at a node once its disk has executed its request number `step`, counted as
    /// by [`Play::disk_steps`]. With `heard` the node still acts on its completion.
    pub fn crash_at_step(&mut self, node: u8, step: u64, mode: CrashMode, heard: bool) {
        self.world.crash_at_step(node, step, mode, heard);
    }

    /// Requests that the disk of a node has executed since the beginning.
    #[must_use]
    pub fn disk_steps(&self, node: u8) -> u64 {
        self.world.disk_steps(node)
    }

    /// System calls that have changed the disk of a node since the beginning.
    #[must_use]
    pub fn disk_calls(&self, node: u8) -> u64 {
        self.world.nodes[usize::from(node)].disk.calls_made()
    }

    /// Lets the disk of a node make `calls` more of those, and then stall until the node crashes.
    pub fn stall_disk_after(&mut self, node: u8, calls: u64, stall: Stall) {
        let disk = &mut self.world.nodes[usize::from(node)].disk;
        disk.stall_after(calls, stall);
    }

    /// Whether that stall has begun.
    #[must_use]
    pub fn is_disk_stalled(&self, node: u8) -> bool {
        self.world.nodes[usize::from(node)].disk.is_stalled()
    }

    /// The files of a node, as its next start would read them.
    #[must_use]
    pub fn disk(&self, node: u8) -> &dyn DiskView {
        &self.world.nodes[usize::from(node)].disk
    }

    /// What a node has read and written, and what it holds in memory.
    #[must_use]
    pub fn usage(&mut self, node: u8) -> Usage {
        self.world.usage(node)
    }

    /// The paths and lengths of a node's files.
    #[must_use]
    pub fn files(&mut self, node: u8) -> Vec<(String, u64)> {
        let files = self.world.nodes[usize::from(node)].disk.inventory();
        files
            .into_iter()
            .map(|(path, len, _)| (path, len))
            .collect()
    }

    /// Takes what a node has synced out of its page cache, and gives its disk this rate.
    ///
    /// # Panics
    ///
    /// When the rate is zero, or the play lacks the setting `synctime`.
    pub fn chill_disk(&mut self, node: u8, bytes_per_second: u64) {
        let disk = &mut self.world.nodes[usize::from(node)].disk;
        disk.set_rate(bytes_per_second);
        disk.chill();
    }

    /// Damages a byte of a segment, if another node has a good copy; says whether.
    pub fn damage_segment(&mut self, node: u8, path: &str, position: u64) -> bool {
        DiskPath::new(path).is_ok_and(|path| self.world.corrupt_segment(node, &path, position))
    }

    /// Like [`Self::damage_segment`], but the whole sector becomes unreadable, in any file.
    pub fn break_sector(&mut self, node: u8, path: &str, position: u64) -> bool {
        DiskPath::new(path).is_ok_and(|path| self.world.break_sector(node, &path, position))
    }

    /// Takes a node down and its disk away, if a copy of everything is left; says whether.
    pub fn wipe(&mut self, node: u8) -> bool {
        let may = self.world.may_wipe(node);
        if may {
            self.world.wipe(node);
        }
        may
    }

    /// Kills a node, and damages a file that its partitions share; says whether it has that file.
    pub fn damage_shared_file(&mut self, node: u8, path: &str) -> bool {
        DiskPath::new(path).is_ok_and(|path| self.world.corrupt_shared_file(node, &path))
    }

    /// `biplane recover force-lead` on a node that is down.
    pub fn order_force_lead(&mut self, node: u8) {
        self.world.order(node, OrderKind::ForceLead);
    }

    /// `biplane recover accept-damage` on a node that is down.
    pub fn order_accept_damage(&mut self, node: u8) {
        self.world.order(node, OrderKind::AcceptDamage);
    }

    /// Takes a snapshot of a node's disk.
    pub fn copy_disk(&mut self, node: u8) {
        self.world.copy_disk(node);
    }

    /// Kills a node, and puts the snapshot in place of its disk if one was taken.
    pub fn restore_disk(&mut self, node: u8) {
        self.world.restore_disk(node);
    }

    /// Starts a node that is down.
    pub fn start(&mut self, node: u8) {
        self.world.start(node);
    }

    /// Starts a node that is down with one setting wrong.
    pub fn start_with(&mut self, node: u8, slip: Slip) {
        self.world.nodes[usize::from(node)].slip = Some(slip);
        self.start(node);
    }

    /// Kills all nodes, and starts them with the same mistake in their data folders, or with `None`
    /// corrects the last one.
    pub fn restart_all_with(&mut self, slip: Option<FolderSlip>) {
        self.world.restart_all_with(slip);
    }

    /// Inflicts a fault or an operator's command on a node for so many milliseconds.
    pub fn suffer(&mut self, node: u8, mishap: Mishap, milliseconds: u64) {
        self.world.sdks.health.on_node_fault(mishap);
        self.world.suffer(node, mishap, milliseconds / 10);
    }

    /// The connection of `peer` to `blind` is gone, and `blind` does not know of it for so many
    /// milliseconds; says whether there was one.
    pub fn open_half(&mut self, blind: u8, peer: u8, milliseconds: u64) -> bool {
        let until = self.now + milliseconds * MILLISECOND;
        self.world.open_half((blind, peer), until, false)
    }

    /// From now on each step of a node takes so many microseconds, more or less.
    pub fn slow_down(&mut self, node: u8, microseconds: u64) {
        let cost = microseconds * crate::time::MICROSECOND;
        self.world.slow_down(node, cost, "play/slow");
    }

    /// Ends [`Play::slow_down`].
    pub fn quicken(&mut self, node: u8) {
        self.world.quicken(node);
    }

    /// Makes the disk of a node full, or gives it free space again.
    pub fn fill_disk(&mut self, node: u8, full: bool) {
        self.world.nodes[usize::from(node)].disk.fill(full);
    }

    /// Another program fills the disk of a node, and also takes the reserve that the node releases.
    pub fn fill_disk_and_reserve(&mut self, node: u8) {
        self.fill_disk(node, true);
        self.world.nodes[usize::from(node)].disk.reserve.exhaust();
    }

    /// Pauses a node, as SIGSTOP does.
    pub fn pause(&mut self, node: u8) {
        self.world.pause(node);
    }

    /// Resumes a paused node.
    pub fn resume(&mut self, node: u8) {
        self.world.resume(node);
    }

    /// The last events, if `BIPLANE_PLAY_LOG` is set, the state of every node, and what oracles
    /// have objected to: for a script that fails.
    #[must_use]
    pub fn describe(&mut self) -> String {
        self.world.describe()
    }

    /// Heals everything and runs to the verdict.
    #[must_use]
    pub fn finish(mut self) -> Outcome {
        self.world.end_safety();
        self.world.finish()
    }
}
