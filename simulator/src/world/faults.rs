//! Faults: which fault strikes when.

use super::nodes::crash_mode;
use super::{Event, Phase, World};
use crate::disk::{CrashMode, Damage};
use crate::faults::{FaultClass, Strike};
use crate::partitions::{Cuts, Shape};
use crate::time::{MILLISECOND, Nanos, SECOND};

impl World {
    fn mean(&self, class: FaultClass) -> Option<Nanos> {
        let mut faults = self.options.faults;
        match class {
            // A datagram needs no connection.
            FaultClass::HalfOpen if self.options.network.datagram => None,
            // With fewer than three replicas, none may lose a record.
            FaultClass::Misdirect | FaultClass::LostWrite if self.options.replicas < 3 => None,
            _ => *faults.of(class),
        }
    }

    pub(crate) fn schedule_faults(&mut self) {
        for class in FaultClass::ALL {
            self.schedule_fault(class);
        }
    }

    fn schedule_fault(&mut self, class: FaultClass) {
        if let Some(mean) = self.mean(class) {
            let wait = mean / 4 + self.fault_prng.exponential(mean);
            self.queue.after(wait, Event::Fault(class));
        }
    }

    pub(crate) fn on_fault(&mut self, class: FaultClass) {
        if self.phase == Phase::Liveness {
            return;
        }
        let number = self.fault_numbers.entry(class).or_default();
        *number += 1;
        let number = *number;
        // Each fault draws from a stream of its own: leaving one out changes no other.
        self.fault_prng = self
            .streams
            .stream(&format!("fault/{}/{number}", class.name()));
        if self.options.skip.contains(&(class, number)) {
            self.schedule_fault(class);
            return;
        }
        let struck = match class {
            FaultClass::Crash => self.fault_crash(),
            FaultClass::Pause => self.fault_pause(),
            FaultClass::Partition => self.fault_partition(),
            FaultClass::Clog => self.fault_clog(),
            FaultClass::Reset => self.fault_reset(),
            FaultClass::Rot => self.fault_rot(),
            FaultClass::Wipe => self.fault_wipe(),
            FaultClass::Stop => self.fault_stop(),
            FaultClass::Decay => self.fault_decay(),
            FaultClass::HalfOpen => self.fault_half_open(),
            FaultClass::Swizzle => self.fault_swizzle(),
            FaultClass::Flap => self.fault_flap(),
            FaultClass::Cutoff => self.fault_cutoff(),
            FaultClass::SlowNode => self.fault_slow_node(number),
            FaultClass::Full => self.fault_full(),
            FaultClass::Misdirect => self.fault_misdirect(),
            FaultClass::LostWrite => self.fault_lost_write(),
        };
        if struck {
            self.counters.add(class.counter(), 1);
            self.struck.push(Strike {
                class,
                number,
                at: self.queue.now(),
            });
            self.schedule_fault(class);
        } else {
            let wait = 10 * MILLISECOND + self.fault_prng.exponential(50 * MILLISECOND);
            self.queue.after(wait, Event::Fault(class));
        }
    }

    pub(super) fn draw_running(&mut self) -> Option<u8> {
        let running: Vec<u8> = self
            .nodes
            .iter()
            .filter(|node| node.machine.is_some() && !node.stopping)
            .map(|node| node.id)
            .collect();
        // Crashes are likelier while writes are pending.
        let busy: Vec<u8> = running
            .iter()
            .copied()
            .filter(|&node| self.nodes[usize::from(node)].disk.is_busy())
            .collect();
        let prefer_busy = self.fault_prng.chance(700_000);
        let from = if prefer_busy && !busy.is_empty() {
            &busy
        } else {
            &running
        };
        self.fault_prng.pick(from).copied()
    }

    pub(crate) fn draw_crash_mode(&mut self) -> CrashMode {
        // A script that breaks a disk cuts the power itself, when the guarantees permit no loss.
        if self.nodes.iter().any(|it| it.disk.accesses.failures() > 0) {
            return CrashMode::KeepAll;
        }
        crash_mode(&mut self.fault_prng)
    }

    pub(crate) fn start_later(&mut self, node: u8) {
        let this = &mut self.nodes[usize::from(node)];
        if this.starting {
            return;
        }
        this.starting = true;
        let mean = match self.phase {
            Phase::Safety => self.options.absence_mean,
            Phase::Liveness => 100 * MILLISECOND,
        };
        // Now and then the others have to go on without it.
        let is_long = self.options.correlated && self.phase == Phase::Safety;
        let mean = if is_long && self.fault_prng.chance(150_000) {
            10 * mean
        } else {
            mean
        };
        let wait = 10 * MILLISECOND + self.fault_prng.exponential(mean);
        self.queue.after(wait, Event::Start { node });
    }

    fn fault_pause(&mut self) -> bool {
        let Some(node) = self.draw_running() else {
            return false;
        };
        let this = &mut self.nodes[usize::from(node)];
        if this.paused {
            return false;
        }
        this.paused = true;
        let tick = crate::time::TICK;
        let long = self.fault_prng.chance(300_000);
        let most = if long {
            3 * u64::from(self.options.timers.heartbeat)
        } else {
            30
        };
        let time = tick + self.fault_prng.below(most * tick);
        self.log(|| format!("n{node} stands still for {} ms", time / MILLISECOND));
        self.queue.after(time, Event::Resume { node });
        true
    }

