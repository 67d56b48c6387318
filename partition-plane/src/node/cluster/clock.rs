//! Computes a node's time from the clocks of all nodes, because its own clock may be wrong.
//!
//! Messages get timestamps and expire by this time, so one wrong clock must not delete them early.

use biplane_vsr::mutated;

/// The clocks of all nodes at one moment, in microseconds since the Unix epoch.
///
/// Every majority is assumed to include a correct clock. So if a majority is far behind or far
/// ahead of this node's clock, the node uses the nearest time that this majority supports. Messages
/// expire by the latest time that a majority has reached, so no single clock can delete any. If too
/// few clocks are known to outvote one, messages get the [later time](Self::stamp).
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct MajorityClock {
    bounds: Option<Bounds>,
    majority_time: u64,
    /// The upper median of the known clocks, which one slow clock cannot lower. It is set only if
    /// there are no bounds.
    median: Option<u64>,
    check: Check,
}

/// Whether this node's clock has been compared with a peer's.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Check {
    /// It has been compared, or there is no comparison to wait for.
    #[default]
    Done,
    Missing,
    /// The comparison is missing, and the host has promised to supply the clocks of its peers.
    Awaited,
}

/// Limits on the true time. A majority that consists only of peers has reached `earliest`, and
/// another such majority has not passed `latest`.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    earliest: u64,
    latest: u64,
}

impl MajorityClock {
    /// Two clocks agree if they differ by no more than this.
    pub const TOLERANCE_MICROS: u64 = 2_000_000;

    /// Combines this node's `own` clock with those that `peers` have reported, in a cluster of
    /// `nodes` nodes.
    ///
    /// `peers_without_clock` is the number of peers that will never report a clock. For expiry,
    /// each counts as the earliest known clock.
    pub fn of(
        nodes: u8,
        own: u64,
        peers: impl Iterator<Item = u64>,
        peers_without_clock: usize,
    ) -> Self {
        let majority = usize::from(nodes) / 2 + 1;
        let reached_by = |clocks: &[u64]| Some(clocks[clocks.len().checked_sub(majority)?]);
        let mut clocks: Vec<u64> = peers.collect();
        clocks.sort_unstable();
        let bounds = reached_by(&clocks).map(|earliest| Bounds {
            earliest,
            latest: clocks[majority - 1],
        });
        let has_peer = !clocks.is_empty();
        clocks.push(own);
        clocks.sort_unstable();
        let median = (has_peer && bounds.is_none()).then(|| clocks[clocks.len() / 2]);
        let earliest = clocks[0];
        clocks.splice(..0, std::iter::repeat_n(earliest, peers_without_clock));
        Self {
            bounds,
            median,
            check: if nodes > 1 && !has_peer && peers_without_clock == 0 {
                Check::Missing
            } else {
                Check::Done
            },
            majority_time: reached_by(&clocks).unwrap_or(0),
        }
    }

    /// Declares that the host will learn the clock of every connected peer. Until one is known, the
    /// plane refuses writes to a topic with an expiry, because a slow clock would give their
    /// messages timestamps that have already expired.
    #[must_use]
    pub fn awaiting_peers(mut self) -> Self {
        if self.check == Check::Missing {
            self.check = Check::Awaited;
        }
        self
    }

    /// Returns the node's time when its own clock shows `own`.
    #[inline]
    pub fn correct(&self, own: u64) -> u64 {
        // The deliberate bug `OwnClockWins` ignores the peers' clocks.
        match self.bounds.filter(|_| !mutated!(OwnClockWins)) {
            Some(bounds) if is_far_behind(bounds.latest, own) => bounds.latest,
            Some(bounds) if is_far_behind(own, bounds.earliest) => bounds.earliest,
            _ => own,
        }
    }

    /// Returns the timestamp for a message at the [node's time](Self::correct). If two clocks
    /// disagree, the later one wins: a late timestamp only keeps a message longer, but an early one
    /// deletes it.
    #[inline]
    pub fn stamp(&self, time: u64) -> u64 {
        self.median
            .filter(|median| is_far_behind(time, *median))
            .unwrap_or(time)
    }

    /// Whether the host has promised the clocks of its peers, and none is known yet.
    pub(crate) fn awaits_peer_clock(&self) -> bool {
        self.check == Check::Awaited
    }

    /// Whether enough peers' clocks are known to outvote this node's.
    pub fn can_outvote(&self) -> bool {
        self.bounds.is_some()
    }

    /// Returns the latest time that a majority has reached, or 0 while too few clocks are known.
    pub(crate) fn majority_time(&self) -> u64 {
        self.majority_time
    }
}

fn is_far_behind(early: u64, late: u64) -> bool {
    early.saturating_add(MajorityClock::TOLERANCE_MICROS) < late
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_outvotes_the_own_clock() {
        const SECOND: u64 = 1_000_000;
        let of = |peers: &[u64], nodes, own| {
            let peers = peers.iter().map(|seconds| seconds * SECOND);
            let clock = MajorityClock::of(nodes, own * SECOND, peers, 0);
            [clock.correct(own * SECOND), clock.majority_time()].map(|micros| micros / SECOND)
        };
        assert_eq!(of(&[100, 101], 3, 900), [101, 101]);
        assert_eq!(of(&[100, 101], 3, 102), [102, 101]);
        assert_eq!(of(&[100, 900], 3, 500), [500, 500]);
        assert_eq!(of(&[100, 900], 3, 5), [100, 100]);
        assert_eq!(of(&[100], 3, 900), [900, 100]);
        assert_eq!(of(&[], 3, 900), [900, 0]);
        assert_eq!(of(&[7, 100, 101, 102], 5, 7), [100, 100]);
        assert_eq!(of(&[], 1, 900), [900, 900]);
    }

    #[test]
    fn a_peer_without_a_clock_gives_a_fast_clock_no_majority() {
        assert_eq!(
            MajorityClock::of(3, 900, [100].into_iter(), 1).majority_time(),
            100
        );
    }
}
