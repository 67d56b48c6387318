//! Decides when to *compact* a partition's prepare log: to take a checkpoint long before the log is
//! half full, which is when it would take one otherwise.
//!
//! The checkpoint lets the log *drain*: its records up to that op become dead, and a rewrite of the
//! file drops them. A compaction frees memory, shrinks the file, or removes messages that retention
//! or a purge has already removed from the segments.
//!
//! A *live* record is one that is not dead.

use biplane_journal::Wal;
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::Op;

use crate::format::batch::BatchHeader;
use crate::log::partition::Partition;
use crate::node::context::{Context, NEVER};
use crate::node::limits::budgets::COMPACTION_PERIOD_TICKS;
use crate::storage::retention::rule;

/// The time between two checks of a log that may be worth a rewrite.
const CHECK_TICKS: u64 = ticks_from_secs(5);
/// The file sizes from which an idle log and a busy log are rewritten.
const IDLE_BYTES: u64 = 1 << 20;
const BUSY_BYTES: u64 = 16 << 20;
/// The file size from which any log is rewritten while a peer is disconnected. It is larger,
/// because a restarted replica can serve repair only from its log.
const PEER_ABSENT_BYTES: u64 = 24 << 20;
/// The growth on a full disk from which a log is rewritten. Consumers go on storing offsets there,
/// and their records must not use up the node's reserve.
const FULL_DISK_GROWTH_BYTES: u64 = 16 << 10;
/// The file size from which a log on a full disk is rewritten, so that messages get its space.
pub(crate) const FULL_DISK_BYTES: u64 = 32 << 10;
/// The most bytes that such a rewrite copies. Appends would wait behind one that does not fit.
const FULL_DISK_LIVE_BYTES_MAX: u64 = 64 << 10;
/// The memory that each record needs apart from its prepare: its location, and its witness row.
const RECORD_MEMORY: u64 = 256;

/// An applied op whose messages are in the segments, so that it can become a checkpoint.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CheckpointTarget {
    pub(super) op: Op,
    /// No batch from this op on has a lower offset.
    offset: u64,
    /// The epoch of the segment manifest. `None` stands for drained records that a restart has
    /// found, whose content is unknown.
    pub(super) epoch: Option<u64>,
}

impl CheckpointTarget {
    /// Returns the newest op whose messages are written.
    pub(super) fn newest(part: &Partition) -> Option<Self> {
        let resident = &part.state.resident;
        let (op, offset) = match part.flushed_resident_count().checked_sub(1) {
            Some(newest) => (resident[newest].op, resident[newest].base_offset),
            // The newest written op was evicted from memory.
            None => (resident.front()?.op.previous()?, 0),
        };
        let epoch = Some(part.manifest.epoch);
        Some(Self { op, offset, epoch })
    }

    /// Returns the newest op that can become the checkpoint without waiting for a sync round.
    ///
    /// A restart must learn where the checkpoint's messages end, to tell damage from the tail of
    /// placed batches. `segments.end` says so after a round, and otherwise the op's own batch.
    pub(super) fn newest_without_round(part: &Partition) -> Option<Op> {
        let manifest = &part.manifest;
        if manifest.synced.next >= part.segments.next_offset() && !manifest.is_end_unsynced {
            return Some(Self::newest(part)?.op);
        }
        let flushed = part.state.resident.range(..part.flushed_resident_count());
        Some(flushed.rev().find(|entry| entry.count() > 0)?.op)
    }

    /// Lowers the target so that the log keeps a drop marker whose segments are not removed yet.
    pub(super) fn before_unfinished_drop(self, part: &Partition) -> Self {
        let drops = part.state.drop_markers;
        match drops.unfinished_op.previous() {
            Some(op) if op < self.op && rule::count_below(&part.segments, drops.applied) > 0 => {
                Self { op, ..self }
            }
            _ => self,
        }
    }

    /// Returns the target at `op`, where a restart or an install has left the replica.
    pub(super) fn initial(op: Op, part: &Partition) -> Self {
        let batch = part.replica.log().iter().find_map(BatchHeader::of_prepare);
        Self {
            op,
            offset: batch.map_or(part.state.committed_next, |batch| batch.base_offset),
            epoch: Some(part.manifest.epoch),
        }
    }
}

/// Why a log is compacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CompactionReason {
    /// The plane has asked the log to free memory.
    Memory,
    /// The file has grown large enough to be worth a rewrite.
    Size,
    /// The disk is full, so the rewrite has only the node's reserve.
    FullDisk,
    /// Retention, a purge or an install has removed messages that the file may have.
    Removal,
    /// The log has references that a checkpoint drains, and is idle or has to release a segment.
    References,
    /// The log has such references, and the node is stopping.
    Stop,
}

