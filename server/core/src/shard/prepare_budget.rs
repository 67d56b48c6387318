//! Bounds the memory that the prepares of all partitions of the node take.
//!
//! Flushed prepares are a cache, from which the node's oldest are evicted first. Too many unflushed
//! ones throttle the producers. If that is not enough, a primary refuses sends, and a backup drops
//! prepares and repairs them later. Groups are measured after every few megabytes, not at every
//! prepare.
//!
//! Three kinds of memory cannot simply be evicted: prepares that only a prepare log keeps, the last
//! batch of each partition, and what polls keep. Each has a part of the cache's share, and is
//! released when it exceeds that. Flushed prepares get what these leave.
//!
//! Each shard measures its own groups, and adds the last reported use of the other shards.
//!
//! Prepares are *pending* while they are uncommitted or unflushed. "The share" alone means their
//! share of the memory budget. To *evict* is to drop a flushed prepare from memory. To *release* is
//! to free one of the three kinds above: by a checkpoint or a flush, by committing a no-op after
//! the last batch, or by dropping what polls keep. To *admit* here is to let a request or a frame
//! reach the plane.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::ops::RangeInclusive;

use biplane_partition_plane::{self as plane, Kept, MemoryUse, PartitionPlane};
use biplane_vsr::constants::{ticks_from_millis, ticks_from_secs};
use biplane_vsr::{Replica, mutated};
use biplane_wire::{FrameBuffer, GroupId, Op, Operation, ReplicaFrame, RoutedRequestHeader};

use super::{Input, Output};
use crate::budget::{MemoryReport, Shares};
use crate::invariants::Leak;

/// The number of measurements in the time in which one pending share's worth of prepares arrives.
const MEASUREMENTS: usize = 16;
/// The longest time for which producers are throttled without a break. A disk that does not catch
/// up in this time may be stuck, and clients need a refusal to move to another node.
const THROTTLE_TICKS_MAX: u64 = ticks_from_secs(1);
/// A node that receives little for this long shrinks its cache to a quarter.
const QUIET_TICKS: u64 = ticks_from_secs(3);
/// The longest *repair turn*: the time for which one group's repair may exceed the share.
const REPAIR_TURN_TICKS: u64 = ticks_from_secs(10);
/// An upper bound on the number of prepares in a primary's pipeline.
const PIPELINE_MAX: u64 = 128;
/// The interval between measurements while a part of the cache is, or may become, too large.
const RELEASE_TICKS: u64 = ticks_from_millis(200);

/// The least floor of a prepare log. A checkpoint always leaves a few records.
const LOGGED_FLOOR_MIN: usize = 2 << 10;

/// A part of the cache that eviction does not free.
struct CachePart {
    /// The kind of memory.
    kept: Kept,
    bytes: fn(&MemoryUse) -> usize,
    /// The part's limit, in eighths of the cache's share.
    eighths: usize,
    /// The *floor*: up to this many bytes of a group are not worth releasing, and are outside the
    /// budget. With many groups it falls to the start of the range.
    floor: RangeInclusive<usize>,
}

const CACHE_PARTS: [CachePart; 3] = [
    CachePart {
        kept: Kept::Logged,
        bytes: |memory_use| memory_use.logged,
        eighths: 3,
        floor: LOGGED_FLOOR_MIN..=64 << 10,
    },
    CachePart {
        kept: Kept::Last,
        bytes: |memory_use| memory_use.last,
        eighths: 2,
        floor: 16 << 10..=16 << 10,
    },
    CachePart {
        kept: Kept::ForPolls,
        bytes: |memory_use| memory_use.for_polls,
        eighths: 2,
        floor: 1 << 10..=1 << 10,
    },
];

impl CachePart {
    fn counted(&self, memory_use: &MemoryUse, allowance: usize) -> usize {
        let floor = allowance.clamp(*self.floor.start(), *self.floor.end());
        let above_floor = Some((self.bytes)(memory_use)).filter(|bytes| *bytes > floor);
        // Thousands of groups may each defer a small flush, so no floor applies to deferred ops.
        let deferred = if self.kept == Kept::Logged {
            memory_use.held
        } else {
            0
        };
        above_floor.unwrap_or(0) + deferred
    }

