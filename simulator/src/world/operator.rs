//! An operator who follows the manual: restarts the nodes, or replaces or restores their disks one
//! by one, and goes on whenever all nodes say that they are ready.
//!
//! Unlike a fault, the operator knows nothing else of the cluster.

use biplane_server_core::boot::{self, Order, OrderKind};

use super::World;
use super::copies::Restoring;
use crate::disk::{BootDisk, CrashMode};
use crate::options::{MachineKind, Options};
use crate::planes::Slip;
use crate::prng::{Prng, Streams};
use crate::time::{Nanos, SECOND};

/// What is done to each node in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Procedure {
    Restart,
    StopAndReplaceDisk,
    KillAndReplaceDisk,
    /// With `recover rejoin`.
    StopAndRestoreCopy,
}

pub(super) struct Operator {
    /// Those that it chooses from; none in a run without an operator.
    procedures: &'static [Procedure],
    prng: Prng,
    /// The nodes that the current procedure has not reached yet.
    todo: Vec<(u8, Procedure)>,
    /// The node that it has asked to stop.
    stopping: Option<(u8, Procedure)>,
    rests_until: Nanos,
}

impl Operator {
    pub(super) fn new(options: &Options, streams: &Streams) -> Self {
        use Procedure::{KillAndReplaceDisk, Restart, StopAndReplaceDisk, StopAndRestoreCopy};
        // Readiness cannot know that a disk has dropped the other copy of a record.
        let faults = options.faults;
        let loses_records = faults
            .rot
            .or(faults.decay)
            .or(faults.misdirect)
            .or(faults.lost_write);
        Self {
            procedures: if options.variation.has_operator && options.machine == MachineKind::Planes
            {
                if options.replicas < 3 || loses_records.is_some() {
                    &[Restart]
                } else if options.variation.has_recovery {
                    &[Restart, KillAndReplaceDisk, StopAndRestoreCopy]
                } else {
                    &[Restart, StopAndReplaceDisk, KillAndReplaceDisk]
                }
            } else {
                &[]
            },
            prng: streams.stream("operator"),
            todo: Vec::new(),
            stopping: None,
            rests_until: SECOND,
        }
    }

    /// Whether it waits for this node's stop in order to take its disk.
    pub(super) fn takes_disk_of(&self, node: u8) -> bool {
        self.stopping
            .is_some_and(|(id, procedure)| id == node && procedure != Procedure::Restart)
    }
}

impl World {
    /// Takes the next step if `biplane status` would exit with 0.
    pub(super) fn operate(&mut self) {
        let now = self.queue.now();
        let operator = &mut self.operator;
        let is_ready = |node: &super::Node| {
            !node.paused && !node.stopping && node.machine.as_ref().is_some_and(|it| it.is_ready())
        };
        if operator.procedures.is_empty()
            || now < operator.rests_until
            || !self.nodes.iter().all(is_ready)
        {
            return;
        }
        let Some((node, procedure)) = operator.todo.pop() else {
            let procedure = operator.procedures[operator.prng.index(operator.procedures.len())];
            operator.todo = (0..self.options.replicas)
                .map(|node| (node, procedure))
                .collect();
            operator.prng.shuffle(&mut operator.todo);
            operator.rests_until = now + operator.prng.exponential(2 * SECOND);
            return;
        };
        self.log(|| format!("the operator begins {procedure:?} of n{node}"));
        self.operator.stopping = Some((node, procedure));
        match procedure {
            Procedure::KillAndReplaceDisk => _ = self.operator_goes_on(node),
            _ => self.ask_to_stop(node),
        }
    }

    /// A node has stopped; false when the operator did not ask for that.
    pub(super) fn operator_goes_on(&mut self, node: u8) -> bool {
        let Some((_, procedure)) = self.operator.stopping.take_if(|(id, _)| *id == node) else {
            return false;
        };
        self.crash(node, CrashMode::KeepAll);
        match procedure {
            Procedure::Restart => self.counters.add("operator: nodes restarted", 1),
            Procedure::StopAndRestoreCopy => {
                self.counters.add("operator: rejoin", 1);
                self.restore_disk(node);
                // The command refuses an empty folder, which needs no rejoin.
                let _ = boot::rejoin(&mut self.disk_for_command(node));
                self.must_refill(node);
            }
            _ => {
                self.counters.add("operator: disks replaced", 1);
                let is_mistaken =
                    self.options.variation.has_node_faults && self.operator.prng.chance(500_000);
                self.nodes[usize::from(node)].slip = is_mistaken.then_some(Slip::RootPassword);
                self.wipe(node);
            }
        }
        self.start_later(node);
        true
    }

    /// Gives an order of `biplane recover` to a cluster that is done. Nothing may be lost by it.
    pub(super) fn recover_at_rest(&mut self, node: u8) {
        if self.is_decayed() {
            self.counters.add("operator: accept-damage", 1);
            self.restart_with(node, OrderKind::AcceptDamage);
        } else {
            // By then the survivor has begun to write everything.
            let at = self.queue.now() + SECOND;
            self.restoring = Some(Restoring::FromOne { at, survivor: node });
        }
    }

    /// All nodes but one lose their disks, and that one is told to lead.
    pub(super) fn force_lead(&mut self, survivor: u8) {
        for node in (0..self.options.replicas).filter(|it| *it != survivor) {
            self.wipe(node);
            self.start_later(node);
        }
        self.restart_with(survivor, OrderKind::ForceLead);
    }

    fn restart_with(&mut self, node: u8, kind: OrderKind) {
        self.crash(node, CrashMode::KeepAll);
        self.order(node, kind);
        self.start_later(node);
    }

    /// `biplane recover` on a node that is down.
    pub(crate) fn order(&mut self, node: u8, kind: OrderKind) {
        self.log(|| format!("the operator orders {kind:?} of n{node}"));
        if kind == OrderKind::ForceLead {
            self.counters.add("operator: force-lead", 1);
        }
        Order::give(&mut self.disk_for_command(node), kind, &[]).expect("a disk with room");
    }

    /// The disk of a stopped node, for a command. The operator frees space on it first.
    fn disk_for_command(&mut self, node: u8) -> BootDisk<'_> {
        let disk = &mut self.nodes[usize::from(node)].disk;
        disk.fill(false);
        BootDisk::new(disk)
    }

    /// A process has ended for another reason: the operator waits until it is ready again.
    pub(super) fn operator_loses(&mut self, node: u8) {
        self.operator.stopping.take_if(|(id, _)| *id == node);
    }
}