/// The state from which one log decides when to compact.
#[derive(Debug, Default)]
pub(super) struct Compaction {
    /// The file has no record older than this target.
    oldest: CheckpointTarget,
    /// The last checkpoint that was taken to shrink the file.
    shrunk_at: Op,
    /// The tick of the next check, and the applied op at the previous check.
    check: Option<(u64, Op)>,
    /// Whether the plane has asked this log to free memory.
    is_memory_wanted: bool,
    /// While the disk is full: the least length of the file since the last compaction began.
    len_on_full_disk: Option<u64>,
    /// The tick at which a log on a full disk asks for its turn again.
    retry_at: Option<u64>,
}

impl Compaction {
    pub(super) fn open(wal: &Wal, part: &Partition) -> Self {
        let applied = part.replica.commit_min();
        if wal.dead_ops() > 0 || wal.first_op().is_some_and(|first| first < applied) {
            return Self::default();
        }
        Self {
            oldest: CheckpointTarget::initial(applied, part),
            shrunk_at: applied,
            ..Self::default()
        }
    }

    pub(super) fn wake(&self) -> u64 {
        let check = self.check.map_or(NEVER, |(tick, _)| tick);
        check.min(self.retry_at.unwrap_or(NEVER))
    }

    /// Forgets a pending retry. [`Self::reason`] schedules it again if it is still needed.
    pub(super) fn end_retry(&mut self) {
        self.retry_at = None;
    }

    pub(super) fn want_memory(&mut self) {
        self.is_memory_wanted = true;
    }

    /// Returns the reason to begin a compaction now, if there is one.
    pub(super) fn reason(
        &mut self,
        wal: &Wal,
        part: &Partition,
        cx: &mut Context,
    ) -> Option<CompactionReason> {
        let is_wanted = std::mem::take(&mut self.is_memory_wanted) && is_possible(part, cx);
        if self.try_begin_on_full_disk(wal, part, cx) {
            // The disk of a node that compresses counts as full while there is space for a rewrite.
            return Some(if cx.disk.compresses {
                CompactionReason::Size
            } else {
                CompactionReason::FullDisk
            });
        }
        self.check(wal, part, cx)
            .or(is_wanted.then_some(CompactionReason::Memory))
    }

    /// Returns whether the log must shrink now, because the disk is full.
    fn try_begin_on_full_disk(&mut self, wal: &Wal, part: &Partition, cx: &mut Context) -> bool {
        let len = wal.file_len();
        let least = self.len_on_full_disk.map_or(len, |least| least.min(len));
        self.len_on_full_disk = cx.disk.must_shrink_logs().then_some(least);
        if !self.can_free_space(part, cx) {
            return false;
        }
        // A growing log does not wait for its turn, because its appends already limit the rate.
        if !self.has_grown_on_full_disk(wal) {
            if len < FULL_DISK_BYTES {
                return false;
            }
            if !cx.budgets.try_begin_compaction(cx.now) {
                self.retry_at = Some((cx.now + 1).next_multiple_of(COMPACTION_PERIOD_TICKS));
                return false;
            }
        }
        self.len_on_full_disk = Some(len);
        true
    }

    /// Whether the disk is full, and a checkpoint would let the log shrink.
    fn can_free_space(&self, part: &Partition, cx: &Context) -> bool {
        cx.disk.must_shrink_logs()
            && CheckpointTarget::newest(part).is_some_and(|it| it.op > self.shrunk_at)
            && is_healthy(part)
            && has_no_removal_pending(part)
    }

    pub(super) fn has_grown_on_full_disk(&self, wal: &Wal) -> bool {
        self.len_on_full_disk
            .is_some_and(|least| wal.file_len() >= least + FULL_DISK_GROWTH_BYTES)
    }

    fn check(&mut self, wal: &Wal, part: &Partition, cx: &mut Context) -> Option<CompactionReason> {
        if self.check.is_some_and(|(tick, _)| cx.now < tick) {
            return None;
        }
        let earlier = self.check.take().map(|(_, op)| op);
        let applied = part.replica.commit_min();
        let has_removed = applied > self.oldest.op
            && (self.oldest.epoch != Some(part.manifest.epoch)
                || self.oldest.offset < part.segments.start());
        let idle_bytes = idle_bytes(cx);
        let has_references = part.references.ops().any(|op| op < applied);
        let is_small = wal.file_len() < idle_bytes || applied <= self.shrunk_at;
        if !has_removed && !has_references && is_small {
            return None;
        }
        self.check = Some((next_check_tick(cx), applied));
        // The first check only starts the timer. A log is idle if it applied nothing between two
        // checks.
        let is_idle = earlier? == applied;
        let bytes_min = if cx.peers.disconnected().is_empty() {
            if is_idle { idle_bytes } else { BUSY_BYTES }
        } else {
            PEER_ABSENT_BYTES
        };
        let is_large = !is_small && wal.file_len() >= bytes_min;
        let is_due = has_removed || is_large || has_references && is_idle;
        if !is_due || !is_healthy(part) || !is_possible(part, cx) {
            return None;
        }
        // The node limits how many logs begin a compaction in one period.
        if !cx.budgets.try_begin_compaction(cx.now) {
            self.check = earlier.map(|op| (cx.now + COMPACTION_PERIOD_TICKS, op));
            return None;
        }
        Some(if has_removed {
            CompactionReason::Removal
        } else if is_large {
            CompactionReason::Size
        } else {
            CompactionReason::References
        })
    }

