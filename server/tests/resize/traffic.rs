//! What the applications have sent and read, and when. The checker gets all of it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use super::applications::Protocol;
use crate::support::checker::{Checker, Duplicates, Jumps, Location};

/// When the application of one protocol made progress.
#[derive(Default)]
struct Times {
    acknowledged_at: Vec<Instant>,
    /// When each message was first read.
    read_at: Vec<Instant>,
}

pub(super) struct Traffic {
    pub(super) checker: Checker,
    /// By number, with the time of the acknowledgement and the location that it names.
    pub(super) acknowledged: BTreeMap<u64, (SystemTime, Option<Location>)>,
    /// What the checker has rejected. The applications' threads cannot fail the test.
    violations: Vec<String>,
    times: BTreeMap<Protocol, Times>,
}

impl Traffic {
    pub(super) fn new(protocols: &[Protocol], duplicates: Duplicates) -> Self {
        let times = protocols.iter().map(|each| (*each, Times::default()));
        Self {
            checker: Checker::new(duplicates, Jumps::Permitted),
            acknowledged: BTreeMap::new(),
            violations: Vec::new(),
            times: times.collect(),
        }
    }

    pub(super) fn on_send(&mut self, number: u64) {
        self.checker.on_send(None, number..number + 1);
    }

    /// The process of 0.12 reports a send only afterwards, so its message may be read first.
    fn assume_sent_if_odd(&mut self, number: u64) {
        if number % 2 == 1 && self.times.contains_key(&Protocol::New) {
            self.on_send(number);
        }
    }

    pub(super) fn on_acknowledged(&mut self, by: Protocol, number: u64, at: Option<Location>) {
        self.assume_sent_if_odd(number);
        self.acknowledged.insert(number, (SystemTime::now(), at));
        self.times_of(by).acknowledged_at.push(Instant::now());
        let checked = self.checker.on_acknowledged(number..number + 1, at);
        self.violations.extend(checked.err());
    }

    pub(super) fn on_delivered(&mut self, to: Protocol, number: u64, at: Location) {
        self.on_read(number, at);
        if self.checker.on_delivered(to.version(), number) {
            self.times_of(to).read_at.push(Instant::now());
        }
    }

    pub(super) fn on_read(&mut self, number: u64, at: Location) {
        self.assume_sent_if_odd(number);
        let checked = self.checker.on_read(at, number);
        self.violations.extend(checked.err());
    }

    fn times_of(&mut self, protocol: Protocol) -> &mut Times {
        self.times.get_mut(&protocol).expect("it runs")
    }

    /// The fewest acknowledgements that a producer has had since then.
    pub(super) fn sent_since(&self, then: Instant) -> usize {
        let count = |times: &Times| {
            times
                .acknowledged_at
                .iter()
                .filter(|at| **at > then)
                .count()
        };
        self.times.values().map(count).min().unwrap_or(0)
    }

    /// Whether the consumer group of each protocol has read the acknowledged messages of both.
    pub(super) fn check_delivered(&self, sent_by: Instant) -> Result<(), String> {
        self.assert_no_violation();
        let mut protocols = self.times.keys();
        protocols.try_for_each(|each| self.checker.check_delivered(each.version(), sent_by))
    }

    pub(super) fn assert_no_violation(&self) {
        let first = &self.violations[..self.violations.len().min(10)];
        assert!(first.is_empty(), "{}", first.join("\n"));
    }

    /// For each protocol, the longest time since then without an acknowledgement, and without a
    /// new message for the consumer.
    #[allow(dead_code, reason = "for the benchmark of a resize")]
    pub(super) fn pauses(&self, then: Instant) -> Vec<(Protocol, Duration, Duration)> {
        let longest = |times: &[Instant]| {
            let pairs = times.windows(2).filter(|pair| pair[1] > then);
            let gaps = pairs.map(|pair| pair[1] - pair[0]);
            gaps.max().expect("it has gone on")
        };
        let times = self.times.iter();
        times
            .map(|(by, times)| {
                (
                    *by,
                    longest(&times.acknowledged_at),
                    longest(&times.read_at),
                )
            })
            .collect()
    }
}
