//! The start of a node: from the options of a run to its machine, through what can go wrong then.

use biplane_journal::{DiskPath, Replay};
use biplane_server_core::OpenFailure;
use biplane_server_core::boot;
use biplane_wire::GroupId;

use super::nodes::crash_mode;
use super::outages::Moment;
use super::{Event, Phase, Verdict, World};
use crate::bare::{BareConfig, BareNode, bare_groups};
use crate::disk::{BootDisk, CrashMode, Damage, Power};
use crate::machine::{Effect, Machine};
use crate::options::{MachineKind, Variation};
use crate::oracle::Violation;
use crate::planes::{PlanesConfig, PlanesNode};
use crate::prng::Prng;
use crate::report::catch_core;

/// Why a node did not start.
enum Failure {
    /// The disk has no free space or no power, or is broken. The next try may succeed.
    Disk,
    Refused(String),
}

/// A power cut during a boot.
#[derive(Clone, Copy)]
struct PowerCut {
    power: Power,
    mode: CrashMode,
}

impl World {
    /// Starts a node that is down: recovery is the shipped code.
    pub(crate) fn start(&mut self, node: u8) {
        self.start_with_cut(node, None);
    }

    /// Starts a node that is down, and cuts its power if the boot needs more than `requests`.
    pub(crate) fn start_until(&mut self, node: u8, requests: u64, mode: CrashMode) {
        let power = Power::For(requests);
        self.start_with_cut(node, Some(PowerCut { power, mode }));
    }

    fn start_with_cut(&mut self, node: u8, cut: Option<PowerCut>) {
        let now = self.queue.now();
        let this = &mut self.nodes[usize::from(node)];
        if this.machine.is_some() || self.mixups.is_guest(node) {
            return;
        }
        this.starting = false;
        this.stopping = false;
        this.boot += 1;
        this.disk.run_until(now);
        let cut = cut.or_else(|| self.strike_boot(node));
        let mut effects = Vec::new();
        match catch_core(|| self.open(node, cut, &mut effects)) {
            Ok(Ok(machine)) => self.started(node, machine, effects),
            Ok(Err(Failure::Disk)) => self.boot_failed(node, cut),
            Ok(Err(Failure::Refused(reason))) => {
                let text = format!("n{node} refuses to start: {reason}");
                self.log(|| text.clone());
                self.failure.get_or_insert(Verdict::Panic(text));
            }
            Err(panic) => self.panicked(node, &panic),
        }
    }

    fn open(
        &mut self,
        node: u8,
        cut: Option<PowerCut>,
        out: &mut Vec<Effect>,
    ) -> Result<Box<dyn Machine>, Failure> {
        let options = &self.options;
        let this = &mut self.nodes[usize::from(node)];
        let seed = self
            .streams
            .number(&format!("replica/{node}/{}", this.boot));
        let wall_micros = this.clock.wall_micros(self.queue.now());
        let timers = options.knobs.time(options.timers);
        match options.machine {
            MachineKind::Planes => {
                let config = PlanesConfig {
                    replica: node,
                    replica_count: options.replicas,
                    timers,
                    tiny_limits: options.tiny_limits,
                    knobs: options.knobs,
                    seed,
                    wall_micros,
                };
                let failures_before = this.disk.accesses.failures();
                let power = cut.map_or(Power::Steady, |cut| cut.power);
                let mut disk = BootDisk::with_power(&mut this.disk, power);
                let variation = Variation {
                    slip: this.slip.take(),
                    ..self.options.variation
                };
                match PlanesNode::boot(&config, variation, this.power_cuts, &mut disk, out) {
                    Ok(machine) => Ok(Box::new(machine)),
                    Err(OpenFailure::File(_)) if disk.has_failed() => Err(Failure::Disk),
                    Err(reason) if this.disk.accesses.failures() > failures_before => {
                        self.script.fatal_errors.push(reason.to_string());
                        Err(Failure::Disk)
                    }
                    Err(reason) => Err(Failure::Refused(reason.to_string())),
                }
            }
            MachineKind::Bare => {
                let config = BareConfig {
                    replica: node,
                    replica_count: options.replicas,
                    groups: bare_groups(options.partitions),
                    timers,
                    limits: if options.tiny_limits {
                        biplane_vsr::Limits::tiny()
                    } else {
                        biplane_vsr::Limits::default()
                    },
                    seed,
                };
                let machine = BareNode::open(&config, &this.disk, out);
                Ok(Box::new(machine.map_err(Failure::Refused)?))
            }
        }
    }

