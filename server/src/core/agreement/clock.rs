//! The time that this node goes by, and the warnings about clocks that differ from it.

use biplane_partition_plane::MajorityClock;

use super::peers::Peers;
use crate::core::monitor::Notice;
use crate::core::utc;

const TOLERANCE_MICROS: u64 = MajorityClock::TOLERANCE_MICROS;

#[derive(Debug, Default)]
pub(super) struct Clock {
    /// The own clock at the last tick.
    own: u64,
    majority: MajorityClock,
    /// No message was stamped later than this since the start.
    stamped: u64,
    /// The tick from which a jump is reported at once again.
    next_jump_report: u64,
}

fn seconds(micros: u64) -> u64 {
    micros / 1_000_000
}

impl Clock {
    pub(super) fn majority(&self) -> MajorityClock {
        self.majority
    }

    pub(super) fn record_stamp(&mut self, micros: u64) {
        self.stamped = self.stamped.max(self.majority.stamp(micros));
    }

    /// Returns whether the peers are to hear of a jump of the own clock at once. They do once in a
    /// beat at most: the reports of a clock that keeps jumping would fill a narrow link.
    pub(super) fn tick(&mut self, own: u64, peers: &Peers, now: u64) -> bool {
        let clocks = peers.iter().filter_map(|peer| peer.status().clock(now));
        // An older peer deletes by its own clock, which is not known.
        let older = peers.iter().filter(|peer| peer.is_older()).count();
        self.majority =
            MajorityClock::of(peers.settings().nodes, own, clocks, older).awaiting_peers();
        let before = std::mem::replace(&mut self.own, own);
        let is_due = before.abs_diff(own) > TOLERANCE_MICROS && now >= self.next_jump_report;
        let is_first_reading = before == 0;
        if is_due && !is_first_reading {
            self.next_jump_report = now + peers.interval();
        }
        is_due
    }

    /// `logged` is the last timestamp of the metadata log.
    pub(super) fn warnings(&self, peers: &Peers, logged: u64, now: u64) -> Vec<Notice> {
        let time = self.majority.correct(self.own);
        let skew = |whose: String, clock: u64| {
            let side = if clock > time { "ahead of" } else { "behind" };
            let by = seconds(clock.abs_diff(time));
            let message = format!("the clock of {whose} is {by} s {side} the time in use here");
            let advice = "synchronize the clocks of all nodes";
            (clock.abs_diff(time) > TOLERANCE_MICROS)
                .then(|| Notice::new("clock_skew", message, advice))
        };
        let present = peers.iter().filter(|it| it.condition().is_some());
        let of_peers = present.filter_map(|peer| {
            // A slow link makes a right clock look late.
            let earliest = peer.status().clock(now)?;
            let latest = earliest.saturating_add(peer.round_trips.longest_micros());
            skew(
                format!("replica {}", peer.id.0),
                time.clamp(earliest, latest),
            )
        });
        let mut found: Vec<_> = skew("this node".to_owned(), self.own)
            .into_iter()
            .chain(of_peers)
            .collect();
        let latest = logged.max(self.stamped);
        if latest > self.majority.stamp(time).saturating_add(TOLERANCE_MICROS) {
            let message = format!("timestamps lie in the future until {}", utc::text(latest));
            let advice = "a clock was ahead; polls by time are affected until then";
            found.push(Notice::new("log_ahead", message, advice));
        }
        found
    }
}
