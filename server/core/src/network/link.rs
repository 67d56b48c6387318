//! The measurements of this node's link to one peer, and the decision whether the link is a
//! shortcut.
//!
//! Prepares normally travel from backup to backup along a ring. On a *shortcut* a primary also
//! sends them directly to a backup that the ring serves much worse. That costs a second copy, so
//! the link must first prove to be faster.

use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};

use super::bandwidth_probe::BandwidthProbe;
use super::flow::Flow;
use super::peak::Peak;
use super::saturation::Saturation;
use super::{LinkLoad, OutboundLink, Waits};

/// A shortcut stays while the waits on the ring exceed twice its own wait by this much.
const BEHIND_TICKS: u64 = ticks_from_millis(250);
/// How long prepares must wait for a link before it is reported as slow. It was then busy for the
/// whole second over which its throughput was last measured.
const SLOW_TICKS: u32 = ticks_from_secs(2) as u32;

/// The path along which this node's prepares reach a node in the ring.
#[derive(Clone, Copy, Debug)]
pub(super) enum RingPath {
    /// The lowest rate of the saturated links on the path, and the sum of their waits in ticks.
    Open { limit: Option<u64>, waited: u64 },
    /// This node no longer receives the node reports of a node on the path.
    Broken,
}

impl RingPath {
    /// The empty path, which ends at this node.
    pub(super) const SOURCE: Self = Self::Open {
        limit: None,
        waited: 0,
    };

    /// Returns the path extended by one more link.
    pub(super) fn through(self, outbound: OutboundLink) -> Self {
        match self {
            Self::Open { limit, waited } => Self::Open {
                limit: limit.into_iter().chain(outbound.limit).min(),
                waited: waited + u64::from(outbound.waits.live),
            },
            Self::Broken => Self::Broken,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Link {
    pub(super) sent: Flow,
    pub(super) received: Flow,
    pub(super) queued_bytes: u64,
    pub(super) probe: BandwidthProbe,
    /// How long the oldest queued prepare has waited.
    backlog_ticks: u32,
    /// The peak waits of prepares, of repair and state transfer frames, and of control frames such
    /// as heartbeats.
    prepare_wait: Peak,
    catch_up_wait: Peak,
    control_wait: Peak,
    saturation: Saturation,
    is_shortcut: bool,
}

impl Link {
    /// Records one tick. The last round trips took `excess_micros` longer than on the idle link.
    pub(super) fn record(
        &mut self,
        load: &LinkLoad,
        excess_micros: u64,
        heartbeat_timeout: u64,
        now: u64,
    ) {
        self.sent.record(load.sent, heartbeat_timeout, now);
        self.received.record(load.received, heartbeat_timeout, now);
        self.queued_bytes = load.queued_bytes as u64;
        self.backlog_ticks = load.backlog_ticks;
        self.prepare_wait.record(load.waits.live, now);
        self.catch_up_wait.record(load.waits.catch_up, now);
        self.control_wait.record(load.control_wait_ticks, now);
        self.saturation.record(load, excess_micros);
        match self.saturation.limit() {
            Some(limit) => self.probe.on_saturated(limit, now),
            // A measured rate expires. An unsaturated shortcut carries all prepares with capacity
            // to spare, so `confirm` extends the validity of its rate.
            None if self.is_shortcut => self.probe.confirm(now),
            None => {}
        }
    }

    /// Returns the link's entry in this node's report.
    pub(super) fn outbound(&self, now: u64) -> OutboundLink {
        OutboundLink {
            waits: Waits {
                live: self.prepare_wait.at(now),
                catch_up: self.catch_up_wait.at(now),
            },
            crowded: self.control_wait.at(now),
            limit: self.saturation.limit(),
            is_shortcut: self.is_shortcut,
        }
    }

    /// Decides whether this link is a shortcut, compared with the `ring` path to the same peer.
    pub(super) fn update_shortcut(&mut self, ring: RingPath, now: u64) -> bool {
        self.is_shortcut = match ring {
            RingPath::Broken => true,
            RingPath::Open { limit, waited } => {
                let rates = limit.zip(self.probe.rate(now));
                let is_faster = rates.is_some_and(|(limit, rate)| rate / 2 >= limit);
                // A ring link that has recovered still has its backlog, so the shortcut stays until
                // that is gone.
                let is_ahead = waited > 2 * u64::from(self.prepare_wait.at(now)) + BEHIND_TICKS;
                is_faster || (self.is_shortcut && is_ahead)
            }
        };
        self.is_shortcut
    }

    /// Whether the link is neither queueing nor saturated, so that only a probe can measure it.
    pub(super) fn is_idle(&self) -> bool {
        self.queued_bytes == 0 && self.saturation.limit().is_none()
    }

    /// Whether prepares pile up for the link while it carries less than two thirds of `busiest`,
    /// the throughput of the node's busiest link.
    pub(super) fn is_slow(&self, busiest: u64) -> bool {
        self.backlog_ticks >= SLOW_TICKS && (1..busiest / 3 * 2).contains(&self.sent.per_second())
    }

    pub(super) fn check_invariants(&self, heartbeat_timeout: u64, now: u64) {
        // Missing heartbeats start no election while the link is occupied, so that state must
        // expire.
        let later = now + heartbeat_timeout;
        assert!(
            !self.sent.is_occupied(later) && !self.received.is_occupied(later),
            "a long frame excuses silence for one timeout at most"
        );
        self.saturation.check_invariants();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::Moved;

    const RATE: u64 = 1_000_000;

    /// Returns a link for which prepares have piled up for this many ticks.
    fn full_for(ticks: u32) -> Link {
        let mut link = Link::default();
        for tick in 1..=ticks {
            let bytes = u64::from(tick) * RATE / 100;
            let load = LinkLoad {
                sent: Moved::new(bytes, tick.into()),
                received: Moved::default(),
                prepare_bytes: bytes,
                queued_bytes: 1,
                waits: Waits {
                    live: tick,
                    catch_up: 0,
                },
                backlog_ticks: tick,
                control_wait_ticks: 0,
            };
            link.record(&load, 0, 500, tick.into());
        }
        link
    }

    #[test]
    fn a_link_is_slow_only_with_a_lasting_backlog_beside_a_faster_one() {
        assert!(full_for(300).is_slow(2 * RATE));
        assert!(!full_for(300).is_slow(RATE));
        assert!(!full_for(150).is_slow(2 * RATE));
    }

    #[test]
    fn a_shortcut_needs_twice_the_rate_and_lasts_until_the_ring_has_caught_up() {
        let mut link = full_for(100);
        let rings = [(RATE, 900), (RATE / 2, 0), (RATE, 900), (RATE, 128)];
        let results = rings.map(|(limit, waited)| {
            link.update_shortcut(
                RingPath::Open {
                    limit: Some(limit),
                    waited,
                },
                100,
            )
        });
        assert_eq!(results, [false, true, true, false]);
    }
}
