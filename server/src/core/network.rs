//! What the links to the peers carry, and how long they take.
//!
//! The driver runs a [`Scheduler`] for each connection, and passes its [`LinkLoad`] to the core
//! with every tick. The nodes report their queues to each other. From those and the round trips
//! follow the [`Delays`] that the timers of both planes wait for.

mod control_queue;
mod fair_queue;
mod flow;
mod peak;
mod round_trip;
mod scheduler;

use std::collections::BTreeMap;

use biplane_vsr::{Config, Delays, Quorums, ReplicaSet};
use biplane_wire::ReplicaId;
use serde::{Deserialize, Serialize};

use self::flow::Flow;
use self::peak::Peak;
pub(super) use self::round_trip::{Echo, Moment, RoundTrips};
pub use self::scheduler::{LinkLoad, Moved, Queued, Scheduler};

const TICK_MICROS: u64 = 10_000;
/// Round trips that a chunk of a state transfer takes, so that it wastes a small part of the link.
const CHUNK_ROUND_TRIPS: u64 = 12;
/// The longest time for which a chunk may hold a link.
const CHUNK_MICROS_MAX: u64 = 250_000;

/// Ticks that the frames of one node wait for its links, at most and of late.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Waits {
    live: u32,
    catch_up: u32,
}

/// What the reports of a connected peer have shown.
#[derive(Clone, Copy)]
pub(super) struct Reported {
    pub(super) waits: Waits,
    pub(super) round_trip_micros: Option<u64>,
    pub(super) least_round_trip_micros: Option<u64>,
}

/// A link as operators see it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(crate) struct LinkFigures {
    pub(crate) round_trip_micros: Option<u64>,
    pub(crate) sent_per_second: u64,
    pub(crate) received_per_second: u64,
    /// Bytes of the frames that are not written yet.
    pub(crate) queued_bytes: u64,
}

#[derive(Debug, Default)]
struct Link {
    sent: Flow,
    received: Flow,
    queued_bytes: u64,
}

/// The links of this node.
#[derive(Debug, Default)]
pub(super) struct Network {
    links: BTreeMap<ReplicaId, Link>,
    live: Peak,
    catch_up: Peak,
}

impl Network {
    /// A link began or ended.
    pub(super) fn on_link(&mut self, peer: ReplicaId) {
        self.links.remove(&peer);
    }

    pub(super) fn on_load(&mut self, peer: ReplicaId, load: &LinkLoad, config: &Config, now: u64) {
        let timeout = u64::from(config.timers.heartbeat);
        let link = self.links.entry(peer).or_default();
        link.sent.note(load.sent, timeout, now);
        link.received.note(load.received, timeout, now);
        link.queued_bytes = load.queued_bytes as u64;
        self.live.note(load.waits.live, now);
        self.catch_up.note(load.waits.catch_up, now);
    }

    pub(super) fn waits(&self, now: u64) -> Waits {
        Waits {
            live: self.live.at(now),
            catch_up: self.catch_up.at(now),
        }
    }

    /// See [`Delays::occupied`].
    pub(super) fn occupied(&self, now: u64) -> ReplicaSet {
        let mut peers = ReplicaSet::EMPTY;
        for (peer, link) in &self.links {
            if link.sent.is_occupied(now) || link.received.is_occupied(now) {
                peers.insert(*peer);
            }
        }
        peers
    }

    /// A prepare may wait at every node of the ring, and cross every link.
    pub(super) fn delays(
        &self,
        peers: impl Iterator<Item = Reported> + Clone,
        config: &Config,
        now: u64,
    ) -> Delays {
        let nodes = peers
            .clone()
            .map(|peer| peer.waits)
            .chain([self.waits(now)]);
        let queues = nodes
            .clone()
            .map(|waits| waits.live)
            .fold(0, u32::saturating_add);
        let longest_catch_up = nodes.map(|waits| waits.catch_up).max().unwrap_or(0);
        let mut round_trips: Vec<u64> = peers
            .clone()
            .filter_map(|peer| peer.round_trip_micros)
            .collect();
        round_trips.sort_unstable();
        let hops = u64::from(config.replica_count) - 1;
        let backups = Quorums::new(config.replica_count).replication - 1;
        let nearest = round_trips.get(usize::from(backups).saturating_sub(1));
        let distance = peers
            .filter_map(|peer| peer.least_round_trip_micros)
            .max()
            .unwrap_or(0);

        let mut delays = Delays::default();
        delays.live = queues.saturating_add(ticks(hops * round_trips.last().unwrap_or(&0)));
        delays.catch_up = delays.live.saturating_add(longest_catch_up);
        // One tick more, since a prepare may leave just before the next.
        delays.nearest_quorum = nearest.map(|micros| {
            queues.saturating_add(1 + ticks(u64::from(backups) * micros + TICK_MICROS / 2))
        });
        delays.chunk = ticks(distance + (CHUNK_ROUND_TRIPS * distance).min(CHUNK_MICROS_MAX));
        delays.occupied = self.occupied(now);
        delays
    }

    pub(super) fn figures(&self, peer: ReplicaId, round_trip_micros: Option<u64>) -> LinkFigures {
        let figures = self.links.get(&peer).map(|link| LinkFigures {
            round_trip_micros,
            sent_per_second: link.sent.per_second(),
            received_per_second: link.received.per_second(),
            queued_bytes: link.queued_bytes,
        });
        figures.unwrap_or_default()
    }
}

fn ticks(micros: u64) -> u32 {
    u32::try_from(micros / TICK_MICROS).unwrap_or(u32::MAX)
}
