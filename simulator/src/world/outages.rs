//! Crashes and stops that coincide: several nodes at once or in turn, a crash at a chosen moment of
//! a node's life, and an outage of a cluster that has nothing to do.

use super::{Event, Phase, World};
use crate::disk::CrashMode;
use crate::machine::Cause;
use crate::options::MachineKind;
use crate::time::{MILLISECOND, SECOND};

/// A moment in a node's life that drawn times rarely hit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Moment {
    Stop,
    Start,
    Install,
    /// It has confirmed a request as a duplicate.
    Duplicate,
}

/// A crash or a stop for the next node that reaches `moment`.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlannedOutage {
    moment: Moment,
    /// Disk requests that it still executes; `None` asks it to stop instead.
    requests: Option<u64>,
    mode: CrashMode,
    heard: bool,
}

impl World {
    pub(super) fn fault_crash(&mut self) -> bool {
        let Some(node) = self.draw_running() else {
            return false;
        };
        if self.fault_prng.chance(200_000) {
            self.lay_ambush();
        }
        self.crash_for_a_while(node);
        let together = if self.options.correlated {
            500_000
        } else {
            100_000
        };
        if self.fault_prng.chance(together) {
            let spared = self.fault_prng.below(2 * u64::from(self.options.replicas));
            for other in (0..self.options.replicas).filter(|it| u64::from(*it) != spared) {
                self.crash_for_a_while(other);
            }
        }
        true
    }

    /// A node that runs loses its memory and comes back later.
    pub(super) fn crash_for_a_while(&mut self, node: u8) {
        if self.is_running(node) {
            let mode = self.draw_crash_mode();
            self.crash(node, mode);
            self.start_later(node);
        }
    }

    pub(super) fn fault_stop(&mut self) -> bool {
        let node = self.draw_running();
        let Some(node) = node.filter(|node| !self.nodes[usize::from(*node)].paused) else {
            return false;
        };
        let now = self.queue.now();
        if self.fault_prng.chance(250_000) {
            self.lay_ambush();
        }
        let mut at = now;
        if self.options.faults.full.is_some() && self.fault_prng.chance(300_000) {
            self.fill_for(node, 7 * SECOND);
            at += self.fault_prng.exponential(200 * MILLISECOND);
        }
        self.queue.schedule(at, Event::Stop { node });
        if self.fault_prng.chance(400_000) {
            self.counters.add("stops of several nodes", 1);
            let mut others: Vec<u8> = (0..self.options.replicas)
                .filter(|it| *it != node)
                .collect();
            self.fault_prng.shuffle(&mut others);
            let spared = usize::from(self.fault_prng.chance(300_000));
            for &node in others.iter().skip(spared) {
                at += self.fault_prng.exponential(150 * MILLISECOND);
                self.queue.schedule(at, Event::Stop { node });
            }
        }
        true
    }

    /// Asks a node to stop, as SIGTERM does.
    pub(crate) fn ask_to_stop(&mut self, node: u8) {
        let this = &mut self.nodes[usize::from(node)];
        if this.machine.is_none() || std::mem::replace(&mut this.stopping, true) {
            return;
        }
        self.log(|| format!("n{node} is asked to stop"));
        self.on_moment(node, Moment::Stop);
        self.give(node, Cause::Flush);
    }

    fn lay_ambush(&mut self) {
        use Moment::{Duplicate, Install, Start, Stop};
        let prng = &mut self.fault_prng;
        let moment = match self.nodes.len() {
            1 => [Stop, Start, Duplicate, Duplicate],
            _ => [Stop, Start, Start, Install],
        }[prng.index(4)];
        let stops = moment == Start && prng.chance(400_000);
        let requests = prng.exponential(if moment == Duplicate { 0 } else { 8 });
        self.planned_outage = Some(PlannedOutage {
            moment,
            requests: (!stops).then_some(requests),
            heard: prng.chance(500_000),
            mode: self.draw_crash_mode(),
        });
    }

    /// A node reaches a moment. Starts the planned outage if it waits for that moment.
    pub(super) fn on_moment(&mut self, node: u8, moment: Moment) {
        let may_strike = self.trap.is_none() && self.phase == Phase::Safety;
        let Some(outage) = self
            .planned_outage
            .take_if(|it| may_strike && it.moment == moment)
        else {
            return;
        };
        let now = self.queue.now();
        let Some(requests) = outage.requests else {
            self.counters.add("stops before partitions open", 1);
            return self.queue.schedule(now, Event::Stop { node });
        };
        let name = match moment {
            Moment::Stop => "crashes aimed at a stop",
            Moment::Start => "crashes aimed at a start",
            Moment::Install => "crashes aimed at an install",
            Moment::Duplicate => "crashes aimed at a duplicate",
        };
        self.counters.add(name, 1);
        let step = self.disk_steps(node) + requests;
        self.crash_at_step(node, step, outage.mode, outage.heard);
        self.trap.iter_mut().for_each(|trap| trap.restarts = true);
        self.queue.schedule(now, Event::Disk { node });
    }

    /// Causes one outage of a cluster that is done, so that it has to recover without load. Returns
    /// whether it did.
    pub(super) fn strikes_at_rest(&mut self) -> bool {
        let is_due =
            self.options.machine == MachineKind::Planes && self.options.faults.crash.is_some();
        if std::mem::replace(&mut self.has_struck_at_rest, true) || !is_due {
            return false;
        }
        let count = self.options.replicas;
        let node = self.fault_prng.below(count.into()) as u8;
        let has_order =
            self.options.variation.has_recovery && count >= 3 && self.fault_prng.chance(600_000);
        match self.fault_prng.below(7) {
            _ if has_order => self.recover_at_rest(node),
            0 if self.may_wipe(node) => {
                self.wipe(node);
                self.start_later(node);
            }
            1 => self.crash_for_a_while(node),
            2 => (0..count).for_each(|node| self.crash_for_a_while(node)),
            3 => (0..count).for_each(|node| self.ask_to_stop(node)),
            4 if self.may_restore() => self.restore_all_but(node),
            5 => self.begin_folder_mistake(),
            _ => return false,
        }
        self.counters.add("outages at rest", 1);
        true
    }
}
