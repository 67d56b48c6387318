//! What a group's log means: which offset is assigned or expected next, which messages are
//! visible, which committed operations are still in memory (chapter 06 sections 3, 5, 6).
//!
//! This is the side of a group that vsr asks while it orders prepares: stamping on the primary,
//! the checks of a backup, rewinding when a suffix is dropped. Every rule that moves the next
//! offset is the same function on every replica, or a backup could never acknowledge again.

use std::collections::VecDeque;
use std::ops::Range;

use biplane_vsr as vsr;
use biplane_wire::{
    FrameBuffer, GroupId, Header, Message, Op, Operation, PrepareHeader, RoutedRequestHeader,
};

use crate::format::batch::{self, BatchHeader};
use crate::format::consumer_offsets::{ConsumerKey, ConsumerOffsets};
use crate::format::marker::Marker;
use crate::format::offset_request::OffsetRequest;
use crate::format::poll::{Selection, Start, Taken};
use crate::format::status;
use crate::log::acks::Acks;
use crate::log::dedup::Dedup;
use crate::log::history::{History, Replay};
use crate::log::lease::Lease;
use crate::log::receipts::Receipts;
use crate::log::resident::{MessageSource, Resident};
use crate::log::unapplied::Unapplied;

/// Counters of one group's log, and its committed operations in memory.
#[derive(Debug)]
pub(crate) struct LogState {
    /// Offset the next message gets, uncommitted ones included: where the log's last batch or
    /// purge marker leaves it.
    pub(crate) next_offset: u64,
    /// Operations above the applied one that move the next offset.
    pub(crate) unapplied: Unapplied,
    /// Offset after the last committed message; 0 while the partition is empty.
    pub(crate) committed_next: u64,
    /// Messages below this were removed with their segments; those still in memory are for
    /// repair alone.
    pub(crate) retained_from: u64,
    pub(crate) drops: Drops,
    /// The state includes the ops up to here, by a purge or an install, before they are applied.
    pub(crate) void_through: Op,
    /// Metadata has committed a purge that the log has not brought yet.
    pub(crate) owes_purge: bool,
    pub(crate) keeping: Keeping,
    pub(crate) history: History,
    pub(crate) replay: Replay,
    pub(crate) acks: Acks,
    pub(crate) lease: Lease,
    /// A live batch was refused because its offset is not the one expected here.
    pub(crate) refused_stamp: Option<StampRefusal>,
    /// Applied operations that are kept in memory, ascending.
    pub(crate) resident: VecDeque<Resident>,
    /// Their bytes.
    pub(crate) resident_bytes: usize,
    /// Requests committed before, and those in flight.
    pub(crate) dedup: Dedup,
    pub(crate) receipts: Receipts,
    /// Consumer offsets.
    pub(crate) offsets: ConsumerOffsets,
    /// Their changes above the checkpoint, ascending.
    pub(crate) offset_changes: VecDeque<OffsetChange>,
}

/// Where a replica keeps the ops that it has acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keeping {
    /// It has no peers, and its files are all that a restart needs.
    Alone,
    /// In memory. It restarts at a checkpoint.
    Memory,
    /// Acknowledging an op promises that it is on disk.
    PrepareLog,
}

/// The offsets of drop markers since the last start, purge or install.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Drops {
    /// The highest that was applied, as far as no consumer offset held it.
    pub(crate) applied: u64,
    /// That of one which this primary has under way, or 0.
    pub(crate) proposed: u64,
}

impl Drops {
    pub(crate) fn highest(self) -> u64 {
        self.applied.max(self.proposed)
    }
}

/// A consumer offset as an op left it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OffsetChange {
    pub(crate) op: Op,
    pub(crate) key: ConsumerKey,
    pub(crate) offset: Option<u64>,
}

