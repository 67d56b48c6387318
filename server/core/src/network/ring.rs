//! Computes how much longer the replication timers must wait because of queues and round trips in
//! the network. Prepares travel from the primary along a ring of the connected nodes, and each node
//! reports the waits of its links.
//!
//! A timer is extended only for the links that its own frames cross.

use biplane_vsr::{Config, Delays, Quorums, Route};
use biplane_wire::ReplicaId;

use super::{OutboundLink, PeerLinkReport, TICK_MICROS};

/// The factor by which a retransmission timer multiplies the waits. They are reported late, and
/// leave out the buffers on the way.
const MARGIN: u64 = 2;
/// The round trips that one chunk of a state transfer should take, so that waiting for the next
/// request wastes only a small part of the link.
const CHUNK_ROUND_TRIPS: u64 = 12;
/// The longest time for which a chunk may occupy a link.
const CHUNK_MICROS_MAX: u64 = 250_000;

/// A node in the ring, with what it has reported about its links.
pub(super) struct Node<'a> {
    pub(super) id: ReplicaId,
    /// The node's report, or `None` for a silent peer.
    pub(super) reported: Option<PeerLinkReport<'a>>,
}

impl Node<'_> {
    /// Returns this node's link to `peer`.
    pub(super) fn outbound(&self, peer: ReplicaId) -> OutboundLink {
        let links = self.reported.and_then(|reported| reported.outbound_links);
        let link = links.and_then(|links| links.get(&peer.0));
        link.copied().unwrap_or_default()
    }

    /// Returns the microseconds that a prepare for `peer` waits at this node.
    fn prepare_wait(&self, peer: &Self) -> u64 {
        u64::from(self.outbound(peer.id).waits.live) * TICK_MICROS
    }

    /// Returns the microseconds that a frame of repair or state transfer for `peer` waits.
    fn catch_up_wait(&self, peer: &Self) -> u64 {
        u64::from(self.outbound(peer.id).waits.catch_up) * TICK_MICROS
    }

    /// Returns the microseconds that a control frame for `peer` and its answer wait behind other
    /// control frames. A silent peer adds nothing, since no answer is expected.
    fn control_wait(&self, peer: &Self) -> u64 {
        let waits = [self.outbound(peer.id), peer.outbound(self.id)]
            .map(|outbound| u64::from(outbound.crowded));
        peer.reported
            .map_or(0, |_| waits.iter().sum::<u64>() * TICK_MICROS)
    }

    /// Returns the round trip between the local node and this one, in microseconds.
    fn round_trip(&self) -> u64 {
        self.reported
            .and_then(|reported| reported.round_trip_micros)
            .unwrap_or(0)
    }
}

/// Computes the delays of the local node, which is the first in `ring`.
pub(super) fn delays(ring: &[Node<'_>], config: &Config) -> Delays {
    let own = &ring[0];
    let peers = &ring[1..];
    // This is the longest that a peer's answer to a repair or state transfer request waits there.
    let answers = peers
        .iter()
        .map(|peer| peer.catch_up_wait(own))
        .max()
        .unwrap_or(0);
    let mut delays = Delays::default();
    // A replica that leads, or whose primary is not connected, may ask any peer.
    let round_trips = peers
        .iter()
        .map(|peer| peer.round_trip() + own.control_wait(peer));
    let mut without_primary = Route::default();
    without_primary.answer = ticks(MARGIN * (answers + round_trips.min().unwrap_or(0)));
    for replica in (0..config.replica_count).map(ReplicaId) {
        delays.set_route(replica, without_primary);
    }
    for (position, peer) in ring.iter().enumerate().skip(1) {
        let before = &ring[position - 1];
        let crowded = own.control_wait(peer);
        let straight = own.prepare_wait(peer) + crowded + peer.round_trip();
        let relayed = before.prepare_wait(peer) + before.round_trip().max(peer.round_trip());
        let hops = u64::from(config.replica_count) - 1;
        let queues = arrivals(ring, position)
            .nth(ring.len() - position - 1)
            .unwrap_or(0);
        let inbound = queues + hops * peer.round_trip();
        let answer = inbound + straight + answers;

        let mut route = Route::default();
        route.straight = ticks(MARGIN * straight);
        route.relayed = ticks(MARGIN * relayed);
        route.inbound = ticks(inbound);
        route.answer = ticks(answer);
        if crowded > 0 {
            route.crowded = ticks(crowded + peer.round_trip());
        }
        delays.set_route(peer.id, route);
        delays.live = delays.live.max(route.inbound.into());
        delays.catch_up = delays
            .catch_up
            .max(ticks(answer + own.catch_up_wait(peer)).into());
        if peer.reported.is_none() {
            delays.silent.insert(peer.id);
        }
        if own.outbound(peer.id).is_shortcut {
            delays.shortcuts.insert(peer.id);
        }
    }
    delays.nearest_quorum = nearest_quorum(ring, config);
    // A peer's distance is the round trip of the idle link to it.
    let distances = peers
        .iter()
        .filter_map(|peer| peer.reported?.least_round_trip_micros);
    let distance = distances.max().unwrap_or(0);
    delays.chunk = ticks(distance + (CHUNK_ROUND_TRIPS * distance).min(CHUNK_MICROS_MAX)).into();
    delays
}

/// Returns, for each node after the primary at index `position`, the microseconds that a prepare
/// waits in queues on its way there.
fn arrivals(ring: &[Node<'_>], position: usize) -> impl Iterator<Item = u64> {
    let primary = &ring[position];
    (1..ring.len()).scan(0, move |waited, step| {
        let before = &ring[(position + step - 1) % ring.len()];
        let node = &ring[(position + step) % ring.len()];
        *waited = if primary.outbound(node.id).is_shortcut {
            primary.prepare_wait(node)
        } else {
            // The primary of an individual group may still send directly to this node, so the
            // direct wait counts too.
            primary
                .prepare_wait(node)
                .max(*waited + before.prepare_wait(node))
        };
        Some(*waited)
    })
}

/// Returns the ticks in which the nearest backups that make a quorum would acknowledge a small
/// prepare.
fn nearest_quorum(ring: &[Node<'_>], config: &Config) -> Option<u32> {
    let backups = Quorums::new(config.replica_count).replication - 1;
    let last = usize::from(backups).checked_sub(1)?;
    let (mut queues, mut round_trips): (Vec<u64>, Vec<u64>) = arrivals(ring, 0)
        .zip(&ring[1..])
        .filter_map(|(waited, peer)| Some((waited, peer.reported?.round_trip_micros?)))
        .unzip();
    queues.sort_unstable();
    round_trips.sort_unstable();
    let micros = MARGIN * queues.get(last)? + u64::from(backups) * round_trips.get(last)?;
    // One tick is added, since a prepare may leave just before the next tick.
    Some(1 + u32::from(ticks(micros + TICK_MICROS / 2)))
}

fn ticks(micros: u64) -> u16 {
    u16::try_from(micros / TICK_MICROS).unwrap_or(u16::MAX)
}