    /// Draws the cuts of a network partition; `None` if there is one already, or none is possible.
    pub(super) fn drawn_cuts(&mut self) -> Option<(Cuts, Shape, bool)> {
        if self.partitioned || self.options.replicas < 2 {
            return None;
        }
        let shape = Shape::ALL[self.fault_prng.index(Shape::ALL.len())];
        let one_way = self.fault_prng.chance(300_000);
        let primary = self.some_primary();
        let count = self.options.replicas;
        let cuts = Cuts::drawn(count, shape, one_way, primary, &mut self.fault_prng);
        cuts.any().then_some((cuts, shape, one_way))
    }

    fn fault_partition(&mut self) -> bool {
        let Some((cuts, shape, one_way)) = self.drawn_cuts() else {
            return false;
        };
        self.log(|| format!("partition {shape:?} one way {one_way}"));
        self.cut(cuts);
        self.partitioned = true;
        let heartbeat = u64::from(self.options.timers.heartbeat) * crate::time::TICK;
        let time = heartbeat / 2 + self.fault_prng.exponential(2 * heartbeat);
        self.queue.after(time, Event::Rejoin);
        true
    }

    /// Heals the current network partition. Connections that were stalled for long may break.
    pub(crate) fn rejoin(&mut self) {
        let now = self.queue.now();
        self.log(|| "partition ends".to_owned());
        self.partitioned = false;
        let mut events = Vec::new();
        for a in 0..self.options.replicas {
            for b in a + 1..self.options.replicas {
                let stood = !self.network.passes(a, b) || !self.network.passes(b, a);
                if stood && self.fault_prng.chance(500_000) {
                    self.network.reset(now, a, b, &mut events);
                }
            }
        }
        events.extend(
            self.network
                .set_cuts(now, Cuts::none(self.options.replicas)),
        );
        self.schedule_net(events);
    }

    pub(super) fn some_primary(&mut self) -> u8 {
        let leading = self.replicas().filter(|it| it.2.is_primary());
        let mut primaries: Vec<u8> = leading.map(|it| it.0).collect();
        primaries.dedup();
        self.fault_prng.pick(&primaries).copied().unwrap_or(0)
    }

    pub(super) fn draw_pair(&mut self) -> Option<(u8, u8)> {
        let count = u64::from(self.options.replicas);
        if count < 2 {
            return None;
        }
        let from = self.fault_prng.below(count);
        let to = (from + 1 + self.fault_prng.below(count - 1)) % count;
        Some((from as u8, to as u8))
    }

    fn fault_clog(&mut self) -> bool {
        let Some((from, to)) = self.draw_pair() else {
            return true;
        };
        let until = self.queue.now() + self.fault_prng.exponential(SECOND);
        self.network.clog(from, to, until);
        true
    }

    fn fault_reset(&mut self) -> bool {
        let Some((a, b)) = self.draw_pair() else {
            return true;
        };
        self.with_network(|network, now, events| network.reset(now, a, b, events));
        true
    }

    /// Corrupts a record that a node has acknowledged and that its disk does not show as committed,
    /// and cuts the power there. Sometimes the primary or all nodes lose power too, so that the
    /// next view depends on what the node reports about that record.
    fn fault_decay(&mut self) -> bool {
        let (seed, count) = (self.options.seed, self.options.replicas);
        let mut open = Vec::new();
        for node in 0..count {
            let look = self.nodes[usize::from(node)].look();
            let owns = |group, op| crate::fault_atlas::owns_op(seed, count, node, group, op);
            let places = self.oracles.promises.open_records(look, owns).into_iter();
            let places = places.filter(|place| self.may_lose(node, place));
            open.extend(places.map(|place| (node, place)));
        }
        let Some((node, place)) = self.fault_prng.pick(&open).cloned() else {
            return false;
        };
        let within = self.fault_prng.below(place.bytes.len() as u64);
        let position = place.bytes.start as u64 + within;
        let damage = Damage::rot(position, &mut self.fault_prng);
        let path = place.path.as_str();
        self.log(|| format!("n{node} {path} op {} goes bad at {position}", place.op));
        let primary = self.replica(node, place.key.group).map(|it| it.primary().0);
        let others: Vec<u8> = match self.fault_prng.below(4) {
            0 => Vec::new(),
            1 | 2 => primary.into_iter().collect(),
            _ => (0..count).collect(),
        };
        let disk = &mut self.nodes[usize::from(node)].disk;
        disk.damage(&place.path, position, damage);
        self.oracles.promises.damaged(node, &place);
        for node in std::iter::once(node).chain(others) {
            self.crash_for_a_while(node);
        }
        true
    }

    /// The node works again, for the liveness phase. Damage stays: the cluster has to repair it.
    pub(crate) fn heal(&mut self, node: u8) {
        let this = &mut self.nodes[usize::from(node)];
        this.disk.fill(false);
        this.disk.set_options(crate::disk::DiskOptions::calm());
        self.disarm(node);
        self.quicken(node);
        self.resume(node);
        // A stop cannot be taken back.
        if self.nodes[usize::from(node)].stopping {
            self.crash(node, CrashMode::KeepAll);
        }
        if self.nodes[usize::from(node)].machine.is_none() {
            self.queue.schedule(self.queue.now(), Event::Start { node });
        }
    }
}