/// A batch that does not continue this replica's offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StampRefusal {
    /// Op of the prepare.
    pub(crate) op: Op,
    /// Offset the primary gave it.
    pub(crate) base_offset: u64,
    /// Offset expected here.
    pub(crate) expected: u64,
}

impl LogState {
    /// The state of an empty partition.
    pub(crate) fn new(dedup_clients_max: usize, consumer_offsets_max: usize) -> Self {
        Self {
            next_offset: 0,
            unapplied: Unapplied::default(),
            committed_next: 0,
            retained_from: 0,
            drops: Drops::default(),
            void_through: Op::ZERO,
            owes_purge: false,
            keeping: Keeping::Alone,
            history: History::default(),
            replay: Replay::Over,
            acks: Acks::default(),
            lease: Lease::default(),
            refused_stamp: None,
            resident: VecDeque::new(),
            resident_bytes: 0,
            dedup: Dedup::new(dedup_clients_max),
            receipts: Receipts::new(dedup_clients_max),
            offsets: ConsumerOffsets::new(consumer_offsets_max),
            offset_changes: VecDeque::new(),
        }
    }

    pub(crate) fn is_in_memory(&self) -> bool {
        self.keeping == Keeping::Memory
    }

    pub(crate) fn is_persisted(&self) -> bool {
        self.keeping == Keeping::PrepareLog
    }

    /// Starts over at `next`, after a purge or an install that covers the ops through `op`.
    pub(crate) fn reset(&mut self, next: u64, op: Op) {
        (self.committed_next, self.void_through) = (next, op);
        (self.retained_from, self.refused_stamp) = (0, None);
        self.drops = Drops::default();
        self.lease.renew(0);
        self.unapplied.forget_through(op);
        self.follow_log();
    }

    /// Whether the log continues messages that are not here. Such a primary could confirm nothing,
    /// and the offsets it assigned might contradict the one peer that has them.
    pub(crate) fn lacks_messages(&self) -> bool {
        self.unapplied.begins_beyond(self.committed_next)
    }

    /// Whether half of the lease is used, so that only a sync keeps acknowledgements going.
    pub(crate) fn is_lease_short(&self) -> bool {
        self.is_in_memory() && self.lease.is_half_used(self.next_offset)
    }

    /// Notes a marker that moves the next offset.
    pub(crate) fn note_marker(&mut self, header: &PrepareHeader, body: &[u8]) {
        match Marker::of(header, body) {
            Some(Marker::Purge { .. }) => self.unapplied.purge(header.op()),
            Some(Marker::Jump { to }) => self.unapplied.jump(header.op(), self.lease.skipped(to)),
            Some(Marker::NoOp | Marker::Drop { .. } | Marker::Roll) | None => return,
        }
        self.follow_log();
    }

    /// Remembers that the batch at `op` does not begin at `expected`.
    pub(super) fn refuse_stamp(&mut self, op: Op, base_offset: u64, expected: u64) {
        self.refused_stamp = Some(StampRefusal {
            op,
            base_offset,
            expected,
        });
    }

    /// The checks of admission that are made again when a request leaves the queue: a purge or a
    /// commit may have come between.
    pub(crate) fn recheck(&self, header: &RoutedRequestHeader, body: &[u8]) -> Result<(), u32> {
        let Some(request) = OffsetRequest::of(header.operation(), body)? else {
            return Ok(());
        };
        let Some(offset) = request.offset else {
            if let Some(Marker::Purge { .. } | Marker::Drop { .. } | Marker::Roll) =
                Marker::of_request(header, body)
            {
                return Ok(());
            }
            let is_known = self.offsets.has(request.key);
            return is_known.then_some(()).ok_or(status::OFFSET_NOT_FOUND);
        };
        if request.key.within(offset, self.committed_next) != Some(offset) {
            return Err(status::INVALID_OFFSET);
        }
        if !self.offsets.has_room(request.key) {
            return Err(status::TOO_MANY_OFFSETS);
        }
        Ok(())
    }

