//! Measures the round trip time of a link with the node reports, without extra frames. The node
//! extends its timers by that time, so that a distant peer causes no retransmissions.
//!
//! Each report has a serial number. It echoes the serial of the last report that its sender
//! received, and says how long ago that was. So the clock of one node is never compared with that
//! of another.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::TICK_MICROS;

/// The most reports that can be in flight at once and still give a sample.
const SENT_MAX: usize = 8;
/// The result is the median of this many samples, so that one pause of a process does not distort
/// it.
const SAMPLES: usize = 3;

/// A point in time, both as a tick and by the wall clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    pub(crate) tick: u64,
    pub(crate) micros: u64,
}

impl Moment {
    /// Returns the elapsed wall time, capped by the elapsed ticks in case the clock has jumped.
    pub(super) fn micros_since(self, earlier: Self) -> u64 {
        let most = (self.tick - earlier.tick + 1) * TICK_MICROS;
        self.micros.saturating_sub(earlier.micros).min(most)
    }
}

/// Names the last report that a node received on a link. `held_micros` is the time from its arrival
/// until this echo was sent, which is not part of the round trip.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Echo {
    serial: u64,
    held_micros: u64,
}

/// The measurements of one link.
#[derive(Debug, Default)]
pub(crate) struct RoundTrips {
    sent: VecDeque<(u64, Moment)>,
    last_received: Option<(u64, Moment)>,
    samples: VecDeque<u64>,
    least: Option<u64>,
}

impl RoundTrips {
    /// Records that the report with this serial is sent, and returns the echo to put into it.
    pub(crate) fn send(&mut self, serial: u64, now: Moment) -> Option<Echo> {
        if self.sent.len() == SENT_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back((serial, now));
        self.last_received.map(|(serial, at)| Echo {
            serial,
            held_micros: now.micros_since(at),
        })
    }

    /// Records the peer's report, and takes a sample if it echoes one of this node's.
    pub(crate) fn on_report(&mut self, serial: u64, echo: Option<Echo>, now: Moment) {
        self.last_received = Some((serial, now));
        let Some(echo) = echo else { return };
        if let Some((_, at)) = self.sent.iter().find(|(sent, _)| *sent == echo.serial) {
            let sample = now.micros_since(*at).saturating_sub(echo.held_micros);
            if self.samples.len() == SAMPLES {
                self.samples.pop_front();
            }
            self.samples.push_back(sample);
            self.least = Some(self.least.map_or(sample, |least| least.min(sample)));
        }
    }

    /// Returns the current round trip time, including the queues on the way.
    pub(crate) fn micros(&self) -> Option<u64> {
        let mut sorted = [u64::MAX; SAMPLES];
        for (slot, sample) in sorted.iter_mut().zip(&self.samples) {
            *slot = *sample;
        }
        sorted.sort_unstable();
        Some(sorted[self.samples.len().checked_sub(1)? / 2])
    }

    /// Returns by how much the last two samples both exceed the minimum, which shows a queue on the
    /// way.
    pub(crate) fn excess_micros(&self) -> u64 {
        let recent = self.samples.iter().rev().take(2).min().zip(self.least);
        recent.map_or(0, |(recent, least)| recent - least)
    }

    /// Returns how long the peer's last report may have been in transit.
    pub(crate) fn longest_micros(&self) -> u64 {
        self.samples.iter().copied().max().unwrap_or(0)
    }

    /// Returns the minimum, which is the round trip time of the idle link.
    pub(crate) fn least_micros(&self) -> Option<u64> {
        self.least
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(micros: u64, offset: u64) -> Moment {
        Moment {
            tick: micros / TICK_MICROS,
            micros: micros + offset,
        }
    }

    #[test]
    fn neither_the_peers_clock_nor_its_wait_nor_one_pause_counts() {
        let mut near = RoundTrips::default();
        let mut far = RoundTrips::default();
        assert_eq!(near.micros(), None);
        for (serial, one_way) in [(1, 1_500), (2, 900_000), (3, 2_000)] {
            let start = serial * 10_000_000;
            far.on_report(
                serial,
                near.send(serial, at(start, 0)),
                at(start + one_way, 77_000_000),
            );
            let answered = start + one_way + 400_000;
            let echo = far.send(serial, at(answered, 77_000_000));
            near.on_report(serial, echo, at(answered + one_way, 0));
        }
        assert_eq!(
            (near.micros(), near.least_micros()),
            (Some(4_000), Some(3_000))
        );
    }
}
