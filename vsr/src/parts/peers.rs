//! Tracks which peers are connected, and routes prepares along the ring: each replica forwards to
//! the next connected one, starting at the primary. So the primary sends each prepare only once.
//!
//! Nothing here affects safety. A peer that is down makes an ordinary view change start early, and
//! a slow one makes the primary send a prepare to more replicas than the ring needs.

use biplane_wire::{ReplicaId, View};

use super::bypass::{Bypass, SizeClass};
use crate::config::Config;
use crate::constants::REPLICA_COUNT_MAX;
use crate::delays::Delays;
use crate::quorum::ReplicaSet;

#[derive(Debug)]
pub(crate) struct Peers {
    own: ReplicaId,
    replica_count: u8,
    connected: ReplicaSet,
    /// The peers that are disconnected from a quorum, not just from this replica. None of them is
    /// in `connected`.
    down_for_quorum: ReplicaSet,
    /// The backups to which the primary also sends each prepare directly, because the ring reaches
    /// them slowly.
    shortcuts: ReplicaSet,
    /// The slow backups. The primary also sends prepares directly to the replica after each of
    /// them.
    pub(crate) bypass: Bypass,
}

impl Peers {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            own: config.replica,
            replica_count: config.replica_count,
            connected: ReplicaSet::all(config.replica_count),
            down_for_quorum: ReplicaSet::EMPTY,
            shortcuts: ReplicaSet::EMPTY,
            bypass: Bypass::default(),
        }
    }

    /// Returns the connected replicas, including this one.
    pub(crate) fn connected(&self) -> ReplicaSet {
        self.connected
    }

    /// Returns the connected replicas without this one.
    pub(crate) fn reachable(&self) -> ReplicaSet {
        self.connected.without(self.own)
    }

    /// Records the state of a link. Returns whether it changed.
    pub(crate) fn record_link(&mut self, peer: ReplicaId, is_connected: bool) -> bool {
        let was_connected = self.connected.contains(peer);
        if is_connected {
            self.connected.insert(peer);
            self.down_for_quorum.remove(peer);
        } else {
            self.connected.remove(peer);
            self.bypass.forget(peer);
        }
        was_connected != is_connected
    }

    /// Records that a quorum has lost its links to `peer`, provided that this replica has too.
    /// Returns whether this replica has lost its link.
    pub(crate) fn mark_down_for_quorum(&mut self, peer: ReplicaId) -> bool {
        let agrees = peer.0 < self.replica_count && !self.connected.contains(peer);
        if agrees {
            self.down_for_quorum.insert(peer);
        }
        agrees
    }

    pub(crate) fn is_down_for_quorum(&self, peer: ReplicaId) -> bool {
        self.down_for_quorum.contains(peer)
    }

    /// Returns the connected replicas that follow this one in the ring, stopping before the
    /// primary.
    fn ring(&self, primary: ReplicaId) -> impl Iterator<Item = ReplicaId> + '_ {
        let own = self.own.0;
        let count = self.replica_count;
        let ring = (1..count).map(move |step| ReplicaId((own + step) % count));
        ring.take_while(move |peer| *peer != primary)
            .filter(|peer| self.connected.contains(*peer))
    }

    /// Returns the receivers of a prepare: the next replica of the ring. The primary also sends it
    /// to the replica after each bypassed backup, and to each peer in `shortcuts`.
    pub(crate) fn next_hops(
        &self,
        primary: ReplicaId,
        size: SizeClass,
    ) -> impl Iterator<Item = ReplicaId> + '_ {
        let mut is_hop = true;
        self.ring(primary).filter(move |peer| {
            let is_bypassed = primary == self.own && self.bypass.bypassed(size).contains(*peer);
            let is_shortcut = primary == self.own && self.shortcuts.contains(*peer);
            std::mem::replace(&mut is_hop, is_bypassed) || is_shortcut
        })
    }

    /// Replaces the shortcuts, and returns those that were added.
    pub(crate) fn set_shortcuts(&mut self, shortcuts: ReplicaSet) -> ReplicaSet {
        shortcuts.minus(std::mem::replace(&mut self.shortcuts, shortcuts))
    }

    /// Returns the ticks until as many as `backups` backups have acknowledged a prepare of this
    /// replica, on its current routes. If too few backups are reliable, any of them may be needed,
    /// so it returns the delay of the slowest.
    pub(crate) fn quorum_delay(&self, backups: u8, delays: &Delays) -> u32 {
        let unreliable = self.bypass.unreliable().union(delays.silent);
        let mut hops = self.next_hops(self.own, SizeClass::Large).peekable();
        let mut arrivals = [u32::MAX; REPLICA_COUNT_MAX as usize];
        let mut arrival = 0;
        let mut latest = 0;
        for (slot, peer) in arrivals.iter_mut().zip(self.ring(self.own)) {
            let Some(route) = delays.route(peer) else {
                return delays.live;
            };
            arrival = match hops.next_if_eq(&peer) {
                Some(_) => u32::from(route.straight),
                None => arrival + u32::from(route.relayed),
            };
            latest = latest.max(arrival);
            if !unreliable.contains(peer) {
                *slot = arrival;
            }
        }
        arrivals[..usize::from(self.replica_count)].sort_unstable();
        arrivals[usize::from(backups.saturating_sub(1))].min(latest)
    }

    /// Makes prepares up to this size bypass the first backup in the ring that has not acknowledged
    /// the primary's oldest, overdue prepare. Returns the backup after that one.
    pub(crate) fn bypass_overdue_backup(
        &mut self,
        acknowledged: ReplicaSet,
        size: SizeClass,
    ) -> Option<ReplicaId> {
        let exempt = acknowledged.union(self.bypass.bypassed(size));
        // A backup whose successor has a shortcut is bypassed already.
        let (overdue, successor) =
            self.ring(self.own)
                .zip(self.ring(self.own).skip(1))
                .find(|(peer, successor)| {
                    !exempt.contains(*peer) && !self.shortcuts.contains(*successor)
                })?;
        self.bypass.start(overdue, size);
        Some(successor)
    }

    /// Returns the first view after `view` whose primary is a connected peer.
    pub(crate) fn next_reachable_view(&self, view: View) -> Option<View> {
        let steps = 1..=u32::from(self.replica_count);
        let mut views = steps.map(|step| View(view.0.saturating_add(step)));
        views.find(|view| self.reachable().contains(view.primary(self.replica_count)))
    }
}