    /// Offset of the last committed message.
    pub(crate) fn committed(&self) -> Option<u64> {
        self.committed_next.checked_sub(1)
    }

    /// The offsets of the committed messages in memory that a poll may return. Usually the tail
    /// of the log; while a restarted replica applies again what its segments have, a window in
    /// the middle.
    pub(crate) fn resident_offsets(&self) -> Range<u64> {
        let first = self.resident.front().map_or(0, |entry| entry.base_offset);
        let next = self.resident.back().map_or(0, |entry| entry.next_offset);
        first.max(self.retained_from)..next
    }

    /// Nothing in memory is read or flushed from there any more; a batch at `offset` follows.
    pub(crate) fn leave_to_disk(&mut self, offset: u64) {
        for entry in &mut self.resident {
            (entry.base_offset, entry.next_offset) = (offset, offset);
        }
    }

    /// Whether the first batch of at least this broker time is in memory, if it exists at all:
    /// something older is in memory as well, and nothing newer is missing.
    pub(crate) fn is_time_resident(&self, timestamp: u64) -> bool {
        let (Some(oldest), Some(newest)) = (self.resident.front(), self.resident.back()) else {
            return false;
        };
        let reaches = newest.timestamp >= timestamp || newest.next_offset == self.committed_next;
        oldest.timestamp < timestamp && oldest.base_offset >= self.retained_from && reaches
    }

    /// The batches in memory that a poll may return, from entry `index` on.
    fn readable_from(&self, index: usize) -> impl Iterator<Item = &Resident> {
        let retained = |entry: &Resident| entry.next_offset <= self.retained_from;
        let first = self.resident.partition_point(retained).max(index);
        self.resident
            .range(first..)
            .filter(|entry| entry.count() > 0)
    }

    /// The batches in memory that a poll from `start` finds.
    pub(crate) fn batches_from(&self, start: Start) -> impl Iterator<Item = &Resident> {
        let first = match start {
            Start::Nothing => self.resident.len(),
            Start::Offset(offset) => self
                .resident
                .partition_point(|entry| entry.next_offset <= offset),
            Start::Timestamp(timestamp) => self
                .resident
                .partition_point(|entry| entry.timestamp < timestamp),
        };
        self.readable_from(first)
    }

    /// Offers every batch in memory from where the selection looks.
    pub(crate) fn select(&self, selection: &mut Selection) {
        for entry in self.batches_from(selection.looking_for()) {
            let source = MessageSource(&entry.message);
            if selection.offer(&entry.meta(), &source) == Taken::Done {
                return;
            }
        }
    }

    fn accept_batch(
        &mut self,
        header: &PrepareHeader,
        body: &[u8],
        source: vsr::Source,
    ) -> Result<(), &'static str> {
        let stamped = match source {
            // Its bytes were verified when it was accepted the first time.
            vsr::Source::Restored => BatchHeader::read(body).ok_or("the batch is incomplete")?,
            vsr::Source::Live | vsr::Source::Repair => {
                batch::verify(body).map_err(|_| "the batch does not verify")?
            }
        };
        let Some(next) = stamped.base_offset.checked_add(u64::from(stamped.count)) else {
            return Err("the offsets of the batch overflow");
        };
        let op = header.op();
        // Below a repaired batch the next offset says nothing. Applying checks the offsets.
        if source != vsr::Source::Live || self.unapplied.has_above(op) {
            if op > self.void_through {
                self.unapplied.batch(op, stamped.base_offset, next);
                self.follow_log();
            }
            return Ok(());
        }
        if stamped.base_timestamp != header.timestamp() {
            return Err("the batch timestamp differs from the prepare timestamp");
        }
        // An older primary purges without a marker.
        let is_purged = self.owes_purge && stamped.base_offset == 0;
        if stamped.base_offset != self.next_offset && !is_purged {
            self.refuse_stamp(op, stamped.base_offset, self.next_offset);
            return Err("the batch's base offset is not the next local offset");
        }
        self.unapplied.batch(op, stamped.base_offset, next);
        self.follow_log();
        Ok(())
    }

    /// Whether a purge stands among the unapplied ops, perhaps in a hole.
    pub(crate) fn starts_over(&self) -> bool {
        self.unapplied.has_purge() || self.owes_purge && self.unapplied.starts_over()
    }

    /// The next offset is where the log leaves it. What is committed here is never below it,
    /// unless a purge stands in between.
    pub(crate) fn follow_log(&mut self) {
        self.next_offset = match self.unapplied.last_next() {
            Some(next) if self.starts_over() => next,
            Some(next) => next.max(self.committed_next),
            None => self.committed_next,
        };
    }

    /// Operations up to `op` are applied, or their effect is here.
    pub(crate) fn forget_through(&mut self, op: Op) {
        if self.unapplied.forget_through(op) {
            self.follow_log();
        }
    }
}

