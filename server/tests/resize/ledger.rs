//! What the applications were told, and whether it all fits together.
//!
//! `support::ledger` needs one producer for each partition, and all messages from offset 0. Here
//! two producers share the partitions, retention runs, and consumer groups must read every message.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, SystemTime};

use super::applications::Protocol;

/// Partition and offset.
pub(super) type MessagePosition = (u32, u64);

/// Whether a message may be stored twice, as by a retry after a kill.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Repeats {
    None,
    Allowed,
}

/// What the application of one protocol has sent and read. Its consumer group reads the messages of
/// both protocols.
#[derive(Default)]
struct Account {
    read: BTreeSet<u64>,
    sent_at: Vec<Instant>,
    /// When each message was first read.
    read_at: Vec<Instant>,
}

#[derive(Default)]
pub(super) struct Ledger {
    /// By number, with the time of the acknowledgement and the place that it names.
    pub(super) acknowledged: BTreeMap<u64, (SystemTime, Option<MessagePosition>)>,
    /// The first number that anyone has seen at each place.
    places: BTreeMap<MessagePosition, u64>,
    conflicts: Vec<String>,
    accounts: BTreeMap<Protocol, Account>,
}

impl Ledger {
    pub(super) fn new(protocols: &[Protocol]) -> Self {
        let accounts = protocols.iter().map(|each| (*each, Account::default()));
        Self {
            accounts: accounts.collect(),
            ..Self::default()
        }
    }

    pub(super) fn note_sent(&mut self, by: Protocol, number: u64, place: Option<MessagePosition>) {
        self.acknowledged.insert(number, (SystemTime::now(), place));
        self.account(by).sent_at.push(Instant::now());
        if let Some(place) = place {
            self.note_place(number, place);
        }
    }

    pub(super) fn note_read(&mut self, by: Protocol, number: u64, place: MessagePosition) {
        let account = self.account(by);
        if account.read.insert(number) {
            account.read_at.push(Instant::now());
        }
        self.note_place(number, place);
    }

    pub(super) fn note_place(&mut self, number: u64, place: MessagePosition) {
        let first = *self.places.entry(place).or_insert(number);
        if first != number {
            (self.conflicts).push(format!("{place:?} had message {first}, and then {number}"));
        }
    }

    fn account(&mut self, protocol: Protocol) -> &mut Account {
        self.accounts.get_mut(&protocol).expect("it runs")
    }

    /// The fewest acknowledgements that a producer has had since then.
    pub(super) fn sent_since(&self, then: Instant) -> usize {
        let count = |account: &Account| account.sent_at.iter().filter(|at| **at > then).count();
        self.accounts.values().map(count).min().unwrap_or(0)
    }

    /// Whether every consumer group has read these.
    pub(super) fn check_read(&self, numbers: &BTreeSet<u64>) -> Result<(), String> {
        assert_eq!(self.conflicts, [""; 0], "an offset was given out twice");
        for (protocol, account) in &self.accounts {
            let missing = numbers.difference(&account.read);
            let missing = missing.map(|number| (number, self.acknowledged[number].1));
            let missing: Vec<_> = missing.take(10).collect();
            if !missing.is_empty() {
                return Err(format!("the consumer of {protocol} lacks {missing:?}"));
            }
        }
        Ok(())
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
        let accounts = self.accounts.iter();
        accounts
            .map(|(by, account)| (*by, longest(&account.sent_at), longest(&account.read_at)))
            .collect()
    }

    pub(super) fn audit(&self, repeats: Repeats) {
        assert_eq!(self.conflicts, [""; 0], "an offset was given out twice");
        let numbers: BTreeSet<u64> = self.places.values().copied().collect();
        let repeated = self.places.len() - numbers.len();
        println!(
            "{} acknowledged, {repeated} stored twice",
            self.acknowledged.len()
        );
        assert!(repeated == 0 || repeats == Repeats::Allowed);
    }
}
