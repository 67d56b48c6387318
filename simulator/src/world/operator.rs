//! An operator who follows the manual: restarts the nodes or replaces their disks one by one, and
//! goes on whenever all nodes say that they are ready.
//!
//! Unlike a fault, the operator knows nothing else of the cluster.

use super::World;
use crate::disk::CrashMode;
use crate::options::{MachineKind, Options, draws_operator};
use crate::prng::{Prng, Streams};
use crate::time::{Nanos, SECOND};

/// What is done to each node in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Procedure {
    Restart,
    StopAndReplaceDisk,
    KillAndReplaceDisk,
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
        use Procedure::{KillAndReplaceDisk, Restart, StopAndReplaceDisk};
        let mut settings = options.overrides.iter().rev();
        let set = settings.find_map(|it| it.strip_prefix("operator=")?.parse().ok());
        let exists = set.unwrap_or_else(|| draws_operator(options, streams));
        // Readiness cannot know that a disk has dropped the other copy of a record.
        let faults = options.faults;
        let loses_records = faults
            .rot
            .or(faults.decay)
            .or(faults.misdirect)
            .or(faults.lost_write);
        Self {
            procedures: match exists && options.machine == MachineKind::Planes {
                false => &[],
                true if options.replicas < 3 || loses_records.is_some() => &[Restart],
                true => &[Restart, StopAndReplaceDisk, KillAndReplaceDisk],
            },
            prng: streams.stream("operator"),
            todo: Vec::new(),
            stopping: None,
            rests_until: SECOND,
        }
    }
}

impl World {
    /// Takes the next step if `biplane status` would exit with 0.
    pub(super) fn operate(&mut self) {
        let (now, operator) = (self.queue.now(), &mut self.operator);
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
            _ => {
                self.counters.add("operator: disks replaced", 1);
                self.wipe(node);
            }
        }
        self.start_later(node);
        true
    }

    /// A process has ended for another reason: the operator waits until it is ready again.
    pub(super) fn operator_loses(&mut self, node: u8) {
        self.operator.stopping.take_if(|(id, _)| *id == node);
    }
}