    fn limit(&self, shares: &Shares) -> usize {
        shares.cache / 8 * self.eighths
    }
}

/// The memory use of one or more shards at their last measurements, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ShardMemory {
    /// The prepares that are not applied yet.
    uncommitted: usize,
    unflushed: usize,
    cached: usize,
    /// The bytes of each of the [`CACHE_PARTS`].
    kept: [usize; CACHE_PARTS.len()],
    /// The number of groups whose repair may exceed the share.
    repair_turns: usize,
}

impl ShardMemory {
    #[inline]
    pub(crate) fn plus(self, other: Self) -> Self {
        self.zip(other, |a, b| a + b)
    }

    #[inline]
    pub(crate) fn minus(self, other: Self) -> Self {
        self.zip(other, |a, b| a - b)
    }

    #[inline]
    fn zip(self, other: Self, join: impl Fn(usize, usize) -> usize) -> Self {
        let kept = |part: usize| join(self.kept[part], other.kept[part]);
        Self {
            uncommitted: join(self.uncommitted, other.uncommitted),
            unflushed: join(self.unflushed, other.unflushed),
            cached: join(self.cached, other.cached),
            kept: [kept(0), kept(1), kept(2)],
            repair_turns: join(self.repair_turns, other.repair_turns),
        }
    }

    fn pending(self) -> usize {
        self.uncommitted + self.unflushed
    }
}

/// The memory accounting and admission of one shard.
pub(crate) struct PrepareBudget {
    shares: Shares,
    shards: usize,
    pub(crate) other_shards: ShardMemory,
    /// The groups that may keep prepares in memory.
    tracked_groups: BTreeSet<GroupId>,
    /// The bytes of this shard at the last measurement, as in `ShardMemory`.
    uncommitted: usize,
    unflushed: usize,
    cached: usize,
    kept: [usize; CACHE_PARTS.len()],
    /// The groups whose memory the last measurement has chosen to release, each with the kind.
    surplus: Vec<(GroupId, Kept)>,
    /// Bytes admitted since the last measurement, and in this period of [`QUIET_TICKS`].
    unmeasured: usize,
    recent: usize,
    /// The last measurement has evicted prepares, which a prepare log may still keep.
    has_evicted: bool,
    /// The ticks for which the disk has been *behind*: so much is unflushed that producers should
    /// be throttled.
    behind_ticks: u64,
    is_disk_full: bool,
    /// The group whose repair may exceed the share, and the tick at which its turn ends at the
    /// latest.
    repair_turn: Option<(GroupId, u64)>,
    tick: u64,
    refused: u64,
    evictions: u64,
}

impl PrepareBudget {
    pub(crate) fn new(shares: Shares, shards: usize) -> Self {
        Self {
            shares,
            shards,
            other_shards: ShardMemory::default(),
            tracked_groups: BTreeSet::new(),
            uncommitted: 0,
            unflushed: 0,
            cached: 0,
            kept: [0; CACHE_PARTS.len()],
            surplus: Vec::new(),
            unmeasured: 0,
            recent: 0,
            has_evicted: false,
            behind_ticks: 0,
            is_disk_full: false,
            repair_turn: None,
            tick: 0,
            refused: 0,
            evictions: 0,
        }
    }

    #[inline]
    pub(crate) fn memory_use(&self) -> ShardMemory {
        ShardMemory {
            uncommitted: self.uncommitted,
            unflushed: self.unflushed,
            cached: self.cached,
            kept: self.kept,
            repair_turns: self
                .repair_turn
                .is_some_and(|(_, end)| self.tick < end)
                .into(),
        }
    }

    /// Returns the memory use of the whole node.
    #[inline]
    fn total(&self) -> ShardMemory {
        self.memory_use().plus(self.other_shards)
    }

