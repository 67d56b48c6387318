//! The time of a node whose own clock may be wrong.
//!
//! A peer's clock is its last reported one, advanced by this node's ticks. Any majority has a clock
//! that is right. So if a majority is far behind the own clock, or far ahead, the node goes by the
//! nearest time that this majority vouches for. Messages expire by the latest time that a majority
//! has reached, so no single clock deletes any.

use biplane_vsr::mutated;

use super::peers::{Peer, Peers};
use crate::core::monitor::Notice;

const TICK_MICROS: u64 = 10_000;
/// Clocks that differ by no more than this agree.
const TOLERANCE_MICROS: u64 = 2_000_000;

/// A majority of the nodes, all of them peers, has reached `earliest`, and one has not passed
/// `latest`.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    earliest: u64,
    latest: u64,
}

#[derive(Debug, Default)]
pub(super) struct Clock {
    /// The own clock at the last tick.
    own: u64,
    bounds: Option<Bounds>,
    /// The latest time that a majority has reached; 0 until one has reported.
    reached: u64,
    /// No message was stamped later than this since the start.
    stamped: u64,
}

fn clock_of(peer: &Peer, now: u64) -> Option<u64> {
    let passed = (now - peer.heard_at) * TICK_MICROS;
    peer.report
        .as_ref()
        .map(|it| it.clock.saturating_add(passed))
}

/// Of the peers' clocks, ascending.
fn bounds(clocks: &[u64], majority: usize) -> Option<Bounds> {
    Some(Bounds {
        earliest: clocks[clocks.len().checked_sub(majority)?],
        latest: clocks[majority - 1],
    })
}

fn seconds(micros: u64) -> u64 {
    micros / 1_000_000
}

impl Clock {
    /// The time to use while the own clock shows `own`.
    pub(super) fn correct(&self, own: u64) -> u64 {
        match self.bounds.filter(|_| !mutated!(OwnClockWins)) {
            Some(it) if own > it.latest.saturating_add(TOLERANCE_MICROS) => it.latest,
            Some(it) if own.saturating_add(TOLERANCE_MICROS) < it.earliest => it.earliest,
            _ => own,
        }
    }

    pub(super) fn has_majority(&self) -> bool {
        self.bounds.is_some()
    }

    pub(super) fn retention(&self) -> u64 {
        self.reached
    }

    pub(super) fn note_stamp(&mut self, micros: u64) {
        self.stamped = self.stamped.max(micros);
    }

    /// Returns whether the own clock has jumped.
    pub(super) fn tick(&mut self, own: u64, peers: &Peers, now: u64) -> bool {
        let majority = usize::from(peers.settings().nodes) / 2 + 1;
        let mut clocks: Vec<u64> = peers.iter().filter_map(|it| clock_of(it, now)).collect();
        clocks.sort_unstable();
        self.bounds = bounds(&clocks, majority);
        // An older peer deletes by its own clock, which is not known.
        let older = peers.iter().filter(|it| it.is_older()).count();
        clocks.extend(std::iter::repeat_n(own, older + 1));
        clocks.sort_unstable();
        self.reached = clocks
            .len()
            .checked_sub(majority)
            .map_or(0, |at| clocks[at]);
        std::mem::replace(&mut self.own, own).abs_diff(own) > TOLERANCE_MICROS
    }

    /// `logged` is the last timestamp of the metadata log.
    pub(super) fn warnings(&self, peers: &Peers, logged: u64, now: u64) -> Vec<Notice> {
        let time = self.correct(self.own);
        let skew = |whose: String, clock: u64| {
            let side = if clock > time { "ahead of" } else { "behind" };
            let by = seconds(clock.abs_diff(time));
            let message = format!("the clock of {whose} is {by} s {side} the time in use here");
            let advice = "synchronize the clocks of all nodes";
            (clock.abs_diff(time) > TOLERANCE_MICROS)
                .then(|| Notice::new("clock_skew", message, advice))
        };
        let present = peers.iter().filter(|it| it.condition().is_some());
        let of_peers =
            present.filter_map(|it| skew(format!("replica {}", it.id.0), clock_of(it, now)?));
        let mut found: Vec<_> = skew("this node".to_owned(), self.own)
            .into_iter()
            .chain(of_peers)
            .collect();
        let latest = logged.max(self.stamped);
        if latest > time.saturating_add(TOLERANCE_MICROS) {
            let until = time::UtcDateTime::from_unix_timestamp(seconds(latest).cast_signed());
            let until = until.unwrap_or(time::UtcDateTime::MAX);
            let (date, (hour, minute, second)) = (until.date(), until.as_hms());
            let message = format!(
                "timestamps lie in the future until {date} {hour:02}:{minute:02}:{second:02} UTC"
            );
            let advice = "a clock was ahead; polls by time are affected until then";
            found.push(Notice::new("log_ahead", message, advice));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_outvotes_the_own_clock() {
        let second = 1_000_000;
        let of = |clocks: &[u64], majority, own| {
            let clocks: Vec<u64> = clocks.iter().map(|it| it * second).collect();
            let clock = Clock {
                bounds: bounds(&clocks, majority),
                ..Clock::default()
            };
            seconds(clock.correct(own * second))
        };
        assert_eq!(of(&[100, 101], 2, 900), 101);
        assert_eq!(of(&[100, 101], 2, 102), 102);
        assert_eq!(of(&[100, 900], 2, 500), 500);
        assert_eq!(of(&[100, 900], 2, 5), 100);
        assert_eq!(of(&[100], 2, 900), 900);
        assert_eq!(of(&[7, 100, 101, 102], 3, 7), 100);
        assert_eq!(of(&[], 1, 900), 900);
    }
}
