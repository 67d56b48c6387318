//! Chooses the time that this node uses, and warns about clocks that differ from it.
//!
//! Timestamps never go back and retention deletes by age, so one wrong clock could do lasting harm.
//! Each node report carries its sender's clock, and `MajorityClock` lets a majority of those
//! overrule the own one.

use biplane_partition_plane::MajorityClock;

use super::peers::Peers;
use crate::monitor::OperatorWarning;
use crate::utc;

const TOLERANCE_MICROS: u64 = MajorityClock::TOLERANCE_MICROS;

#[derive(Debug, Default)]
pub(super) struct Clock {
    /// The reading of the own clock at the last tick, in microseconds since the Unix epoch.
    own: u64,
    majority: MajorityClock,
    /// An upper bound on the timestamps that this process has given to messages.
    stamped: u64,
    /// The first tick at which another jump of the own clock is reported at once.
    next_jump_report: u64,
}

fn seconds(micros: u64) -> u64 {
    micros / 1_000_000
}

impl Clock {
    pub(super) fn majority(&self) -> MajorityClock {
        self.majority
    }

    /// Records that a message may get a timestamp of this time, for the warning that timestamps lie
    /// in the future (`log_ahead`). `stamp` returns that timestamp. If clocks disagree and too few
    /// are known to overrule one, it takes the later time, because a late timestamp only keeps a
    /// message longer, and an early one deletes it.
    pub(super) fn record_stamp(&mut self, micros: u64) {
        self.stamped = self.stamped.max(self.majority.stamp(micros));
    }

    /// Compares the clocks anew. Returns whether the own clock has jumped and the peers should get
    /// a report at once. That happens at most once per report interval, because the reports of a
    /// clock that keeps jumping would fill a narrow link.
    pub(super) fn tick(&mut self, own: u64, peers: &Peers, now: u64) -> bool {
        // A peer's clock is known only if it is not foreign and has sent a node report.
        let clocks = peers
            .iter()
            .filter_map(|peer| peer.known_clock_and_links().clock(now));
        // An Apache Iggy peer deletes messages by its own clock, which it never reports. For
        // expiry, each such peer counts as the earliest known clock.
        let older = peers.iter().filter(|peer| peer.is_older()).count();
        // Until a peer's clock is known, topics with an expiry refuse sends, because a slow clock
        // would give the messages timestamps that have already expired.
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

    /// Returns warnings about skewed clocks, and about timestamps that lie in the future. `logged`
    /// is the last timestamp in the metadata log.
    pub(super) fn warnings(&self, peers: &Peers, logged: u64, now: u64) -> Vec<OperatorWarning> {
        let time = self.majority.correct(self.own);
        let skew = |whose: String, clock: u64| {
            let side = if clock > time { "ahead of" } else { "behind" };
            let by = seconds(clock.abs_diff(time));
            let message = format!("the clock of {whose} is {by} s {side} the time in use here");
            let advice = "synchronize the clocks of all nodes";
            (clock.abs_diff(time) > TOLERANCE_MICROS)
                .then(|| OperatorWarning::new("clock_skew", message, advice))
        };
        let present = peers.iter().filter(|it| it.condition().is_some());
        let of_peers = present.filter_map(|peer| {
            // A slow link makes a correct clock look late, so allow for the longest round trip.
            let earliest = peer.known_clock_and_links().clock(now)?;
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
            found.push(OperatorWarning::new("log_ahead", message, advice));
        }
        found
    }
}
