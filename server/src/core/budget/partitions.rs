//! Bounds the prepares that all partitions of the node hold in memory.
//!
//! Flushed prepares are evicted, the oldest of the node first. Unflushed ones slow the producers;
//! if that is not enough, a primary refuses sends and a backup drops prepares, which repair brings
//! later. Groups are measured after every few megabytes, not at every prepare.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use biplane_partition_plane::PartitionPlane;
use biplane_vsr::Replica;
use biplane_wire::{FrameBuffer, GroupId, Op, Operation, ReplicaFrame, RoutedRequestHeader};

use super::{MemoryReport, Shares};

/// Measurements while one share of pending prepares arrives.
const MEASUREMENTS: usize = 16;
/// Ticks for which producers are slowed at a stretch. A disk that does not catch up in this time
/// may be stuck, and clients need a refusal to move to another node.
const SLOWING_TICKS_MAX: u64 = 100;
/// A node that takes in little for this many ticks shrinks its cache to a quarter.
const QUIET_TICKS: u64 = 300;
/// The longest pipeline of a primary.
const PIPELINE_MAX: u64 = 128;

pub(super) struct Partitions {
    shares: Shares,
    /// Groups that may hold prepares.
    holders: BTreeSet<GroupId>,
    /// Bytes at the last measurement.
    uncommitted: usize,
    unflushed: usize,
    cached: usize,
    /// Bytes admitted since the last measurement, and in this period of [`QUIET_TICKS`].
    unmeasured: usize,
    recent: usize,
    /// Ticks for which the disk has been behind.
    behind_ticks: u64,
    is_disk_full: bool,
    tick: u64,
    refused: u64,
    evictions: u64,
}

impl Partitions {
    pub(super) fn new(shares: Shares) -> Self {
        Self {
            shares,
            holders: BTreeSet::new(),
            uncommitted: 0,
            unflushed: 0,
            cached: 0,
            unmeasured: 0,
            recent: 0,
            behind_ticks: 0,
            is_disk_full: false,
            tick: 0,
            refused: 0,
            evictions: 0,
        }
    }

    fn is_full(&self) -> bool {
        self.uncommitted + self.unflushed > self.shares.pending
    }

    /// Early enough that the requests which are already read still fit.
    fn is_behind(&self) -> bool {
        self.unflushed + self.shares.requests > self.shares.pending / 8 * 7
    }

    pub(super) fn is_disk_behind(&self) -> bool {
        self.is_behind() && self.behind_ticks < SLOWING_TICKS_MAX && !self.is_disk_full
    }

    /// Offsets are small, and are stored even when messages are refused.
    pub(super) fn admits_request(
        &mut self,
        group: GroupId,
        request: &FrameBuffer,
        plane: &mut PartitionPlane,
    ) -> bool {
        self.measure_if_due(plane);
        let operation = request.header::<RoutedRequestHeader>().operation();
        let admits = operation != Operation::SendMessages || !self.is_full();
        self.note(admits, group, request.size())
    }

    pub(super) fn admits_frame(
        &mut self,
        frame: &ReplicaFrame,
        plane: &mut PartitionPlane,
    ) -> bool {
        let (header, is_live) = match frame {
            ReplicaFrame::Prepare(it) => (it.header(), true),
            ReplicaFrame::RepairPrepare(it) => (it.header(), false),
            _ => return true,
        };
        self.measure_if_due(plane);
        let admits = !self.is_full()
            || plane.replica(header.group()).is_none_or(|replica| {
                // Only prepares can free what waits above a gap, so those that close one pass.
                let helps = !is_live || continues_log(replica, header.op());
                replica.leads() || helps && self.unflushed <= self.shares.pending
            });
        self.note(admits, header.group(), frame.message().size())
    }

    fn note(&mut self, admits: bool, group: GroupId, bytes: usize) -> bool {
        if admits {
            self.holders.insert(group);
            self.unmeasured += bytes;
            self.recent += bytes;
        } else {
            self.refused += 1;
        }
        admits
    }

    pub(super) fn tick(&mut self, is_disk_full: bool, plane: &mut PartitionPlane) {
        self.tick += 1;
        self.is_disk_full = is_disk_full;
        if self.is_full() || self.is_behind() {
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
            let held = self.uncommitted + self.unflushed + self.cached + self.unmeasured;
            if is_quiet && held > idle_cache {
                self.measure(idle_cache, plane);
            }
        }
    }

    fn measure_if_due(&mut self, plane: &mut PartitionPlane) {
        if self.unmeasured > self.shares.pending / MEASUREMENTS {
            self.measure(self.shares.cache, plane);
        }
    }

    /// Adds up what the groups hold, and evicts what is cached beyond `cache_max`.
    fn measure(&mut self, cache_max: usize, plane: &mut PartitionPlane) {
        (
            self.uncommitted,
            self.unflushed,
            self.cached,
            self.unmeasured,
        ) = (0, 0, 0, 0);
        let mut oldest = Vec::new();
        self.holders.retain(|group| {
            let Some(held) = plane.memory_use(*group) else {
                return false;
            };
            self.uncommitted += held.uncommitted;
            self.unflushed += held.unflushed;
            self.cached += held.cached;
            oldest.extend(held.cached_since.map(|since| Reverse((since, *group))));
            true
        });
        if self.cached <= cache_max {
            return;
        }
        let mut oldest = BinaryHeap::from(oldest);
        while self.cached > cache_max
            && let Some(Reverse((_, group))) = oldest.pop()
        {
            if let Some((bytes, next)) = plane.evict_cached(group) {
                self.cached -= bytes;
                self.evictions += 1;
                oldest.push(Reverse((next, group)));
            }
        }
    }

    pub(super) fn report(&self, plane: &PartitionPlane) -> MemoryReport {
        let mut report = MemoryReport {
            writes_refused: self.refused,
            evictions: self.evictions,
            ..MemoryReport::default()
        };
        for held in self.holders.iter().filter_map(|it| plane.memory_use(*it)) {
            report.pending += held.uncommitted + held.unflushed;
            report.cached += held.cached;
            report.last += held.last;
        }
        report
    }
}

/// Whether the replica holds every op between the applied one and `op`, and they are few.
fn continues_log(replica: &Replica, op: Op) -> bool {
    let mut between = replica.commit_min().0 + 1..op.0;
    between.end.saturating_sub(between.start) < PIPELINE_MAX
        && between.all(|op| replica.log().checksum(Op(op)).is_some())
}
