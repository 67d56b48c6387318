//! The liveness phase: first a subset of the nodes, the *core*, is healed and must finish; then all
//! nodes are.
//!
//! In the first round a drawn core, large enough for a view change, is healed and connected. Nodes
//! outside stay as they are, for ever: down, paused, or cut off so that nobody hears them. The core
//! must elect, repair, answer, and converge without them. In the second round all nodes are healed
//! and the same is demanded of everyone, and all messages are read.

use biplane_vsr::TransferStage;
use biplane_wire::GroupId;

use super::nodes::Node;
use super::{Phase, Verdict, World};
use crate::client::Client;
use crate::network::{Network, NetworkOptions};
use crate::oracle::{
    Look, Oracles, convergence, conversion, grants, node, show_group, view_change_quorum,
};
use crate::partitions::Cuts;
use crate::time::{Nanos, SECOND, TICK, show};

/// Requests every client has to finish in each round.
const FRESH_REQUESTS: u64 = 3;
/// View change timeouts within which a healed group elects: fewer than it waits for an absent node.
const LEADERLESS_TIMEOUTS: u64 = 10;
/// Time for which a cluster that is done must not grow.
const REST: Nanos = SECOND;

impl World {
    pub(crate) fn is_in_core(&self, node: u8) -> bool {
        self.core.get(usize::from(node)).copied().unwrap_or(false)
    }

    pub(super) fn begin_liveness(&mut self) {
        self.phase = Phase::Liveness;
        self.fault_prng = self.streams.stream("liveness");
        self.draw_core();
        let core = self.core.clone();
        self.log(|| format!("---- the core {core:?} is healed ----"));
        let datagram = self.options.network.datagram;
        self.network.set_options(NetworkOptions {
            datagram,
            ..NetworkOptions::calm()
        });
        self.heal_core();
    }

    /// Draws the core: all nodes half of the time, and otherwise any set that is large enough.
    fn draw_core(&mut self) {
        let count = self.nodes.len();
        let least = view_change_quorum(count as u8);
        let smaller = self.fault_prng.chance(500_000);
        // After a record was corrupted, the core must include the node with the good copy.
        if !smaller || least == count || self.is_decayed() {
            return;
        }
        let size = self.fault_prng.between(least as u64, count as u64 - 1) as usize;
        let mut order: Vec<usize> = (0..count).collect();
        self.fault_prng.shuffle(&mut order);
        for &outside in &order[size..] {
            self.core[outside] = false;
        }
        self.counters.add("cores smaller than the cluster", 1);
    }

    /// Whether a copy of something that was acknowledged may be corrupted.
    pub(super) fn is_decayed(&self) -> bool {
        let mut counted = self.counters.iter();
        self.oracles.promises.has_bad_records() || counted.any(|it| it.0.starts_with("damaged: "))
    }

    /// Heals everything in the core, and cuts off what runs outside of it.
    fn heal_core(&mut self) {
        let now = self.queue.now();
        self.phase_ends = now + self.options.liveness_max;
        self.network.unclog();
        self.end_flapping();
        self.client_cuts.clear();
        self.rejoin();
        self.with_network(Network::end_half_open);
        let count = self.options.replicas;
        let mut cuts = Cuts::none(count);
        let core = self.core.clone();
        for outside in (0..count).filter(|&node| !core[usize::from(node)]) {
            // A node that can send and not receive would pull the others into ever higher views.
            let hears = self.fault_prng.chance(300_000);
            for peer in (0..count).filter(|&peer| peer != outside) {
                cuts.cut(outside, peer);
                if !hears {
                    cuts.cut(peer, outside);
                }
            }
        }
        self.cut(cuts);
        let core: Vec<u8> = (0..count).filter(|&node| self.is_in_core(node)).collect();
        for &node in &core {
            self.heal(node);
        }
        self.v12.finish();
        for client in &mut self.clients {
            client.finish_after(FRESH_REQUESTS, &core);
        }
        for client in 0..self.clients.len() {
            self.wake_client(client, now);
        }
    }

    pub(super) fn check_liveness(&mut self, now: Nanos) -> Option<Verdict> {
        if now < self.phase_ends
            && (self.is_restoring() || self.advance_folder_mistake() || self.is_mixed_up())
        {
            return None;
        }
        if let Some(text) = self
            .leaderless(now)
            .filter(|_| !self.is_silent("O17 liveness"))
        {
            return Some(Verdict::Liveness(text));
        }
        let waiting = self.waiting_for();
        match waiting {
            None if self.core.contains(&false) => {
                self.heal_all();
                None
            }
            Some(_) if self.core.contains(&false) && self.core_lacks_members() => {
                self.counters
                    .add("cores without a quorum that remembers", 1);
                self.heal_all();
                None
            }
            None if self.strikes_at_rest() || self.mix_up() => {
                self.phase_ends = now + self.options.liveness_max;
                None
            }
            None if !self.audited() && now < self.phase_ends => None,
            None if self.rests(now) => None,
            None => match self.final_check() {
                Verdict::Passed => self.begin_departure(now),
                failure => Some(failure),
            },
            Some(text) if now >= self.phase_ends => Some(self.unfinished(text)),
            Some(_) => None,
        }
    }

