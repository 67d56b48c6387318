//! Measures how long each consumer group has had unread messages without advancing its offsets, so
//! that operators can find stuck consumers.
//!
//! That time is the group's *stall*, which has nothing to do with a stalled disk. The node compares
//! periodic samples of the offsets in its memory. A consumer that hangs stops only its own
//! partitions, so a group's stall time is that of its worst partition.

use std::collections::BTreeMap;

use biplane_vsr::constants::{TICK_MICROS, ticks_from_secs};

use super::planes::Planes;
use super::usage::{ConsumerPosition, ConsumerRow, GroupKey, UsagePage};

/// The least interval between two samples.
const SAMPLE_TICKS: u64 = ticks_from_secs(1);
/// The interval grows by `SAMPLE_TICKS` for this many partitions and offsets that a sample visits,
/// which bounds the cost of sampling.
const VISITS_PER_PERIOD: u64 = 250;

/// The stall times of all consumer groups.
#[derive(Debug, Default)]
pub struct ConsumerStalls {
    /// The tick of the next sample.
    due: u64,
    /// The tick since which each group has been at a position with unread messages.
    since: BTreeMap<(GroupKey, ConsumerPosition), u64>,
    /// Each group's stall time at the last sample. A group has no entry if its lag is uncertain,
    /// because this node lacks a partition of the topic or is behind in one.
    seconds: BTreeMap<GroupKey, u64>,
}

impl ConsumerStalls {
    /// Takes a sample, if one is due.
    pub(super) fn sample(&mut self, planes: Planes<'_>, now: u64) {
        if now < self.due {
            return;
        }
        // The offset is part of the key, so a group that has advanced starts a new entry.
        let before = std::mem::take(&mut self.since);
        self.seconds.clear();
        let visits = planes.visit_unread(|group, position, is_uncertain| {
            let since = before.get(&(group, position)).copied().unwrap_or(now);
            self.since.insert((group, position), since);
            if !is_uncertain {
                let longest = self.seconds.entry(group).or_default();
                *longest = (*longest).max((now - since) * TICK_MICROS / 1_000_000);
            }
        });
        self.due = now + SAMPLE_TICKS * (1 + visits as u64 / VISITS_PER_PERIOD);
    }

    /// Returns the longest stall time of any group.
    pub fn seconds_max(&self) -> u64 {
        self.seconds.values().copied().max().unwrap_or(0)
    }

    /// Fills in `stalled_seconds` for the consumer groups on a page.
    pub fn add_to(&self, mut page: UsagePage<ConsumerRow>) -> UsagePage<ConsumerRow> {
        for row in &mut page.rows {
            let seconds = |group| {
                self.seconds
                    .get(&group)
                    .copied()
                    .filter(|_| row.lag > 0)
                    .unwrap_or(0)
            };
            row.stalled_seconds = row.group.map(seconds);
        }
        page
    }

    pub(super) fn check_invariants(&self, now: u64) {
        assert!(
            self.since.values().all(|since| *since <= now),
            "a stall began in the past"
        );
        assert!(
            self.seconds.len() <= self.since.len(),
            "only a group with unread messages stalls"
        );
    }
}