    /// Returns whether the shard may process this input. Refusals go to `out`.
    pub(crate) fn admits(
        &mut self,
        input: &Input,
        plane: &mut PartitionPlane,
        out: &mut Vec<Output>,
    ) -> bool {
        match input {
            Input::Request {
                token,
                group,
                input: plane::Input::Submit { request, .. },
                ..
            } => {
                let admits = self.admits_request(*group, request, plane);
                if !admits {
                    // The plane then also refuses the writes that follow this one, to keep their
                    // order.
                    plane.note_refused(*token);
                    out.push(Output::OutOfMemory(*token));
                }
                admits
            }
            Input::Plane(plane::Input::Frame { frame, .. }) => self.admits_frame(frame, plane),
            Input::Tick(tick) => {
                self.tick(tick.is_disk_full, plane);
                true
            }
            _ => true,
        }
    }

    fn is_full(&self) -> bool {
        self.total().pending() > self.shares.pending
    }

    /// Whether so much is unflushed that producers should be throttled. The threshold leaves
    /// capacity for the requests that have already been read.
    fn is_behind(&self) -> bool {
        self.total().unflushed + self.shares.requests > self.shares.pending / 8 * 7
    }

    #[inline]
    pub(crate) fn is_disk_behind(&self) -> bool {
        self.is_behind() && self.behind_ticks < THROTTLE_TICKS_MAX && !self.is_disk_full
    }

    /// Admits a request unless it is a send and the share is full. Consumer offsets are small, and
    /// are stored even then.
    fn admits_request(
        &mut self,
        group: GroupId,
        request: &FrameBuffer,
        plane: &mut PartitionPlane,
    ) -> bool {
        self.measure_if_due(plane);
        let operation = request.header::<RoutedRequestHeader>().operation();
        let admits = operation != Operation::SendMessages || !self.is_full();
        self.record_admission(admits, group, request.size())
    }

    fn admits_frame(&mut self, frame: &ReplicaFrame, plane: &mut PartitionPlane) -> bool {
        // A *live* prepare is one from normal replication, and not from repair.
        let (header, is_live) = match frame {
            ReplicaFrame::Prepare(it) => (it.header(), true),
            ReplicaFrame::RepairPrepare(it) => (it.header(), false),
            _ => return true,
        };
        self.measure_if_due(plane);
        let group = header.group();
        let share = self.shares.pending;
        let pending = self.total().pending();
        let is_memory_short = pending > share / 2;
        let admits = match is_memory_short.then(|| plane.replica(group)).flatten() {
            Some(replica) if !replica.leads() => {
                if self.total().unflushed > share {
                    false
                } else if continues_log(replica, header.op()) {
                    true
                } else {
                    // The prepare would wait in memory above a hole. Only repair needs that, so the
                    // other half of the share is left to repair.
                    !is_live && (pending <= share || self.has_repair_turn(group))
                }
            }
            _ => true,
        };
        self.record_admission(admits, group, frame.message().size())
    }

    /// Returns whether `group` may repair beyond the share. One group at a time may, so that
    /// unfinished repairs cannot fill the share permanently. Its turn ends when it has applied all
    /// prepares in its memory.
    fn has_repair_turn(&mut self, group: GroupId) -> bool {
        let turn = self.repair_turn.filter(|(_, end)| self.tick < *end);
        if turn.is_none() && self.other_shards.repair_turns > 0 {
            return false;
        }
        let turn = turn.unwrap_or((group, self.tick + REPAIR_TURN_TICKS));
        self.repair_turn = Some(turn);
        turn.0 == group
    }

    fn record_admission(&mut self, admits: bool, group: GroupId, bytes: usize) -> bool {
        if admits {
            self.tracked_groups.insert(group);
            self.unmeasured += bytes;
            self.recent += bytes;
        } else {
            self.refused += 1;
        }
        admits
    }