    /// A group that has had no primary for too long, with all nodes up and no transfer under way.
    fn leaderless(&mut self, now: Nanos) -> Option<String> {
        let nodes = 0..self.options.replicas;
        let is_up =
            |node: &Node| self.is_in_core(node.id) && node.machine.is_some() && !node.stopping;
        let first = self.machine(0).filter(|_| self.nodes.iter().all(is_up));
        let mut groups = first.map(|it| it.groups()).unwrap_or_default();
        // Until its metadata is current, a node cannot tell a partition from a later incarnation,
        // and so elects no primary for it.
        let repairs_metadata = nodes.clone().any(|node| {
            let replica = self.replica(node, GroupId::METADATA);
            replica.is_some_and(|it| it.is_normal() && it.repair_need().is_some())
        });
        groups.retain(|group| group.is_metadata() || !repairs_metadata);
        groups.retain(|group| {
            let mut replicas = nodes.clone().map(|node| self.replica(node, *group));
            replicas.all(|it| {
                it.is_some_and(|it| !it.leads() && it.transfer_stage() == TransferStage::Idle)
            })
        });
        self.leaderless.retain(|group, _| groups.contains(group));
        let most = LEADERLESS_TIMEOUTS * u64::from(self.options.timers.view_change_status) * TICK;
        groups.into_iter().find_map(|group| {
            let since = *self.leaderless.entry(group).or_insert(now);
            (now - since > most).then(|| {
                format!(
                    "{} has had no primary since {}",
                    show_group(group),
                    show(since)
                )
            })
        })
    }

    fn heal_all(&mut self) {
        self.log(|| "---- everyone is healed ----".to_owned());
        self.core.fill(true);
        self.heal_core();
    }

    /// The cluster did not finish. Replicas that have nothing to do and differ will not become
    /// equal by waiting: they diverged.
    fn unfinished(&mut self, text: String) -> Verdict {
        let diverged = self.with_core(|looks, oracles| convergence::diverged(looks, oracles));
        match diverged {
            Some(violation) if !self.is_silent(violation.oracle) => Verdict::Safety(violation),
            None if !self.is_silent("O17 liveness") => Verdict::Liveness(text),
            Some(_) | None => Verdict::Passed,
        }
    }

    /// Whether too few nodes of the core remember their promises to elect, or to refill the others.
    fn core_lacks_members(&self) -> bool {
        let core = self.nodes.iter().filter(|node| self.is_in_core(node.id));
        let members = core.filter(|node| !node.is_refilling()).count();
        members < view_change_quorum(self.options.replicas)
    }

    /// Whether the cluster, which is done, still has to stand idle for a while.
    fn rests(&mut self, now: Nanos) -> bool {
        let nodes = 0..self.options.replicas;
        let Some(until) = self.rests_until else {
            self.rests_until = Some(now + REST);
            self.note_views_at_rest();
            for node in nodes {
                let bounds = self.bounds_of(node);
                self.oracles.bounds.rest(node, &bounds);
            }
            return true;
        };
        if now < until {
            return true;
        }
        self.judge_views_at_rest();
        for node in nodes {
            let bounds = self.bounds_of(node);
            let judged = self.oracles.bounds.rested(node, &bounds);
            self.judge(judged);
        }
        false
    }

    fn waiting_for(&mut self) -> Option<String> {
        let busy = self.clients.iter().find_map(Client::waiting_for);
        let mut core = self.nodes.iter().filter(|node| self.is_in_core(node.id));
        let stopping = core.find(|node| node.stopping);
        let busy = busy.or_else(|| stopping.map(|node| format!("n{} is stopping", node.id)));
        busy.or_else(|| self.with_core(|looks, oracles| convergence::waiting_for(looks, oracles)))
            .or_else(|| self.v12_waiting_for())
            .or_else(|| self.orphaned_partition())
            .or_else(|| self.scattered())
            .or_else(|| self.awaited_expiry())
            .or_else(|| self.unfinished_conversion())
    }

    /// A conversion needs all nodes.
    fn unfinished_conversion(&self) -> Option<String> {
        let nodes = self.nodes.iter().filter(|_| !self.core.contains(&false));
        let unfinished = nodes.map(Node::look).find_map(conversion::unfinished)?;
        let machines = self.nodes.iter().filter_map(|node| node.machine.as_deref());
        let readiness = Vec::from_iter(machines.map(|it| (it.is_ready(), it.unready())));
        Some(format!("{unfinished}; the nodes are ready: {readiness:?}"))
    }

    /// A member is live while a client goes by its id and has a connection to the core.
    fn orphaned_partition(&self) -> Option<String> {
        let core = self.nodes.iter().filter(|node| self.is_in_core(node.id));
        let machines = core.filter_map(|node| node.machine.as_deref());
        let is_live = |member| {
            self.clients
                .iter()
                .any(|client| client.id() == Some(member))
                && machines.clone().any(|machine| machine.is_connected(member))
                || self.v12.keys().any(|key| key == member)
        };
        node::orphaned_partition(machines.clone().next()?.metadata()?, is_live)
    }

    fn final_check(&mut self) -> Verdict {
        let judged = self.with_looks(convergence::check);
        let judged = judged.and_then(|()| self.judge_provenance());
        let judged = judged.and_then(|()| self.losses.check());
        let judged = judged.and_then(|()| grants::check(&self.oracles.committed));
        // Requests of two clients that share an id have no single order, and a lone replica may
        // lose what it has not answered.
        if self.options.twins || self.options.replicas == 1 {
            for group in self.oracles.committed.groups().map(|(key, _)| key.group) {
                self.history.exempt(group);
            }
        }
        match judged.and_then(|()| self.history.check()) {
            Err(violation) if !self.is_silent(violation.oracle) => Verdict::Safety(violation),
            Ok(()) | Err(_) => Verdict::Passed,
        }
    }

    /// Hands the nodes of the core to `look`.
    fn with_core<T>(&mut self, look: impl FnOnce(&[Look<'_>], &mut Oracles) -> T) -> T {
        let core = &self.core;
        let nodes = self.nodes.iter().filter(|node| core[usize::from(node.id)]);
        let looks: Vec<Look<'_>> = nodes.map(Node::look).collect();
        look(&looks, &mut self.oracles)
    }
}
