//! Tracks the write backlog: data that a plane has acknowledged from memory, and that is not yet
//! written or synced.
//!
//! The `replicated` policy bounds the age of such data. Each group reports its [`GroupBacklog`].
//! The host adds up the totals of its planes ([`Arrears`]), and answers with a [`DiskPace`] that
//! says whether acknowledgements must wait.

use std::collections::BTreeMap;

use biplane_journal::{DiskCompletion, DiskErrorKind};

/// The write backlog of a plane or a node: the acknowledged data that a crash would lose now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Arrears {
    /// The age in ticks of the oldest acknowledged data that would be lost if the process were
    /// killed.
    pub unwritten_ticks: u64,
    /// The age in ticks of the oldest acknowledged data that a power cut would lose.
    pub unsynced_ticks: u64,
    /// The bytes of messages that are written and not synced.
    pub unsynced_bytes: u64,
    /// The total bytes that have left `unsynced_bytes` since the start.
    pub synced_bytes: u64,
    /// The bytes of messages that are only in memory.
    pub(super) unwritten_bytes: u64,
    /// The part of `unsynced_bytes` whose sync is in flight.
    pub(super) syncing_bytes: u64,
    /// The number of groups with unsynced bytes.
    pub(super) groups: u64,
    /// The number of groups with acknowledged data of any kind that a power cut would lose.
    pub(super) unsynced_groups: u64,
}

impl Arrears {
    /// Combines the write backlogs of two planes.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            unwritten_ticks: self.unwritten_ticks.max(other.unwritten_ticks),
            unsynced_ticks: self.unsynced_ticks.max(other.unsynced_ticks),
            unsynced_bytes: self.unsynced_bytes + other.unsynced_bytes,
            synced_bytes: self.synced_bytes + other.synced_bytes,
            unwritten_bytes: self.unwritten_bytes + other.unwritten_bytes,
            syncing_bytes: self.syncing_bytes + other.syncing_bytes,
            groups: self.groups + other.groups,
            unsynced_groups: self.unsynced_groups + other.unsynced_groups,
        }
    }

    /// Returns the bytes that the disk still has to write or sync.
    pub(super) fn backlog(&self) -> u64 {
        self.unwritten_bytes + self.unsynced_bytes
    }

    /// Returns the total bytes that have entered the backlog since the start.
    pub(super) fn accepted_bytes(&self) -> u64 {
        self.backlog() + self.synced_bytes
    }
}

/// Whether a node's disk keeps up with the data that the node acknowledges before it is durable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum DiskPace {
    /// The write backlog is within its bounds.
    #[default]
    KeepsUp,
    /// The node withholds such acknowledgements until the disk has caught up.
    Behind,
    /// The disk has been behind for so long that it counts as stalled, and the node also refuses
    /// new requests.
    Stalled,
}

/// The write backlog of one group. It has the ticks at which data was applied instead of ages, so
/// it does not change as time passes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct GroupBacklog {
    pub(crate) unwritten_since: Option<u64>,
    pub(crate) unsynced_since: Option<u64>,
    pub(crate) unwritten_bytes: u64,
    pub(crate) unsynced_bytes: u64,
    pub(crate) syncing_bytes: u64,
    /// On a node that compresses, the disk space that the unflushed messages will take. It also
    /// counts those that a prepare log keeps out of the backlog.
    pub(crate) unflushed_space: u64,
}

impl GroupBacklog {
    /// Returns the backlog of a write that has waited since this tick, and has no messages.
    pub(crate) fn waiting_since(tick: Option<u64>) -> Self {
        Self {
            unwritten_since: tick,
            unsynced_since: tick,
            ..Self::default()
        }
    }
}

/// The tick since which every attempt at some disk work has failed. A lack of space does not count,
/// because it has its own remedy.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FailingSince(Option<u64>);

impl FailingSince {
    pub(crate) fn on_completion(&mut self, done: &DiskCompletion, now: u64) {
        self.0 = match &done.result {
            Err(error) if error.kind != DiskErrorKind::NoSpace => self.0.or(Some(now)),
            _ => None,
        };
    }

    pub(crate) fn tick(self) -> Option<u64> {
        self.0
    }
}

