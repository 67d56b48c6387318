//! Measures the throughput and delay of the links to the peers, so that load on a slow network
//! causes neither needless retransmissions nor elections.
//!
//! The driver runs a [`Scheduler`], which has the send queues, for each connection. With every tick
//! it passes the core a [`LinkLoad`]: the bytes carried and how long frames wait. The nodes report
//! their queueing delays to each other. From those and the round trips the core computes the
//! [`Delays`] that extend the timers of both planes. It also chooses the shortcuts.
//!
//! A peer is *silent* here if nothing arrives from it.

mod bandwidth_probe;
mod control_queue;
mod deleted_partitions;
mod fair_queue;
mod flow;
mod link;
mod peak;
mod ring;
mod round_trip;
mod saturation;
mod scheduler;

use std::collections::BTreeMap;

use biplane_vsr::constants::{TICK_MICROS, ticks_from_millis};
use biplane_vsr::{Config, Delays, ReplicaSet};
use biplane_wire::marks::Mark;
use biplane_wire::{ReplicaFrame, ReplicaId};
use serde::{Deserialize, Serialize};

pub use self::deleted_partitions::Ended;
use self::link::{Link, RingPath};
use self::ring::Node;
pub(super) use self::round_trip::{Echo, Moment, RoundTrips};
pub use self::scheduler::{LinkLoad, Moved, Queued, Scheduler};
use super::Output;
use super::monitor::OperatorWarning;

const TICKS_PER_SECOND: u64 = 1_000_000 / TICK_MICROS;
/// A peer that sends node reports counts as silent after this many intervals without a byte.
const SILENT_REPORT_INTERVALS: u64 = 3;
/// The half-life of the moving sum of bytes that clients have sent.
const LOAD_HALF_LIFE_TICKS: u64 = ticks_from_millis(100);
/// A node probes idle links only while that sum would occupy the saturated link for this many
/// ticks. With less, it is not this node's prepares that saturate the link, and a shortcut would
/// not help.
const LOAD_TICKS_MIN: u64 = 2;

/// The recent peak of the time that frames wait for a link, in ticks: `live` for prepares, and
/// `catch_up` for repair and state transfer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Waits {
    live: u32,
    catch_up: u32,
}

/// What a node reports about its link to one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct OutboundLink {
    waits: Waits,
    /// The recent peak of the time that control frames, such as heartbeats, wait for each other, in
    /// ticks.
    crowded: u32,
    /// The link's throughput in bytes per second, if it is saturated.
    limit: Option<u64>,
    is_shortcut: bool,
}

/// The reported links by peer. Links with only default values are left out.
pub(super) type OutboundLinks = BTreeMap<u8, OutboundLink>;

/// What the reports of a connected peer have shown.
#[derive(Clone, Copy, Default)]
pub(super) struct PeerLinkReport<'a> {
    /// The peer's links, or `None` for Apache Iggy, which does not answer bandwidth probes either.
    pub(super) outbound_links: Option<&'a OutboundLinks>,
    pub(super) round_trip_micros: Option<u64>,
    pub(super) least_round_trip_micros: Option<u64>,
}

/// A link as operators see it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct LinkStats {
    pub round_trip_micros: Option<u64>,
    pub sent_per_second: u64,
    pub received_per_second: u64,
    /// Bytes of the frames that are not written yet.
    pub queued_bytes: u64,
}

/// The links of this node.
#[derive(Debug, Default)]
pub(super) struct Network {
    links: BTreeMap<ReplicaId, Link>,
    /// The decaying sum of the bytes that clients have sent to this node.
    load: u64,
}

impl Network {
    /// Discards the measurements of a link that has connected or disconnected.
    pub(super) fn on_link(&mut self, peer: ReplicaId) {
        self.links.remove(&peer);
    }

    /// Records a link's load for this tick. Its last round trips took `excess_micros` longer than
    /// on the idle link.
    pub(super) fn on_load(
        &mut self,
        peer: ReplicaId,
        load: &LinkLoad,
        excess_micros: u64,
        config: &Config,
        now: u64,
    ) {
        let link = self.links.entry(peer).or_default();
        link.record(load, excess_micros, config.timers.heartbeat.into(), now);
    }

    /// Records that a client sends messages to this node.
    pub(super) fn record_send(&mut self, bytes: usize) {
        self.load += bytes as u64;
    }

    /// Handles a frame of the metadata group if it belongs to a bandwidth probe, and returns
    /// whether it did. Such frames are state transfer chunks with a nonce mark.
    pub(super) fn on_probe_frame(
        &mut self,
        from: ReplicaId,
        frame: &ReplicaFrame,
        config: &Config,
        now: Moment,
        out: &mut Vec<Output>,
    ) -> bool {
        let ReplicaFrame::StateChunk(chunk) = frame else {
            return false;
        };
        match Mark::of(frame.message().header_bytes()) {
            Some(Mark::Padding) => {
                let receipt = bandwidth_probe::receipt(chunk.header(), config);
                // `SendPartition` uses the partitions' send queues, not that of the metadata.
                out.extend(receipt.map(|receipt| Output::SendPartition(from, receipt)));
            }
            Some(Mark::Receipt) => {
                if let Some(link) = self.links.get_mut(&from) {
                    link.probe.on_receipt(chunk.header(), now);
                }
            }
            _ => return false,
        }
        true
    }