impl vsr::Plane for LogState {
    fn durability(&self, _prepare: &PrepareHeader) -> vsr::Durability {
        // With a prepare log every operation goes through it: an acknowledgement covers the
        // history below the op as well.
        if self.is_persisted() {
            vsr::Durability::Disk
        } else {
            vsr::Durability::Memory
        }
    }

    fn stamp(&mut self, header: &PrepareHeader, body: &mut [u8]) {
        if header.operation() == Operation::SendMessages {
            let meta = batch::stamp(body, self.next_offset, header.timestamp());
            self.next_offset = meta.next_offset();
            self.unapplied
                .batch(header.op(), meta.base_offset, self.next_offset);
        } else {
            self.note_marker(header, body);
        }
    }

    fn accept(&mut self, prepare: &Message, source: vsr::Source) -> Result<(), &'static str> {
        let header = prepare.header::<PrepareHeader>();
        match header.operation() {
            Operation::SendMessages => self.accept_batch(header, prepare.body(), source),
            Operation::StoreConsumerOffset | Operation::DeleteConsumerOffset => {
                OffsetRequest::decode(header.operation(), prepare.body())
                    .map_err(|_| "the offset request does not decode")?;
                if header.op() > self.void_through {
                    self.note_marker(header, prepare.body());
                }
                Ok(())
            }
            _ => Err("not an operation of a partition"),
        }
    }

    fn truncated(&mut self, from: Op, removed: &[Message]) {
        for prepare in removed {
            let header = prepare.header::<PrepareHeader>();
            self.dedup.ended(header.client().0, header.request().0);
        }
        if vsr::mutated!(OffsetNotRewound) {
            return;
        }
        self.unapplied.truncate(from);
        self.follow_log();
    }

    fn promote(&mut self, request: &FrameBuffer) -> vsr::Promotion {
        let header = RoutedRequestHeader::over(request.header_bytes());
        match self.recheck(header, request.body()) {
            Ok(()) => vsr::Promotion::Prepare,
            Err(status) => vsr::Promotion::Deny(status),
        }
    }

    fn may_acknowledge(&self) -> bool {
        self.acks.are_free()
    }

    fn may_acknowledge_op(&self, op: Op) -> bool {
        let is_leased = |batch| self.lease.covers(batch);
        !self.is_in_memory() || self.unapplied.batch_at(op).is_none_or(is_leased)
    }

    fn after_loss(&self, group: GroupId) -> Option<FrameBuffer> {
        let jump = self.lease.jump_from(self.next_offset)?;
        (!vsr::mutated!(JumpIsOmitted)).then(|| jump.frame(group))
    }

    fn extent(&self) -> u64 {
        match self.owes_purge || self.history.is_incomplete() {
            true => 0,
            false => self.committed_next,
        }
    }

    fn no_op(&self, group: GroupId) -> Option<FrameBuffer> {
        Some(Marker::NoOp.frame(group))
    }
}