/// Returns the earlier of two optional ticks.
pub(crate) fn earlier(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).min()
}

/// Counts, for each tick, the groups whose backlog dates from it. That gives the oldest without a
/// visit to every group.
#[derive(Debug, Default)]
struct Ticks(BTreeMap<u64, usize>);

impl Ticks {
    fn replace(&mut self, old: Option<u64>, new: Option<u64>) {
        if old == new {
            return;
        }
        if let Some(tick) = new {
            *self.0.entry(tick).or_default() += 1;
        }
        if let Some(tick) = old {
            // "Debt" in the panic message means a group's write backlog.
            let count = self.0.get_mut(&tick).expect("a debt was reported");
            *count -= 1;
            if *count == 0 {
                self.0.remove(&tick);
            }
        }
    }

    fn oldest_age(&self, now: u64) -> u64 {
        self.0.first_key_value().map_or(0, |(tick, _)| now - tick)
    }
}

/// The sum of the write backlogs of all groups of a plane.
#[derive(Debug, Default)]
pub(crate) struct PlaneBacklog {
    unwritten: Ticks,
    unsynced: Ticks,
    /// The byte and group counts. The ages are computed on demand.
    totals: Arrears,
    unflushed_space: u64,
}

impl PlaneBacklog {
    /// Replaces the backlog that a group last `reported` with `new`, and updates the totals.
    pub(crate) fn update(&mut self, reported: &mut GroupBacklog, new: GroupBacklog) {
        if *reported == new {
            return;
        }
        let old = std::mem::replace(reported, new);
        self.unwritten
            .replace(old.unwritten_since, new.unwritten_since);
        self.unsynced
            .replace(old.unsynced_since, new.unsynced_since);
        self.unflushed_space = self.unflushed_space + new.unflushed_space - old.unflushed_space;
        let totals = &mut self.totals;
        totals.unwritten_bytes = totals.unwritten_bytes + new.unwritten_bytes - old.unwritten_bytes;
        totals.unsynced_bytes = totals.unsynced_bytes + new.unsynced_bytes - old.unsynced_bytes;
        totals.syncing_bytes = totals.syncing_bytes + new.syncing_bytes - old.syncing_bytes;
        totals.synced_bytes += old.unsynced_bytes.saturating_sub(new.unsynced_bytes);
        totals.groups += u64::from(new.unsynced_bytes > 0);
        totals.groups -= u64::from(old.unsynced_bytes > 0);
        totals.unsynced_groups += u64::from(new.unsynced_since.is_some());
        totals.unsynced_groups -= u64::from(old.unsynced_since.is_some());
    }

    /// Returns the number of groups with unsynced bytes.
    pub(crate) fn groups(&self) -> u64 {
        self.totals.groups
    }

    /// Returns the sum of [`GroupBacklog::unflushed_space`].
    pub(crate) fn unflushed_space(&self) -> u64 {
        self.unflushed_space
    }

    pub(super) fn totals(&self) -> &Arrears {
        &self.totals
    }

    /// Returns the totals, with the ages that they have at tick `now`.
    pub(crate) fn snapshot(&self, now: u64) -> Arrears {
        Arrears {
            unwritten_ticks: self.unwritten.oldest_age(now),
            unsynced_ticks: self.unsynced.oldest_age(now),
            ..self.totals
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_backlog_counts_until_the_last_group_has_synced_it() {
        let since = |tick| GroupBacklog {
            unsynced_since: Some(tick),
            unsynced_bytes: 10,
            ..GroupBacklog::default()
        };
        let mut plane_backlog = PlaneBacklog::default();
        let mut groups = [GroupBacklog::default(); 3];
        for (group, tick) in groups.iter_mut().zip([5, 5, 8]) {
            plane_backlog.update(group, since(tick));
        }
        let after_sync = groups.each_mut().map(|group| {
            plane_backlog.update(group, GroupBacklog::default());
            let backlog = plane_backlog.snapshot(20);
            [
                backlog.unsynced_ticks,
                backlog.unsynced_bytes,
                backlog.synced_bytes,
            ]
        });
        assert_eq!(after_sync, [[15, 20, 10], [12, 10, 20], [0, 0, 30]]);
    }
}