    pub(super) fn outbound_links(&self, now: u64) -> OutboundLinks {
        let outbound_links = self
            .links
            .iter()
            .map(|(peer, link)| (peer.0, link.outbound(now)));
        outbound_links
            .filter(|(_, outbound)| *outbound != OutboundLink::default())
            .collect()
    }

    /// Returns the peers whose link is occupied by one long frame, which delays their heartbeats.
    pub(super) fn occupied(&self, now: u64) -> ReplicaSet {
        let is_busy = |link: &Link| link.sent.is_occupied(now) || link.received.is_occupied(now);
        let busy = self.links.iter().filter(|(_, link)| is_busy(link));
        busy.map(|(peer, _)| *peer).collect()
    }

    /// Chooses the shortcuts and returns the delays for this tick. `peers` are the connected peers,
    /// each with its reports if it sends any.
    pub(super) fn tick<'a>(
        &mut self,
        peers: impl Iterator<Item = (ReplicaId, Option<PeerLinkReport<'a>>)>,
        config: &Config,
        now: Moment,
        out: &mut Vec<Output>,
    ) -> Delays {
        if now.tick.is_multiple_of(LOAD_HALF_LIFE_TICKS) {
            self.load /= 2;
        }
        let node = |(id, reported): (ReplicaId, Option<PeerLinkReport<'a>>)| {
            let idle_ticks = self
                .links
                .get(&id)
                .map_or(0, |link| link.received.idle_ticks());
            let is_heard =
                reported.is_none() || idle_ticks <= SILENT_REPORT_INTERVALS * config.timers.beat();
            Node {
                id,
                reported: is_heard.then(|| reported.unwrap_or_default()),
            }
        };
        let mut ring: Vec<Node<'_>> = peers.map(node).collect();
        ring.sort_unstable_by_key(|node| node.id.0.wrapping_sub(config.replica.0));
        self.choose_shortcuts(&ring, config, now, out);

        let outbound_links = self.outbound_links(now.tick);
        let own = PeerLinkReport {
            outbound_links: Some(&outbound_links),
            ..PeerLinkReport::default()
        };
        ring.insert(
            0,
            Node {
                id: config.replica,
                reported: Some(own),
            },
        );
        let mut delays = ring::delays(&ring, config);
        delays.occupied = self.occupied(now.tick);
        delays
    }

    /// Follows the path of this node's prepares through `backups`, and decides for each whether it
    /// gets a shortcut. Probes the direct links to the backups that lie behind a saturated link.
    fn choose_shortcuts(
        &mut self,
        backups: &[Node<'_>],
        config: &Config,
        now: Moment,
        out: &mut Vec<Output>,
    ) {
        let mut path = RingPath::SOURCE;
        let mut before: Option<&Node<'_>> = None;
        for node in backups {
            let link = self.links.entry(node.id).or_default();
            // This is the path by which the ring reaches the node without a shortcut.
            let relayed = before.replace(node).map(|before| match before.reported {
                Some(_) => path.through(before.outbound(node.id)),
                None => RingPath::Broken,
            });
            let is_shortcut = link.update_shortcut(relayed.unwrap_or(RingPath::SOURCE), now.tick);
            path = relayed
                .filter(|_| !is_shortcut)
                .unwrap_or_else(|| RingPath::SOURCE.through(link.outbound(now.tick)));
            if let RingPath::Open {
                limit: Some(limit), ..
            } = path
                && self.load > limit / TICKS_PER_SECOND * LOAD_TICKS_MIN
                && link.is_idle()
                && let Some(reported) = node
                    .reported
                    .filter(|reported| reported.outbound_links.is_some())
                && let Some(round_trip) = reported.least_round_trip_micros
            {
                let padding = link.probe.padding_frames(limit, round_trip, config, now);
                out.extend(
                    padding
                        .into_iter()
                        .map(|piece| Output::SendPartition(node.id, piece)),
                );
            }
        }
    }

    /// Names the peers that fall behind because their link carries less than another of this node.
    pub(super) fn warnings(&self) -> impl Iterator<Item = OperatorWarning> {
        let flows = self
            .links
            .values()
            .flat_map(|link| [&link.sent, &link.received]);
        let busiest = flows.map(|flow| flow.per_second()).max().unwrap_or(0);
        let slow = self
            .links
            .iter()
            .filter(move |(_, link)| link.is_slow(busiest));
        slow.map(move |(peer, link)| {
            let message = format!(
                "the link to replica {peer} falls behind at {} KiB/s; another carries {} KiB/s",
                link.sent.per_second() / 1024,
                busiest / 1024
            );
            let advice = "check the network and the load of that node";
            OperatorWarning {
                is_serious: true,
                ..OperatorWarning::new("slow_link", message, advice)
            }
        })
    }

    pub(super) fn stats(&self, peer: ReplicaId, round_trip_micros: Option<u64>) -> LinkStats {
        let stats = self.links.get(&peer).map(|link| LinkStats {
            round_trip_micros,
            sent_per_second: link.sent.per_second(),
            received_per_second: link.received.per_second(),
            queued_bytes: link.queued_bytes,
        });
        stats.unwrap_or_default()
    }

    pub(super) fn check_invariants(&self, config: &Config, now: u64) {
        for (peer, link) in &self.links {
            assert_ne!(*peer, config.replica, "a link leads to a peer");
            link.check_invariants(config.timers.heartbeat.into(), now);
        }
    }
}
