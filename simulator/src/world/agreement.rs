//! Faults of single nodes, and the oracles of agreement: O24, one node leads all groups and then no
//! view changes; O25, one wrong clock does not reach the log.

use std::collections::{BTreeMap, BTreeSet};

use biplane_wire::{GroupId, View};

use super::World;
use crate::options::MachineKind;
use crate::oracle::{GroupKey, Violation, show_group};
use crate::planes::Mishap;
use crate::prng::{Prng, Streams};
use crate::time::{MICROSECOND, Nanos, SECOND, TICK, WALL_START};

/// How far a timestamp may lead true time, in microseconds.
const LEAD_MAX: u64 = 4_000_000;
const HOUR: i64 = 3_600_000_000;

pub(super) struct Agreement {
    prng: Prng,
    next_fault_at: Nanos,
    /// Nodes whose clocks have jumped ahead. A peer that was cut off meanwhile still uses the wrong
    /// reading.
    were_ahead: BTreeSet<u8>,
    /// Nodes that knew too few clocks to outvote one at the last check.
    undecided: BTreeSet<u8>,
    /// Partitions that such a node has led beside a fast clock, whose time it must take.
    stamped_late: BTreeSet<GroupId>,
    /// The view of each replica when the cluster came to rest under a fit primary.
    views_at_rest: BTreeMap<(u8, GroupKey), View>,
}

impl Agreement {
    pub(super) fn new(streams: &Streams) -> Self {
        Self {
            prng: streams.stream("mishaps"),
            next_fault_at: SECOND,
            were_ahead: BTreeSet::new(),
            undecided: BTreeSet::new(),
            stamped_late: BTreeSet::new(),
            views_at_rest: BTreeMap::new(),
        }
    }
}

impl World {
    pub(crate) fn suffer(&mut self, node: u8, mishap: Mishap, ticks: u64) {
        self.log(|| format!("n{node} suffers {mishap:?} for {ticks} ticks"));
        self.counters.add("mishaps", 1);
        if matches!(mishap, Mishap::ClockJump(1..)) {
            self.agreement.were_ahead.insert(node);
        }
        if let Some(planes) = self.nodes[usize::from(node)].planes() {
            planes.suffer(mishap, ticks);
        }
    }

    /// Starts a fault of a single node when one is due, and no other is active.
    pub(super) fn draw_node_fault(&mut self) {
        let now = self.queue.now();
        let count = self.options.replicas;
        let is_due = self.options.variation.has_node_faults && now >= self.agreement.next_fault_at;
        if !is_due || count < 3 || self.has_node_fault() {
            return;
        }
        let prng = &mut self.agreement.prng;
        self.agreement.next_fault_at = now + prng.exponential(2 * SECOND);
        let [node, other] = [(); 2].map(|()| prng.below(count.into()) as u8);
        let ticks = prng.between(1, 4 * u64::from(self.options.timers.heartbeat));
        let mishap = [
            Mishap::ClockJump(8 * HOUR),
            Mishap::ClockJump(-8 * HOUR),
            Mishap::HungDisk,
            Mishap::Drain,
            Mishap::Lead(other),
            Mishap::FrozenDisk,
        ][prng.index(6)];
        // Only the clocks of a majority that has reported can outvote a wrong one.
        let may = !matches!(mishap, Mishap::ClockJump(_))
            || self.nodes[usize::from(node)]
                .planes()
                .is_some_and(|it| it.has_heard_clocks());
        if may {
            self.suffer(node, mishap, ticks);
        }
    }

    pub(super) fn has_node_fault(&mut self) -> bool {
        self.nodes
            .iter_mut()
            .any(|node| node.planes().is_some_and(|it| it.has_node_fault()))
    }

    /// A request from before the healing can last so long that its node rightly hands over.
    fn has_hanging_disk(&self) -> bool {
        let timeout = u64::from(self.options.timers.heartbeat) * TICK;
        self.nodes.iter().any(|node| node.disk.hangs_for(timeout))
    }

    fn note_undecided_primaries(&mut self) {
        let is_undecided = |node: &u8| {
            let planes = self.nodes[usize::from(*node)].planes();
            planes.is_some_and(|planes| !planes.has_heard_clocks())
        };
        let undecided = (0..self.options.replicas).filter(is_undecided).collect();
        let mut nodes = std::mem::replace(&mut self.agreement.undecided, undecided);
        nodes.extend(&self.agreement.undecided);
        nodes.retain(|node| self.agreement.were_ahead.iter().any(|fast| fast != node));
        let led = self.replicas().filter(|(node, group, replica)| {
            nodes.contains(node) && !group.is_metadata() && replica.leads()
        });
        let groups: Vec<_> = led.map(|(_, group, _)| group).collect();
        self.agreement.stamped_late.extend(groups);
    }

