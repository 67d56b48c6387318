//! When a prepare log is checkpointed long before it is half full: to free memory, to shrink the
//! file, or to take messages out of it that the segments have given up.

use biplane_journal::Wal;
use biplane_wire::Op;

use crate::format::batch::BatchHeader;
use crate::log::partition::Partition;
use crate::node::budgets::TIDY_TURN_TICKS;
use crate::node::context::{Context, NEVER};
use crate::storage::retention::rule;

/// Ticks between two looks at a log that may be worth a rewrite.
const REVIEW_TICKS: u64 = 500;
/// Bytes from which the file of an idle log is rewritten, and that of a busy one.
const IDLE_BYTES: u64 = 1 << 20;
const BUSY_BYTES: u64 = 16 << 20;
/// The same for both while a peer is away. A restart serves repair only from what the log has.
const AWAITED_BYTES: u64 = 24 << 20;
/// Memory for each record of the file, beside its prepare: its place, and its row of the witness.
const RECORD_MEMORY: u64 = 256;

/// An applied op whose messages the segments have.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Mark {
    pub(super) op: Op,
    /// No batch from this op on has a lower offset.
    offset: u64,
    /// Of the ledger; `None` for records that a start has found dead, and knows nothing of.
    pub(super) epoch: Option<u64>,
}

impl Mark {
    pub(super) fn newest(part: &Partition) -> Option<Self> {
        let resident = &part.state.resident;
        let (op, offset) = match part.resident_on_disk().checked_sub(1) {
            Some(newest) => (resident[newest].op, resident[newest].base_offset),
            // It was evicted.
            None => (resident.front()?.op.previous()?, 0),
        };
        let epoch = Some(part.ledger.epoch);
        Some(Self { op, offset, epoch })
    }

    /// Where a start or an install has left the replica.
    pub(super) fn unmoved(op: Op, part: &Partition) -> Self {
        let batch = part.replica.log().iter().find_map(BatchHeader::of_prepare);
        Self {
            op,
            offset: batch.map_or(part.state.committed_next, |batch| batch.base_offset),
            epoch: Some(part.ledger.epoch),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Motive {
    Memory,
    Size,
    /// Retention, a purge or an install has removed messages that the file may have.
    Removal,
}

#[derive(Debug, Default)]
pub(super) struct Tidying {
    /// The file has nothing older.
    oldest: Mark,
    /// The last checkpoint that was made for the size of the file.
    shrunk_at: Op,
    /// The tick of the next look, and the applied op at the one before.
    review: Option<(u64, Op)>,
    is_memory_wanted: bool,
}

impl Tidying {
    pub(super) fn open(wal: &Wal, part: &Partition) -> Self {
        let applied = part.replica.commit_min();
        if wal.dead_ops() > 0 || wal.first_op().is_some_and(|first| first < applied) {
            return Self::default();
        }
        Self {
            oldest: Mark::unmoved(applied, part),
            shrunk_at: applied,
            ..Self::default()
        }
    }

    pub(super) fn wake(&self) -> u64 {
        self.review.map_or(NEVER, |(tick, _)| tick)
    }

    pub(super) fn want_memory(&mut self) {
        self.is_memory_wanted = true;
    }

    /// Why a checkpoint begins now, if one does.
    pub(super) fn motive(
        &mut self,
        wal: &Wal,
        part: &Partition,
        cx: &mut Context,
    ) -> Option<Motive> {
        let is_wanted = std::mem::take(&mut self.is_memory_wanted) && is_possible(part, cx);
        self.review(wal, part, cx)
            .or(is_wanted.then_some(Motive::Memory))
    }

    fn review(&mut self, wal: &Wal, part: &Partition, cx: &mut Context) -> Option<Motive> {
        if self.review.is_some_and(|(tick, _)| cx.now < tick) {
            return None;
        }
        let earlier = self.review.take().map(|(_, op)| op);
        let applied = part.replica.commit_min();
        let has_removed = applied > self.oldest.op
            && (self.oldest.epoch != Some(part.ledger.epoch)
                || self.oldest.offset < part.segments.start());
        let idle_bytes = IDLE_BYTES.min(cx.limits.wal_bytes_max / 4);
        if !has_removed && (wal.file_len() < idle_bytes || applied <= self.shrunk_at) {
            return None;
        }
        self.review = Some((next_review(cx), applied));
        let is_idle = earlier? == applied;
        let bytes_min = match cx.peers.absent().is_empty() {
            true if is_idle => idle_bytes,
            true => BUSY_BYTES,
            false => AWAITED_BYTES,
        };
        let is_sound = part.replica.is_normal() && part.replica.is_member();
        if !(has_removed || wal.file_len() >= bytes_min) || !is_sound || !is_possible(part, cx) {
            return None;
        }
        if !cx.budgets.begin_tidying(cx.now) {
            self.review = earlier.map(|op| (cx.now + TIDY_TURN_TICKS, op));
            return None;
        }
        Some(if has_removed {
            Motive::Removal
        } else {
            Motive::Size
        })
    }

    /// The checkpoint at `mark` is durable. Returns the dead bytes that are worth a rewrite.
    pub(super) fn finish(
        &mut self,
        motive: Motive,
        mark: Mark,
        wal: &Wal,
        part: &Partition,
    ) -> u64 {
        self.is_memory_wanted = false;
        match motive {
            Motive::Removal => {
                self.oldest = mark;
                1
            }
            Motive::Size => {
                self.shrunk_at = mark.op;
                // Appends wait while the live records are copied.
                let live_share = if mark.op == part.replica.op_head() {
                    2
                } else {
                    9
                };
                wal.file_len() - wal.file_len() / live_share
            }
            // A drain frees only the prepares.
            Motive::Memory if record_memory(wal, mark.op) > memory(wal, part) / 2 => {
                wal.file_len() / 2
            }
            Motive::Memory => u64::MAX,
        }
    }
}

/// Bytes that only the log keeps in memory.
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

/// A rewrite needs room, and a restart needs the marker of a removal that is unfinished.
fn is_possible(part: &Partition, cx: &Context) -> bool {
    !cx.disk.is_full
        && !part.needs_state()
        && part.replica.commit_min() >= part.state.void_through
        && rule::count_below(&part.segments, part.state.drops.applied) == 0
}

/// The logs of a node look at the same ticks, so that their rewrites retire one epoch of the redo
/// file. Nodes that started together differ, so that a quorum goes on appending.
fn next_review(cx: &Context) -> u64 {
    let node = cx.identity;
    let phase = REVIEW_TICKS * u64::from(node.replica.0) / u64::from(node.replica_count);
    (cx.now + REVIEW_TICKS - phase).next_multiple_of(REVIEW_TICKS) + phase
}
