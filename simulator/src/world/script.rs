//! What scripts look at and do: see [`crate::play`].

use std::collections::BTreeMap;

use biplane_server_core::file_kinds::{FileKind, Role};
use biplane_vsr::{Status, TransferStage};
use biplane_wire::{GroupId, Op};

use super::memory::is_memory_only;
use super::{Event, Verdict, World};
use crate::disk::{BrokenAccess, CrashMode};
use crate::machine::{Answer, Call, Machine, commit_min};
use crate::partitions::Cuts;
use crate::time::Nanos;

/// A crash that waits for an exact request of a node's disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Trap {
    pub(super) node: u8,
    mode: CrashMode,
    /// Whether the node still hears that the request was executed, and acts on it.
    heard: bool,
    /// Whether the node comes back by itself.
    pub(super) restarts: bool,
}

/// What a script has asked, and what oracles have said meanwhile.
#[derive(Debug, Default)]
pub(crate) struct Script {
    pub(crate) is_running: bool,
    /// The world began on folders whose history the oracles have not seen.
    pub(super) lacks_history: bool,
    /// The first violation. It waits for the end of the script, whose assertions say more.
    pub(crate) violation: Option<Verdict>,
    /// Why nodes have halted, or have not started on a broken disk.
    pub(crate) fatal_errors: Vec<String>,
    /// By token.
    pub(crate) answers: BTreeMap<u64, Option<Answer>>,
}

impl World {
    /// A world of the same machines at the time `now`, with empty disks and no process.
    pub(crate) fn successor(&self, now: Nanos) -> Self {
        let mut world = Self::new(self.options.clone(), self.log.is_some());
        world.script.is_running = true;
        world.script.lacks_history = true;
        for (node, before) in world.nodes.iter_mut().zip(&self.nodes) {
            node.boot = before.boot;
            node.power_cuts = before.power_cuts;
        }
        // Only an event moves the clock, and this one does nothing.
        world.queue.schedule(now, Event::Resume { node: 0 });
        world.run_until(now);
        world
    }

    /// See [`crate::play::Play::memory_only_group`].
    pub(crate) fn memory_only_group(&self) -> Option<GroupId> {
        let machine = self.nodes.first()?.machine.as_ref()?;
        let is_one = |group: &GroupId| {
            let replica = machine.replica(*group);
            is_memory_only(machine.as_ref(), *group)
                && replica.is_some_and(|replica| replica.commit_min().0 > 0)
        };
        machine.groups().into_iter().find(is_one)
    }

    /// A call of the script reaches a node; its token.
    pub(crate) fn call(&mut self, node: u8, call: Call) -> u64 {
        let token = self.note_call(None, &call);
        self.script.answers.insert(token, None);
        self.on_call(node, token, Box::new(call));
        token
    }

    /// See [`crate::play::Play::describe`].
    pub(crate) fn describe(&mut self) -> String {
        let mut lines = self.log.clone().unwrap_or_default();
        lines.extend(self.nodes.iter_mut().map(super::Node::describe));
        let verdicts = self.script.violation.iter().chain(&self.failure);
        lines.extend(verdicts.map(|it| format!("{it:?}")));
        lines.join("\n")
    }

    /// See [`crate::play::Play::break_disk_access`].
    pub(crate) fn break_disk_access(&mut self, node: u8, broken: Option<BrokenAccess>) {
        let this = &mut self.nodes[usize::from(node)];
        // An unreadable file is a damaged one, whose loss the node may report.
        if let Some(broken) = broken.as_ref().filter(|it| it.is_damage()) {
            this.damaged_state.insert(broken.access.1.clone());
            this.damaged_partitions.extend(broken.access.1.parent());
            if FileKind::of(broken.access.1.as_str()).is_some_and(|it| it.role == Role::Offset) {
                self.counters.add("damaged: offset files", 1);
            }
        }
        this.disk.accesses.set_broken(broken);
    }

    /// Replaces the cuts of the network.
    pub(crate) fn cut(&mut self, cuts: Cuts) {
        let events = self.network.set_cuts(self.queue.now(), cuts);
        self.schedule_net(events);
    }

    /// Requests that the disk of a node has executed.
    pub(crate) fn disk_steps(&self, node: u8) -> u64 {
        self.nodes[usize::from(node)].disk.counts().executed
    }

    /// Power fails at `node` once its disk has executed its request number `step`.
    pub(crate) fn crash_at_step(&mut self, node: u8, step: u64, mode: CrashMode, heard: bool) {
        self.nodes[usize::from(node)].disk.power_off_at(step);
        self.trap = Some(Trap {
            node,
            mode,
            heard,
            restarts: false,
        });
    }

    /// No crash waits for the disk of this node any more.
    pub(super) fn disarm(&mut self, node: u8) {
        let disk = &mut self.nodes[usize::from(node)].disk;
        if !disk.is_powered_off() && self.trap.take_if(|trap| trap.node == node).is_some() {
            disk.power_off_at(u64::MAX);
        }
    }

    pub(super) fn is_sprung(&self, node: u8, heard: bool) -> bool {
        let disk = &self.nodes[usize::from(node)].disk;
        let trap = self.trap.as_ref();
        trap.is_some_and(|trap| (trap.node, trap.heard) == (node, heard)) && disk.is_powered_off()
    }

    pub(super) fn spring(&mut self, node: u8) {
        if let Some(trap) = self.trap.take() {
            self.crash(node, trap.mode);
            if trap.restarts {
                self.start_later(node);
            }
        }
    }

    pub(crate) fn is_running(&self, node: u8) -> bool {
        self.nodes[usize::from(node)].machine.is_some()
    }

    /// Whether a node has applied what any other running node has, in every group they have.
    pub(crate) fn is_caught_up(&self, node: u8) -> bool {
        let Some(own) = self.nodes[usize::from(node)].machine.as_deref() else {
            return false;
        };
        let others = self.nodes.iter().filter(|other| other.id != node);
        let mut others = others.filter_map(|other| other.machine.as_deref());
        others.all(|theirs| {
            let mut groups = theirs.groups().into_iter();
            groups.all(|group| is_level(own, group, commit_min(theirs, group)))
        })
    }
}

fn is_level(machine: &dyn Machine, group: GroupId, applied: Op) -> bool {
    let status = machine.replica(group).map(biplane_vsr::Replica::status);
    status.is_some_and(|status| {
        status.status == Status::Normal
            && status.transfer_stage == TransferStage::Idle
            && status.commit_min >= applied
    })
}
