//! Limits how many groups of a plane [defer their flush](crate::RecoveryOptions::hold_ticks), and
//! schedules when each one flushes.
//!
//! A node that stops has to write and sync the files of all these groups in time, and the disk must
//! have space for them. Groups flush in *cohorts* that are due at the same tick, so that they share
//! syncs.

use std::collections::{BTreeMap, BTreeSet};

use biplane_wire::GroupId;

use crate::config::options::RecoveryOptions;

/// The number of cohorts that the maximum number of deferring groups fills.
const FULL_COHORTS: usize = 16;
/// The number of cohorts that are due within the longest deferral. A group joins the latest one
/// with capacity, and at most half of them can be full. So no deferral is scheduled for less than
/// half of that time.
const COHORTS: u64 = 2 * FULL_COHORTS as u64;
/// The bytes that a group may defer on average. With the default limit of 4,096 groups, that makes
/// 64 MiB, which a node has to write when it stops.
pub(crate) const MEAN_DEFERRED_BYTES_MAX: usize = 16 << 10;
/// The additional disk space of a flush: a new block each for the segment, the index and a consumer
/// offset.
const BLOCKS_BYTES: usize = 3 * 4096;

/// What deferred ops use of the budget.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Charge {
    pub(crate) bytes: usize,
    /// The offset files that a stop has to sync, beyond one for each group.
    pub(crate) additional_files: usize,
}

impl std::ops::AddAssign for Charge {
    fn add_assign(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.additional_files += other.additional_files;
    }
}

/// The groups of a plane that defer a flush, and their budget.
#[derive(Debug)]
pub(crate) struct DeferralBudget {
    /// The longest deferral.
    deferral_ticks_max: u64,
    planes: usize,
    count_max: usize,
    /// The current limit on groups, and on their additional files. It is below `count_max` on a
    /// disk whose syncs are slow.
    limit: usize,
    /// The free space that deferring requires: four times what the groups of all planes may need.
    free_bytes_min: u64,
    has_space: bool,
    /// The groups by the tick at which they are due. A group stays until its files are written.
    cohorts: BTreeMap<u64, BTreeSet<GroupId>>,
    count: usize,
    charged: Charge,
}

impl DeferralBudget {
    /// Returns the budget of one of a node's `planes` (shards).
    pub(in crate::node) fn new(options: &RecoveryOptions, planes: usize) -> Self {
        let count_max = (options.deferring_partitions_max / planes).max(1);
        Self {
            deferral_ticks_max: options.hold_ticks,
            planes,
            count_max,
            limit: count_max,
            free_bytes_min: (4 * planes * count_max * (MEAN_DEFERRED_BYTES_MAX + BLOCKS_BYTES))
                as u64,
            has_space: true,
            cohorts: BTreeMap::new(),
            count: 0,
            charged: Charge::default(),
        }
    }

    /// Sets the free bytes of the disk. Returns the groups that must flush now because space has
    /// run short.
    pub(crate) fn set_free_bytes(&mut self, bytes: u64) -> Vec<GroupId> {
        let had_space = std::mem::replace(&mut self.has_space, bytes >= self.free_bytes_min);
        if had_space && !self.has_space {
            self.all()
        } else {
            Vec::new()
        }
    }

    /// Sets the limit on groups for the whole node. Groups above the limit stay until they are due,
    /// because a slow disk could not write them much sooner.
    pub(crate) fn set_limit(&mut self, groups_max: usize) {
        self.limit = (groups_max / self.planes).clamp(1, self.count_max);
    }

    /// Whether the disk has the free space that deferring requires.
    pub(crate) fn has_space(&self) -> bool {
        self.has_space
    }

    pub(crate) fn all(&self) -> Vec<GroupId> {
        self.cohorts.values().flatten().copied().collect()
    }

    /// Whether the budget and the disk allow a further op to be deferred.
    ///
    /// Slow syncs lower the number of files, but not the bytes. Fewer bytes would not save a stop
    /// any sync, and would make the groups flush more often on the very disk that is slow.
    pub(crate) fn fits(&self, charge: Charge) -> bool {
        let files_left = self.limit.saturating_sub(self.charged.additional_files);
        self.has_space
            && self.charged.bytes + charge.bytes <= self.count_max * MEAN_DEFERRED_BYTES_MAX
            && charge.additional_files <= files_left
    }

    /// Adds a group to a cohort, if the limit allows that. Returns the tick at which it must flush.
    pub(crate) fn join(&mut self, group: GroupId, now: u64) -> Option<u64> {
        if self.count >= self.limit {
            return None;
        }
        let spacing = (self.deferral_ticks_max / COHORTS).max(1);
        let slots = now / spacing + 1..=now.saturating_add(self.deferral_ticks_max) / spacing;
        let size_max = self.count_max.div_ceil(FULL_COHORTS);
        let has_capacity = |due: &u64| self.cohorts.get(due).map_or(0, BTreeSet::len) < size_max;
        let due = slots.rev().map(|slot| slot * spacing).find(has_capacity)?;
        self.cohorts.entry(due).or_default().insert(group);
        self.count += 1;
        Some(due)
    }

    pub(crate) fn charge(&mut self, charge: Charge) {
        self.charged += charge;
    }

    pub(crate) fn leave(&mut self, group: GroupId, due: u64, charged: Charge) {
        let cohort = self.cohorts.get_mut(&due).expect("the group has joined");
        cohort.remove(&group);
        if cohort.is_empty() {
            self.cohorts.remove(&due);
        }
        self.count -= 1;
        self.charged.bytes -= charged.bytes;
        self.charged.additional_files -= charged.additional_files;
    }

    /// Returns the disk space that the deferred flushes will need.
    pub(crate) fn disk_bytes(&self) -> u64 {
        (self.charged.bytes + self.count * BLOCKS_BYTES) as u64
    }
}
