//! What the workers of a consumer group have processed, and how long each message waited.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

struct Entry {
    sent_at: Instant,
    is_confirmed: bool,
    processed_at: Vec<Instant>,
}

/// Messages by their numbers. Message `n` goes to partition `n % PARTITIONS`.
#[derive(Default)]
pub(crate) struct Tally {
    entries: Vec<Entry>,
    /// What the workers' polls and stores have returned.
    pub(crate) errors: Vec<String>,
}

impl Tally {
    pub(crate) const PARTITIONS: u32 = 12;

    /// The number and the partition of the next message.
    pub(crate) fn begin_send(&mut self) -> (usize, u32) {
        let number = self.entries.len();
        self.entries.push(Entry {
            sent_at: Instant::now(),
            is_confirmed: false,
            processed_at: Vec::new(),
        });
        (number, number as u32 % Self::PARTITIONS)
    }

    pub(crate) fn confirm(&mut self, number: usize) {
        self.entries[number].is_confirmed = true;
    }

    pub(crate) fn process(&mut self, payload: &[u8]) {
        let number: usize = str::from_utf8(payload).unwrap().parse().unwrap();
        self.entries[number].processed_at.push(Instant::now());
    }

    pub(crate) fn sent(&self) -> usize {
        self.entries.len()
    }

    /// How long it took until each partition had a message processed that was sent after `since`.
    /// An error until then, and while an earlier message is confirmed and not processed.
    pub(crate) fn caught_up(&self, since: Instant) -> Result<Duration, String> {
        let mut pauses = BTreeMap::new();
        for (entry, number) in self.entries.iter().zip(0_u32..) {
            match entry.processed_at.first() {
                Some(time) if entry.sent_at >= since => {
                    pauses
                        .entry(number % Self::PARTITIONS)
                        .or_insert(*time - since);
                }
                None if entry.is_confirmed && entry.sent_at < since => {
                    return Err(format!("message {number} waits; {:?}", self.errors));
                }
                _ => {}
            }
        }
        let has_all = pauses.len() == Self::PARTITIONS as usize;
        let longest = pauses.values().max().copied().filter(|_| has_all);
        longest.ok_or_else(|| format!("only {pauses:?}; {:?}", self.errors))
    }

    /// Fails if a message was processed twice, or a worker got an error. Prints the longest wait.
    pub(crate) fn assert_undisturbed(&self) {
        let wait = |entry: &Entry| Some(*entry.processed_at.first()? - entry.sent_at);
        let longest = self.entries.iter().filter_map(wait).max().unwrap();
        println!(
            "{} messages; the longest wait was {longest:.1?}",
            self.sent()
        );
        let repeated = self
            .entries
            .iter()
            .filter(|entry| entry.processed_at.len() > 1);
        assert_eq!(repeated.count(), 0, "processed twice; {:?}", self.errors);
        assert!(self.errors.is_empty(), "{:?}", self.errors);
    }
}
