//! The connected nodes with the queues between them, and the delays that follow.
//!
//! A timer waits only for the links that its own frames cross.

use biplane_vsr::{Config, Delays, Quorums, Route};
use biplane_wire::ReplicaId;

use super::{Outlet, Reported, TICK_MICROS};

/// Waits are known late, and leave out the buffers on the way. A timer that repeats a frame allows
/// for so many times as much.
const MARGIN: u64 = 2;
/// Round trips that a chunk of a state transfer takes, so that it wastes a small part of the link.
const CHUNK_ROUND_TRIPS: u64 = 12;
/// The longest time for which a chunk may hold a link.
const CHUNK_MICROS_MAX: u64 = 250_000;

pub(super) struct Node<'a> {
    pub(super) id: ReplicaId,
    /// `None` for a peer that has fallen silent.
    pub(super) reported: Option<Reported<'a>>,
}

impl Node<'_> {
    /// Its link to `peer`. Where a node reports one wait for all links, any of them may have it.
    pub(super) fn outlet(&self, peer: ReplicaId) -> Outlet {
        let reported = self.reported.unwrap_or_default();
        match reported.outlets {
            Some(outlets) => outlets.get(&peer.0).copied().unwrap_or_default(),
            None => Outlet {
                waits: reported.waits,
                ..Outlet::default()
            },
        }
    }

    /// Microseconds that a prepare for `peer` waits here.
    fn live(&self, peer: &Self) -> u64 {
        u64::from(self.outlet(peer.id).waits.live) * TICK_MICROS
    }

    /// The same for repair and transfer.
    fn catch_up(&self, peer: &Self) -> u64 {
        u64::from(self.outlet(peer.id).waits.catch_up) * TICK_MICROS
    }

    /// Microseconds that a control frame for `peer` and its answer wait behind others of their
    /// kind. Nothing is to be expected of a silent peer.
    fn crowded(&self, peer: &Self) -> u64 {
        let waits =
            [self.outlet(peer.id), peer.outlet(self.id)].map(|outlet| u64::from(outlet.crowded));
        peer.reported
            .map_or(0, |_| waits.iter().sum::<u64>() * TICK_MICROS)
    }

    /// Microseconds from the own node to this one and back.
    fn round_trip(&self) -> u64 {
        self.reported
            .and_then(|reported| reported.round_trip_micros)
            .unwrap_or(0)
    }
}

/// `ring` begins with the own node.
pub(super) fn delays(ring: &[Node<'_>], config: &Config) -> Delays {
    let own = &ring[0];
    let peers = &ring[1..];
    let answers = peers
        .iter()
        .map(|peer| peer.catch_up(own))
        .max()
        .unwrap_or(0);
    let mut delays = Delays::default();
    // A replica that leads, or whose primary is not connected, may ask any peer.
    let round_trips = peers
        .iter()
        .map(|peer| peer.round_trip() + own.crowded(peer));
    let mut unled = Route::default();
    unled.answer = ticks(MARGIN * (answers + round_trips.min().unwrap_or(0)));
    for replica in (0..config.replica_count).map(ReplicaId) {
        delays.set_route(replica, unled);
    }
    for (place, peer) in ring.iter().enumerate().skip(1) {
        let before = &ring[place - 1];
        let crowded = own.crowded(peer);
        let straight = own.live(peer) + crowded + peer.round_trip();
        let relayed = before.live(peer) + before.round_trip().max(peer.round_trip());
        let hops = u64::from(config.replica_count) - 1;
        let queues = arrivals(ring, place)
            .nth(ring.len() - place - 1)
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
            .max(ticks(answer + own.catch_up(peer)).into());
        if peer.reported.is_none() {
            delays.silent.insert(peer.id);
        }
        if own.outlet(peer.id).is_shortcut {
            delays.shortcuts.insert(peer.id);
        }
    }
    delays.nearest_quorum = nearest_quorum(ring, config);
    let distances = peers
        .iter()
        .filter_map(|peer| peer.reported?.least_round_trip_micros);
    let distance = distances.max().unwrap_or(0);
    delays.chunk = ticks(distance + (CHUNK_ROUND_TRIPS * distance).min(CHUNK_MICROS_MAX)).into();
    delays
}

/// For each node behind the primary at `place`, the microseconds that a prepare waits on its way.
fn arrivals(ring: &[Node<'_>], place: usize) -> impl Iterator<Item = u64> {
    let primary = &ring[place];
    (1..ring.len()).scan(0, move |waited, step| {
        let before = &ring[(place + step - 1) % ring.len()];
        let node = &ring[(place + step) % ring.len()];
        *waited = match primary.outlet(node.id).is_shortcut {
            true => primary.live(node),
            // Single groups may pass the node before.
            false => primary.live(node).max(*waited + before.live(node)),
        };
        Some(*waited)
    })
}

/// See [`Delays::nearest_quorum`].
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
    // One tick more, since a prepare may leave just before the next.
    Some(1 + u32::from(ticks(micros + TICK_MICROS / 2)))
}

fn ticks(micros: u64) -> u16 {
    u16::try_from(micros / TICK_MICROS).unwrap_or(u16::MAX)
}
