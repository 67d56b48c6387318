//! What the workers of a consumer group have processed, and how long each message waited.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::checker::{Checker, Duplicates, Jumps};

const GROUP: &str = "the group";

struct Entry {
    sent_at: Instant,
    first_processed_at: Option<Instant>,
}

/// Messages by their numbers. Message `n` goes to partition `n % PARTITIONS`.
pub(crate) struct Tally {
    checker: Checker,
    entries: Vec<Entry>,
    /// What the workers' polls and stores have returned.
    pub(crate) errors: Vec<String>,
}

impl Default for Tally {
    fn default() -> Self {
        Self {
            // The workers report no offsets, so only the rule for consumer groups applies.
            checker: Checker::new(Duplicates::Permitted, Jumps::Permitted),
            entries: Vec::new(),
            errors: Vec::new(),
        }
    }
}

impl Tally {
    pub(crate) const PARTITIONS: u32 = 12;

    /// The number and the partition of the next message.
    pub(crate) fn begin_send(&mut self) -> (usize, u32) {
        let number = self.entries.len();
        self.entries.push(Entry {
            sent_at: Instant::now(),
            first_processed_at: None,
        });
        let partition = number as u32 % Self::PARTITIONS;
        self.checker
            .on_send(Some(partition), number as u64..number as u64 + 1);
        (number, partition)
    }

    pub(crate) fn confirm(&mut self, number: usize) {
        let number = number as u64;
        let checked = self.checker.on_acknowledged(number..number + 1, None);
        checked.expect("the message was sent");
    }

    pub(crate) fn process(&mut self, payload: &[u8]) {
        let number: usize = str::from_utf8(payload).unwrap().parse().unwrap();
        if self.checker.on_delivered(GROUP, number as u64) {
            self.entries[number].first_processed_at = Some(Instant::now());
        }
    }

    pub(crate) fn sent(&self) -> usize {
        self.entries.len()
    }

    /// How long it took until each partition had a message processed that was sent after `since`.
    /// An error until then, and while an earlier message is confirmed and not processed.
    pub(crate) fn caught_up(&self, since: Instant) -> Result<Duration, String> {
        let delivered = self.checker.check_delivered(GROUP, since);
        delivered.map_err(|reason| format!("{reason}; {:?}", self.errors))?;
        let mut pauses = BTreeMap::new();
        for (entry, number) in self.entries.iter().zip(0_u32..) {
            if let Some(time) = entry.first_processed_at
                && entry.sent_at >= since
            {
                pauses
                    .entry(number % Self::PARTITIONS)
                    .or_insert(time - since);
            }
        }
        let has_all = pauses.len() == Self::PARTITIONS as usize;
        let longest = pauses.values().max().copied().filter(|_| has_all);
        longest.ok_or_else(|| format!("only {pauses:?}; {:?}", self.errors))
    }

    /// Fails if a message was processed twice, or a worker got an error. Prints the longest wait.
    pub(crate) fn assert_undisturbed(&self) {
        let wait = |entry: &Entry| Some(entry.first_processed_at? - entry.sent_at);
        let longest = self.entries.iter().filter_map(wait).max().unwrap();
        println!(
            "{} messages; the longest wait was {longest:.1?}",
            self.sent()
        );
        let checked = self.checker.check_no_redelivery();
        assert_eq!(checked, Ok(()), "{:?}", self.errors);
        assert!(self.errors.is_empty(), "{:?}", self.errors);
    }
}
