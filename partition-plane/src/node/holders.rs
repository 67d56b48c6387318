//! The groups of a plane that [hold ops](crate::RecoveryOptions::hold_ticks): how many may, and
//! when each writes its files.

use std::collections::{BTreeMap, BTreeSet};

use biplane_wire::GroupId;

use crate::config::options::RecoveryOptions;

/// Holders are due in cohorts, whose flushes share syncs. All holders fill so many of them.
const FULL_COHORTS: usize = 16;
/// Cohorts that are due within the longest hold. No hold is shorter than half of that.
const COHORTS: u64 = 2 * FULL_COHORTS as u64;
/// Bytes that a holder may have on average: 64 MiB for a node, which a stop has to write.
pub(crate) const MEAN_BYTES_MAX: usize = 16 << 10;
/// A flush may take a new block each for segment, index and consumer offset.
const BLOCKS_BYTES: usize = 3 * 4096;

#[derive(Debug)]
pub(crate) struct Holders {
    hold_ticks: u64,
    planes: usize,
    count_max: usize,
    /// At most `count_max`, and less on a disk whose syncs are slow.
    limit: usize,
    /// Four times the space that the holders of all planes may need.
    room_min: u64,
    has_room: bool,
    /// By the tick at which they are due. A holder stays until its files are written.
    cohorts: BTreeMap<u64, BTreeSet<GroupId>>,
    count: usize,
    bytes: usize,
}

impl Holders {
    /// Of one of a node's `planes`.
    pub(super) fn new(options: &RecoveryOptions, planes: usize) -> Self {
        let count_max = (options.holders_max / planes).max(1);
        Self {
            hold_ticks: options.hold_ticks,
            planes,
            count_max,
            limit: count_max,
            room_min: (4 * planes * count_max * (MEAN_BYTES_MAX + BLOCKS_BYTES)) as u64,
            has_room: true,
            cohorts: BTreeMap::new(),
            count: 0,
            bytes: 0,
        }
    }

    /// Takes the free bytes of the disk; the groups that must now write their files.
    pub(crate) fn set_room(&mut self, bytes: u64) -> Vec<GroupId> {
        let had_room = std::mem::replace(&mut self.has_room, bytes >= self.room_min);
        match had_room && !self.has_room {
            true => self.all(),
            false => Vec::new(),
        }
    }

    /// Takes the limit for the whole node. Holders above it stay until they are due, because a
    /// slow disk could not write them much sooner.
    pub(crate) fn set_limit(&mut self, holders: usize) {
        self.limit = (holders / self.planes).clamp(1, self.count_max);
    }

    pub(crate) fn all(&self) -> Vec<GroupId> {
        self.cohorts.values().flatten().copied().collect()
    }

    pub(crate) fn fits(&self, bytes: usize) -> bool {
        self.has_room && self.bytes + bytes <= self.limit * MEAN_BYTES_MAX
    }

    /// Makes a group a holder, if there is a place; the tick at which it is due.
    pub(crate) fn join(&mut self, group: GroupId, now: u64) -> Option<u64> {
        if self.count >= self.limit {
            return None;
        }
        let spacing = (self.hold_ticks / COHORTS).max(1);
        let turns = now / spacing + 1..=now.saturating_add(self.hold_ticks) / spacing;
        let size_max = self.count_max.div_ceil(FULL_COHORTS);
        let has_place = |due: &u64| self.cohorts.get(due).map_or(0, BTreeSet::len) < size_max;
        let due = turns.rev().map(|turn| turn * spacing).find(has_place)?;
        self.cohorts.entry(due).or_default().insert(group);
        self.count += 1;
        Some(due)
    }

    pub(crate) fn add_bytes(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    pub(crate) fn leave(&mut self, group: GroupId, due: u64, bytes: usize) {
        let cohort = self.cohorts.get_mut(&due).expect("the group has joined");
        cohort.remove(&group);
        if cohort.is_empty() {
            self.cohorts.remove(&due);
        }
        self.count -= 1;
        self.bytes -= bytes;
    }

    /// The disk space that the holders will need.
    pub(crate) fn disk_bytes(&self) -> u64 {
        (self.bytes + self.count * BLOCKS_BYTES) as u64
    }
}