    /// O25, while a majority of the clocks has never been ahead.
    pub(super) fn judge_timestamps(&mut self) {
        let has_majority = 2 * self.agreement.were_ahead.len() < self.options.replicas.into();
        if self.options.clock_severity > 0 || self.options.replicas < 3 || !has_majority {
            return;
        }
        let limit = WALL_START + self.queue.now() / MICROSECOND + LEAD_MAX;
        self.note_undecided_primaries();
        let ahead = self.replicas().find(|(_, group, replica)| {
            replica.last_timestamp() > limit && !self.agreement.stamped_late.contains(group)
        });
        if let Some((_, group, _)) = ahead {
            let text = "a timestamp leads true time by more than 4 s".to_owned();
            self.judge(Err(Violation::new("O25 time", group, text)));
        }
    }

    /// The node of the core that leads the metadata group, if it is fit.
    fn fit_primary(&mut self) -> Option<u8> {
        let leads = |node: &u8| {
            self.is_in_core(*node)
                && self
                    .replica(*node, GroupId::METADATA)
                    .is_some_and(|it| it.leads())
        };
        let primary = (0..self.options.replicas).find(leads)?;
        self.nodes[usize::from(primary)]
            .planes()?
            .is_fit()
            .then_some(primary)
    }

    /// O24: what still has to happen until one node leads all groups that are not spread.
    pub(super) fn scattered(&mut self) -> Option<String> {
        if self.options.machine != MachineKind::Planes {
            return None;
        }
        let is_whole = !self.core.contains(&false);
        if is_whole && (self.has_node_fault() || self.has_hanging_disk()) {
            return Some("a mishap has not ended".to_owned());
        }
        let primary = self.fit_primary()?;
        let topology = self.machine(primary)?.metadata()?.topology();
        let groups: Vec<_> = topology.map(|spec| spec.group).collect();
        groups.into_iter().find_map(|group| {
            let leader = match self.preferred_primary(primary, group) {
                Some(node) if self.is_in_core(node) => node,
                _ => primary,
            };
            // A spread partition that is still opening has yet to move.
            let replica = self.replica(leader, group);
            let leads = replica.map_or(leader == primary, |replica| replica.leads());
            self.counters.add(
                "partitions seen spread",
                (leads && leader != primary).into(),
            );
            (!leads).then(|| {
                format!(
                    "O24 one leader: n{primary} leads the metadata, and n{leader} not {}",
                    show_group(group)
                )
            })
        })
    }

    /// Returns the preferred primary of a partition of a spread topic, by the metadata that `node`
    /// has applied: topic id plus partition id, modulo the replica count (chapter 12 section 20).
    fn preferred_primary(&self, node: u8, group: GroupId) -> Option<u8> {
        let (topic, partition) = self.machine(node)?.metadata()?.streams().partition(group)?;
        let preferred = (topic.id + partition.id) % u32::from(self.options.replicas);
        topic.options.spreads_primaries().then_some(preferred as u8)
    }

    fn views(&self) -> BTreeMap<(u8, GroupKey), View> {
        let views = self.replicas().filter_map(|(node, group, replica)| {
            let facts = self.machine(node)?.facts(group)?;
            Some(((node, GroupKey::of(group, &facts)), replica.view()))
        });
        views.collect()
    }

    pub(super) fn note_views_at_rest(&mut self) {
        self.agreement.views_at_rest = match self.fit_primary() {
            Some(_) => self.views(),
            None => BTreeMap::new(),
        };
    }

    /// A partition that opened or closed meanwhile has no two views to compare. A replica that
    /// learns of a view which a peer had already has held no election.
    pub(super) fn judge_views_at_rest(&mut self) {
        let before = &self.agreement.views_at_rest;
        let mut views = self.views().into_iter();
        let highest = |key: GroupKey| {
            let nodes = 0..self.options.replicas;
            nodes.filter_map(|node| before.get(&(node, key))).max()
        };
        let changed =
            views.find(|(place, view)| before.contains_key(place) && Some(view) > highest(place.1));
        if let Some(((node, key), _)) = changed {
            let text = format!("the view of n{node} changes in a cluster at rest");
            self.judge(Err(Violation::new("O24 one leader", key.group, text)));
        }
    }
}