    fn started(&mut self, node: u8, machine: Box<dyn Machine>, effects: Vec<Effect>) {
        let now = self.queue.now();
        let this = &mut self.nodes[usize::from(node)];
        let boot = this.boot;
        let has_forgotten = this.has_forgotten;
        let first_tick = now + this.phase;
        let hides_loss = std::mem::take(&mut this.must_refill) && !machine.is_refilling();
        this.machine = Some(machine);
        self.counters.add("node starts", 1);
        self.log(|| format!("n{node} starts, boot {boot}"));
        if hides_loss {
            let text = format!("n{node} starts as a member, although its disk has lost writes");
            let oracle = "O10 acknowledged kept at restart";
            self.judge(Err(Violation::new(oracle, GroupId::METADATA, text)));
        }
        self.losses.synced_all(node);
        self.restarted(node);
        self.readiness
            .started(node, has_forgotten, &self.oracles.committed);
        self.with_network(|network, now, events| network.start(now, node, events));
        self.queue.schedule(first_tick, Event::Tick { node, boot });
        self.judge_losses(node);
        self.on_moment(node, Moment::Start);
        self.carry_out(node, None, effects);
    }

    /// The service manager tries again.
    fn boot_failed(&mut self, node: u8, cut: Option<PowerCut>) {
        let this = &mut self.nodes[usize::from(node)];
        let mode = cut.map_or(CrashMode::KeepAll, |it| it.mode);
        let has_unsynced = this.disk.is_busy();
        this.disk.kill();
        if mode != CrashMode::KeepAll {
            this.disk.settle(mode);
            this.power_cuts += 1;
            // A killed process has left unsynced data, and the boot had not synced it yet.
            if has_unsynced {
                self.lose_power(node);
            }
        }
        self.counters.add("boots cut short", 1);
        self.log(|| format!("n{node} goes down during its boot, {mode:?}"));
        // The marker of a clean stop may be gone.
        self.losses.doubt_all(node);
        self.start_later(node);
    }

    /// May damage a redo file of a node that is about to boot, and may cut the boot short.
    fn strike_boot(&mut self, node: u8) -> Option<PowerCut> {
        if !self.options.variation.has_recovery || self.phase == Phase::Liveness {
            return None;
        }
        let boot = self.nodes[usize::from(node)].boot;
        let mut prng = self.streams.stream(&format!("boot/{node}/{boot}"));
        if prng.chance(300_000) && (self.options.replicas == 1 || self.may_wipe(node)) {
            self.damage_redo(node, &mut prng);
        }
        let requests = prng.exponential(8);
        let mode = crash_mode(&mut prng);
        let power = if prng.chance(400_000) {
            Power::For(requests)
        } else if self.nodes[usize::from(node)].must_refill && prng.chance(700_000) {
            Power::PastFencing(prng.below(6))
        } else {
            return None;
        };
        Some(PowerCut { power, mode })
    }

    fn damage_redo(&mut self, node: u8, prng: &mut Prng) {
        let disk = &mut self.nodes[usize::from(node)].disk;
        // The redo files of a single node mirror each other, so damage to one must cost nothing. A
        // run keeps to one of them, because a boot that is cut short leaves the damage in place.
        let name = if self.options.replicas == 1 {
            ["commits/redo.a", "commits/redo.b"][(self.options.seed % 2) as usize]
        } else {
            ["commits/redo.0", "commits/redo.1"][prng.below(2) as usize]
        };
        let path = DiskPath::new(name).expect("a legal path");
        // The head, or the first batches: the rest of a large file is empty.
        let end = [24, 64 << 10][prng.index(2)];
        let position = prng.below(end);
        let damage = if prng.chance(500_000) {
            Damage::Unreadable
        } else {
            Damage::rot(position, prng)
        };
        if !disk.damage(&path, position, damage) {
            return;
        }
        let is_noticed = Replay::read(disk).is_err();
        self.log(|| format!("n{node} {path} goes bad at {position}"));
        if is_noticed {
            self.counters.add("redo files salvaged", 1);
            self.must_refill(node);
        }
    }

    /// The disk of a node that is down may lack what the node has acknowledged.
    pub(super) fn must_refill(&mut self, node: u8) {
        let this = &mut self.nodes[usize::from(node)];
        this.has_forgotten = true;
        this.must_refill = true;
        self.release_promises(node);
    }

    /// A process ends; whether it has left the marker of a clean stop.
    pub(super) fn end_run(&mut self, node: u8) -> bool {
        let this = &mut self.nodes[usize::from(node)];
        let is_clean = this
            .machine
            .as_ref()
            .is_some_and(|it| it.has_stopped_cleanly());
        is_clean && boot::end_run(&mut BootDisk::new(&mut this.disk)).is_ok()
    }
}
