//! The time of a node whose own clock may be wrong.

use biplane_vsr::mutated;

/// What the clocks of all nodes say at one moment, in microseconds since the epoch.
///
/// Any majority has a clock that is right. So if a majority is far behind the own clock, or far
/// ahead, the node goes by the nearest time that this majority vouches for. Messages expire by the
/// latest time that a majority has reached, so no single clock deletes any. Where too few clocks
/// are known to outvote one, messages get the [later time](Self::stamp).
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct MajorityClock {
    bounds: Option<Bounds>,
    reached: u64,
    /// Without bounds: the upper median of the known clocks, which one slow clock cannot lower.
    median: Option<u64>,
    check: Check,
}

/// Whether a peer's clock has been compared with the own one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Check {
    /// Also where no peer can tell its clock.
    #[default]
    Done,
    Missing,
    /// It is missing, and the host has promised the clocks of its peers.
    Awaited,
}

/// A majority of the nodes, all of them peers, has reached `earliest`, and one has not passed
/// `latest`.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    earliest: u64,
    latest: u64,
}

impl MajorityClock {
    /// Clocks that differ by no more than this agree.
    pub const TOLERANCE_MICROS: u64 = 2_000_000;

    /// Of a roster of so many `nodes`, with the clocks of those `peers` that have told theirs.
    /// Peers that never will, `mute` in number, count with the earliest known clock for expiry.
    pub fn of(nodes: u8, own: u64, peers: impl Iterator<Item = u64>, mute: usize) -> Self {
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
        clocks.splice(..0, std::iter::repeat_n(earliest, mute));
        Self {
            bounds,
            median,
            check: match nodes > 1 && !has_peer && mute == 0 {
                true => Check::Missing,
                false => Check::Done,
            },
            reached: reached_by(&clocks).unwrap_or(0),
        }
    }

    /// For a host that learns the clock of every connected peer. Until it knows one, the plane
    /// refuses writes to a topic with an expiry, which a slow own clock would stamp as expired.
    #[must_use]
    pub fn awaiting_peers(mut self) -> Self {
        if self.check == Check::Missing {
            self.check = Check::Awaited;
        }
        self
    }

    /// The time of the node while the own clock shows `own`.
    #[inline]
    pub fn correct(&self, own: u64) -> u64 {
        match self.bounds.filter(|_| !mutated!(OwnClockWins)) {
            Some(bounds) if is_far_behind(bounds.latest, own) => bounds.latest,
            Some(bounds) if is_far_behind(own, bounds.earliest) => bounds.earliest,
            _ => own,
        }
    }

    /// The timestamp of a message at this [time of the node](Self::correct). Of two clocks that
    /// disagree the later one wins: a late stamp keeps a message longer, an early one deletes it.
    #[inline]
    pub fn stamp(&self, time: u64) -> u64 {
        self.median
            .filter(|median| is_far_behind(time, *median))
            .unwrap_or(time)
    }

    pub(crate) fn is_unchecked(&self) -> bool {
        self.check == Check::Awaited
    }

    /// Whether enough peers are known to outvote the own clock.
    pub fn can_outvote(&self) -> bool {
        self.bounds.is_some()
    }

    /// The latest time that a majority has reached; 0 while too few clocks are known.
    pub(crate) fn reached(&self) -> u64 {
        self.reached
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
            [clock.correct(own * SECOND), clock.reached()].map(|micros| micros / SECOND)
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
    fn a_mute_peer_gives_a_fast_clock_no_majority() {
        assert_eq!(
            MajorityClock::of(3, 900, [100].into_iter(), 1).reached(),
            100
        );
    }
}