    fn tick(&mut self, is_disk_full: bool, plane: &mut PartitionPlane) {
        self.tick += 1;
        self.is_disk_full = is_disk_full;
        // These groups have grown by disk reads or parked frames, which no input shows.
        for (group, bytes) in plane.take_loaded() {
            self.tracked_groups.insert(group);
            self.unmeasured += bytes;
        }
        self.measure_if_due(plane);
        if self.tick.is_multiple_of(RELEASE_TICKS) && self.may_keep_too_much() {
            self.measure(self.shares.cache, plane);
        }
        // An idle shard must also measure, to give up its cache to a busy one.
        let must_yield_cache = self.other_shards.cached > 0 && self.must_evict(self.shares.cache);
        if self.total().pending() > self.shares.pending / 2 || self.is_behind() || must_yield_cache
        {
            self.measure(self.shares.cache, plane);
        }
        self.behind_ticks = if self.is_behind() {
            self.behind_ticks + 1
        } else {
            0
        };
        if self.tick.is_multiple_of(QUIET_TICKS) {
            let idle_cache = self.shares.cache / 4;
            let is_quiet = std::mem::take(&mut self.recent) < idle_cache / 4;
            // Deferred ops count too, because they become cache when they are flushed.
            let [logged, ..] = self.total().kept;
            let memory_use =
                self.total().pending() + self.total().cached + logged + self.unmeasured;
            if is_quiet && memory_use > idle_cache {
                self.measure(idle_cache, plane);
            }
        }
    }

    fn measure_if_due(&mut self, plane: &mut PartitionPlane) {
        if self.unmeasured > self.shares.pending / MEASUREMENTS / self.shards {
            self.measure(self.shares.cache, plane);
        }
    }

    /// Whether a part of the cache may exceed its limit. What was pending at the last measurement,
    /// or has arrived since, may have become any part.
    fn may_keep_too_much(&self) -> bool {
        let unclassified = (self.memory_use().pending() + self.unmeasured) * self.shards;
        let mut parts = CACHE_PARTS.iter().zip(self.total().kept);
        self.has_evicted
            || parts.any(|(part, bytes)| bytes + unclassified > part.limit(&self.shares))
    }

    /// Whether the node caches too much, and this shard more than an equal part.
    fn must_evict(&self, cache_max: usize) -> bool {
        let parts = CACHE_PARTS.iter().zip(self.total().kept);
        let kept: usize = parts
            .map(|(part, bytes)| bytes.min(part.limit(&self.shares)))
            .sum();
        let most = cache_max.min(self.shares.cache - kept);
        self.total().cached > most && self.cached > most / self.shards
    }

    /// Returns the floor at which all groups together keep an eighth of the budget outside it.
    fn allowance(&self) -> usize {
        self.shares.total / 8 / (self.tracked_groups.len() * self.shards).max(1)
    }

    /// For each part that exceeds its limit, chooses the largest groups to release, until half of
    /// the limit is left.
    fn find_surplus(&mut self, plane: &PartitionPlane) {
        self.surplus.clear();
        let allowance = self.allowance();
        for (at, part) in CACHE_PARTS.iter().enumerate() {
            let limit = part.limit(&self.shares);
            if self.total().kept[at] <= limit {
                continue;
            }
            // Only a group's primary can free its last batch, and each node would choose different
            // groups. So every group is chosen.
            let most = if part.kept == Kept::Last {
                0
            } else {
                limit / 2 / self.shards
            };
            let size = |group: &GroupId| {
                let memory_use = plane.memory_use(*group)?;
                Some((part.counted(&memory_use, allowance), *group))
            };
            let mut largest: BinaryHeap<_> = self.tracked_groups.iter().filter_map(size).collect();
            let mut left = self.kept[at];
            while left > most
                && let Some((bytes, group)) = largest.pop()
            {
                left -= bytes;
                self.surplus.push((group, part.kept));
            }
        }
    }

    /// Releases the memory that the last measurement has chosen.
    #[inline]
    pub(crate) fn release(&mut self, plane: &mut PartitionPlane, out: &mut Vec<plane::Output>) {
        while let Some((group, kept)) = self.surplus.pop() {
            plane.release(group, kept, out);
        }
    }