    /// Records that the checkpoint at `target` is durable. Returns the least number of drained
    /// bytes that make a rewrite of the file worthwhile.
    pub(super) fn finish(
        &mut self,
        reason: CompactionReason,
        target: CheckpointTarget,
        wal: &Wal,
        part: &Partition,
    ) -> u64 {
        self.is_memory_wanted = false;
        match reason {
            CompactionReason::Removal => {
                self.oldest = target;
                1
            }
            CompactionReason::Size => {
                self.shrunk_at = target.op;
                // Appends wait while the live records are copied, so they may be at most a ninth of
                // the file, or half if no op follows the checkpoint.
                let live_share = if target.op == part.replica.op_head() {
                    2
                } else {
                    9
                };
                wal.file_len() - wal.file_len() / live_share
            }
            CompactionReason::FullDisk => {
                self.shrunk_at = target.op;
                wal.file_len().saturating_sub(FULL_DISK_LIVE_BYTES_MAX) + 1
            }
            // A drain frees only the prepares. The memory of the records needs a rewrite.
            CompactionReason::Memory if record_memory(wal, target.op) > memory(wal, part) / 2 => {
                wal.file_len() / 2
            }
            CompactionReason::Memory | CompactionReason::References | CompactionReason::Stop => {
                u64::MAX
            }
        }
    }
}

/// Returns the bytes that only the log keeps in memory.
pub(super) fn memory(wal: &Wal, part: &Partition) -> u64 {
    let applied = part.replica.commit_min();
    let resident_from = part
        .state
        .resident
        .front()
        .map_or(applied, |entry| entry.op);
    wal.bytes_below(resident_from) + record_memory(wal, applied)
}

fn record_memory(wal: &Wal, below: Op) -> u64 {
    let live = wal
        .first_op()
        .map_or(0, |first| below.0.saturating_sub(first.0));
    (live + wal.dead_ops() as u64) * RECORD_MEMORY
}

fn idle_bytes(cx: &Context) -> u64 {
    IDLE_BYTES.min(cx.limits.prepare_log_bytes_max() / 4)
}

fn is_healthy(part: &Partition) -> bool {
    part.replica.is_normal() && part.replica.is_member()
}

/// Whether a compaction is safe now. A rewrite needs free space, and a restart needs the purge or
/// drop marker of an unfinished removal to stay in the log.
fn is_possible(part: &Partition, cx: &Context) -> bool {
    !cx.disk.is_full && has_no_removal_pending(part)
}

/// Whether the replica awaits no state transfer, and has applied the ops up to its last purge or
/// install.
fn is_up_to_date(part: &Partition) -> bool {
    !part.needs_state_transfer() && part.replica.commit_min() >= part.state.no_effect_through
}

/// Whether it has also removed the segments that its drop markers name.
fn has_no_removal_pending(part: &Partition) -> bool {
    is_up_to_date(part) && rule::count_below(&part.segments, part.state.drop_markers.applied) == 0
}

/// Whether a release can count on a checkpoint.
pub(super) fn may_checkpoint(part: &Partition) -> bool {
    is_up_to_date(part) && !part.manifest.has_uncertain_bytes
}

/// Whether a later checkpoint than `checkpoint` is possible, and would drain references.
pub(super) fn can_drain_references(checkpoint: Op, part: &Partition) -> bool {
    let target = CheckpointTarget::newest(part).map(|it| it.before_unfinished_drop(part).op);
    let target = target.map_or(checkpoint, |op| op.max(checkpoint));
    may_checkpoint(part) && part.references.ops().any(|op| op < target)
}

/// Returns the tick of the next check. All logs of a node check at the same ticks, because a
/// rewrite ends the use of the current redo file, and that should happen only once for all. Nodes
/// that started together use different ticks, so that a quorum can keep appending.
fn next_check_tick(cx: &Context) -> u64 {
    let node = cx.identity;
    let phase = CHECK_TICKS * u64::from(node.replica.0) / u64::from(node.replica_count);
    (cx.now + CHECK_TICKS - phase).next_multiple_of(CHECK_TICKS) + phase
}