    /// Adds up the memory of the groups, and evicts what is cached beyond `cache_max`.
    fn measure(&mut self, cache_max: usize, plane: &mut PartitionPlane) {
        (self.uncommitted, self.cached, self.unmeasured) = (0, 0, 0);
        if !mutated!(BudgetStaysFull) {
            self.unflushed = 0;
        }
        let is_waiting = |group| plane.memory_use(group).is_some_and(|it| it.uncommitted > 0);
        self.repair_turn = self.repair_turn.filter(|(group, _)| is_waiting(*group));
        let mut oldest = Vec::new();
        self.has_evicted = false;
        self.kept = [0; CACHE_PARTS.len()];
        let allowance = self.allowance();
        self.tracked_groups.retain(|group| {
            let Some(memory_use) = plane.memory_use(*group) else {
                return false;
            };
            self.uncommitted += memory_use.uncommitted;
            self.unflushed += memory_use.unflushed;
            self.cached += memory_use.cached;
            for (kept, part) in self.kept.iter_mut().zip(&CACHE_PARTS) {
                *kept += part.counted(&memory_use, allowance);
            }
            oldest.extend(
                memory_use
                    .cached_since
                    .map(|since| Reverse((since, *group))),
            );
            true
        });
        self.find_surplus(plane);
        if !self.must_evict(cache_max) {
            return;
        }
        let mut oldest = BinaryHeap::from(oldest);
        while self.must_evict(cache_max)
            && let Some(Reverse((_, group))) = oldest.pop()
        {
            if let Some((bytes, next)) = plane.evict_cached(group) {
                self.cached -= bytes;
                self.evictions += 1;
                self.has_evicted = true;
                oldest.push(Reverse((next, group)));
            }
        }
    }

    /// Adds this shard's counters and current memory use to the node's report.
    pub(crate) fn add_to(&self, report: &mut MemoryReport, plane: &PartitionPlane) {
        report.writes_refused += self.refused;
        report.evictions += self.evictions;
        for memory_use in self
            .tracked_groups
            .iter()
            .filter_map(|it| plane.memory_use(*it))
        {
            report.waiting += memory_use.waiting;
            report.pending += memory_use.uncommitted + memory_use.unflushed;
            report.cached += memory_use.cached
                + CACHE_PARTS
                    .iter()
                    .map(|part| part.counted(&memory_use, self.allowance()))
                    .sum::<usize>();
            report.last_batches += memory_use.last;
        }
    }

    pub(super) fn check_invariants(&self) {
        assert!(
            !self.tracked_groups.is_empty() || self.memory_use().pending() + self.cached == 0,
            "measured bytes have a holder"
        );
        assert!(
            self.repair_turn
                .is_none_or(|(_, end)| end <= self.tick + REPAIR_TURN_TICKS),
            "the turn of a repair ends"
        );
    }

    /// Reports memory that is still in use after all clients have gone. It does so only above the
    /// threshold of `is_behind`, because a smaller sum is not measured again.
    pub(super) fn find_leak(&self) -> Leak {
        self.is_behind().then_some("memory for unflushed messages")
    }
}

/// Whether the replica's log has every op between the last applied one and `op`, and those fit into
/// a pipeline.
fn continues_log(replica: &Replica, op: Op) -> bool {
    let mut between = replica.commit_min().0 + 1..op.0;
    between.end.saturating_sub(between.start) < PIPELINE_MAX
        && between.all(|op| replica.log().checksum(Op(op)).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prepare_logs_outside_the_budget_do_not_grow_with_the_partitions() {
        let shares = Shares::of(256 << 20);
        let mut memory_use = MemoryUse::default();
        for partitions in [1, 500, 10_000] {
            let mut budget = PrepareBudget::new(shares, 1);
            budget.tracked_groups = (0..partitions).map(GroupId).collect();
            let is_outside = |kib: &usize| {
                memory_use.logged = kib << 10;
                CACHE_PARTS[0].counted(&memory_use, budget.allowance()) == 0
            };
            let kib = (1..100).take_while(is_outside).count();
            assert!(kib >= 2 && (kib << 10) * partitions as usize <= shares.total / 8);
        }
    }
}
