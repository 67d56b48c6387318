//! The state that results from a partition's log: the next offset, the visible messages, the
//! consumer offsets, and the applied ops that are still in memory (chapter 06 sections 3, 5, 6).
//!
//! [`LogState`] implements the callbacks of the consensus core: it assigns offsets on the primary,
//! checks them on a backup, and rewinds them when the log is truncated. All replicas compute the
//! next offset with the same function. A backup that computed another one would refuse every later
//! batch.
//!
//! An *unapplied* op is in the log above `commit_min`. A *pending purge* is one that the metadata
//! has committed and whose marker this log has not reached.

use std::collections::VecDeque;
use std::ops::Range;

use biplane_vsr as vsr;
use biplane_wire::{
    FrameBuffer, GroupId, Header, Message, Op, Operation, PrepareHeader, RoutedRequestHeader,
};

use crate::format::batch::{self, BatchHeader};
use crate::format::consumer_offsets::{ConsumerKey, ConsumerOffsets};
use crate::format::gap;
use crate::format::marker::Marker;
use crate::format::offset_request::OffsetRequest;
use crate::format::poll::{Selection, Start, Taken};
use crate::format::status;
use crate::log::acks::WithheldAcks;
use crate::log::dedup::Dedup;
use crate::log::lease::Lease;
use crate::log::message_status::{SegmentOverlap, StoredMessageStatus};
use crate::log::receipts::Receipts;
use crate::log::resident::{MessageSource, Resident};
use crate::log::stamp_times::StampTimes;
use crate::log::unapplied::Unapplied;

/// A usual reason for a refusal while a replica catches up. Repair acts on one that lasts.
const OFFSET_MISMATCH: &str = "the batch's base offset is not the next local offset";

/// The offsets of one partition's log, and its applied ops in memory.
#[derive(Debug)]
pub(crate) struct LogState {
    /// The offset that the next message gets. It counts uncommitted batches, jumps and purges too.
    pub(crate) next_offset: u64,
    /// The unapplied ops that move the next offset.
    pub(crate) unapplied: Unapplied,
    /// Offset after the last committed message; 0 while the numbering has not begun.
    pub(crate) committed_next: u64,
    /// Retention has deleted the messages below this offset. Any that are still in memory serve
    /// only journal repair.
    pub(crate) retained_from: u64,
    pub(crate) drop_markers: DropMarkers,
    pub(crate) stamp_times: StampTimes,
    /// A purge or a state transfer has already produced the state as of this op, so applying the
    /// ops up to it changes no messages or consumer offsets.
    pub(crate) no_effect_through: Op,
    /// Whether metadata has committed a purge that this log has not reached yet.
    pub(crate) has_pending_purge: bool,
    pub(crate) log_storage: LogStorage,
    /// Whether the stored messages match the group's log.
    pub(crate) stored_messages: StoredMessageStatus,
    /// Whether committed batches may repeat some that the segments already have.
    pub(crate) segment_overlap: SegmentOverlap,
    /// The reasons for which this replica currently sends no acknowledgements.
    pub(crate) withheld_acks: WithheldAcks,
    /// How far offsets may be acknowledged beyond those that are synced.
    pub(crate) lease: Lease,
    /// Set when a batch was refused because its base offset is not the one that this replica
    /// expects.
    pub(crate) offset_mismatch: Option<OffsetMismatch>,
    /// The applied ops that are kept in memory, ascending.
    pub(crate) resident: VecDeque<Resident>,
    /// The total size of `resident`.
    pub(crate) resident_bytes: usize,
    /// The requests that are committed or in flight, by which a retry is recognised.
    pub(crate) dedup: Dedup,
    pub(crate) receipts: Receipts,
    /// Consumer offsets.
    pub(crate) offsets: ConsumerOffsets,
    /// The changes of consumer offsets after the checkpoint, ascending by op.
    pub(crate) offset_changes: VecDeque<OffsetChange>,
}

/// Where a replica keeps the ops that it has acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogStorage {
    /// The replica has no peers. A restart needs only its segment and offset files.
    SingleNode,
    /// The log is in memory. The replica restarts from a checkpoint.
    Memory,
    /// The log is on disk, and the replica acknowledges an op only once it is synced there.
    PrepareLog,
}

/// The offsets named by drop markers since the last start, purge or state transfer.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct DropMarkers {
    /// The highest offset of an applied marker. Unless the marker is strict, it is lowered to the
    /// first message that a consumer had not read.
    pub(crate) applied: u64,
    /// The highest offset of an applied strict marker.
    pub(crate) applied_strictly: u64,
    /// The op of the oldest marker whose segments may not all be removed yet.
    pub(crate) unfinished_op: Op,
    /// The offset of the marker that this primary has in flight, or 0.
    pub(crate) proposed: u64,
}

impl DropMarkers {
    /// Returns the offset below which an applied or proposed marker orders deletion.
    pub(crate) fn highest(self) -> u64 {
        self.applied.max(self.proposed)
    }
}

/// The value of a consumer offset after an op. `None` means deleted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OffsetChange {
    pub(crate) op: Op,
    pub(crate) key: ConsumerKey,
    pub(crate) offset: Option<u64>,
}

/// A batch that does not continue this replica's offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OffsetMismatch {
    /// The op of the prepare.
    pub(crate) op: Op,
    /// The offset that the primary gave to the batch's first message.
    pub(crate) base_offset: u64,
    /// The offset that this replica expected.
    pub(crate) expected: u64,
}

impl LogState {
    /// Returns the state of an empty partition.
    pub(crate) fn new(dedup_clients_max: usize, consumer_offsets_max: usize) -> Self {
        Self {
            next_offset: 0,
            unapplied: Unapplied::default(),
            committed_next: 0,
            retained_from: 0,
            drop_markers: DropMarkers::default(),
            stamp_times: StampTimes::default(),
            no_effect_through: Op::ZERO,
            has_pending_purge: false,
            log_storage: LogStorage::SingleNode,
            stored_messages: StoredMessageStatus::default(),
            segment_overlap: SegmentOverlap::Ended,
            withheld_acks: WithheldAcks::default(),
            lease: Lease::default(),
            offset_mismatch: None,
            resident: VecDeque::new(),
            resident_bytes: 0,
            dedup: Dedup::new(dedup_clients_max),
            receipts: Receipts::new(dedup_clients_max),
            offsets: ConsumerOffsets::new(consumer_offsets_max),
            offset_changes: VecDeque::new(),
        }
    }

    /// Whether the partition has peers and no prepare log, so that it restarts from a checkpoint.
    pub(crate) fn has_memory_log(&self) -> bool {
        self.log_storage == LogStorage::Memory
    }

    pub(crate) fn has_prepare_log(&self) -> bool {
        self.log_storage == LogStorage::PrepareLog
    }

    /// Restarts the offsets at `next`, after a purge or a state transfer that covers the ops up to
    /// `op`.
    pub(crate) fn reset(&mut self, next: u64, op: Op) {
        self.committed_next = next;
        self.no_effect_through = op;
        self.retained_from = 0;
        self.offset_mismatch = None;
        self.drop_markers = DropMarkers::default();
        // The lease now counts from offset 0, because nothing of the new state is known as synced.
        self.lease.renew(0);
        self.unapplied.forget_through(op);
        self.recompute_next_offset();
    }

    /// Whether the log continues after messages that this replica does not have. As a primary it
    /// could confirm no send, and the offsets that it assigned might conflict with those messages,
    /// which may exist on only one peer.
    pub(crate) fn lacks_messages(&self) -> bool {
        self.unapplied.begins_beyond(self.committed_next)
    }

    /// Whether half of the offset lease is used. A sync must start then, or acknowledgements will
    /// stop.
    pub(crate) fn is_lease_half_used(&self) -> bool {
        self.has_memory_log() && self.lease.is_half_used(self.next_offset)
    }

    /// Records the op if it is a marker that moves the next offset: a purge or a jump.
    pub(crate) fn record_marker(&mut self, header: &PrepareHeader, body: &[u8]) {
        match Marker::of(header, body) {
            Some(Marker::Purge { start, .. }) => self.unapplied.purge(header.op(), start),
            Some(Marker::Jump { to }) => self
                .unapplied
                .jump(header.op(), self.lease.skipped_by_jump(to)),
            _ => return,
        }
        self.recompute_next_offset();
    }

    /// Remembers that the batch at `op` does not begin at `expected`.
    pub(super) fn record_offset_mismatch(&mut self, op: Op, base_offset: u64, expected: u64) {
        self.offset_mismatch = Some(OffsetMismatch {
            op,
            base_offset,
            expected,
        });
    }

    /// Runs the admission checks on consumer offsets. They run again when a request leaves the
    /// replica's queue, because a purge or a commit may have happened meanwhile.
    pub(crate) fn check_offset_request(
        &self,
        header: &RoutedRequestHeader,
        body: &[u8],
    ) -> Result<(), u32> {
        let Some(request) = OffsetRequest::of(header.operation(), body)? else {
            return Ok(());
        };
        let Some(offset) = request.offset else {
            // A request without an offset is a delete. Markers are encoded as deletes of keys that
            // never exist.
            if let Some(Marker::Purge { .. } | Marker::Drop { .. } | Marker::Roll) =
                Marker::of_request(header, body)
            {
                return Ok(());
            }
            let is_known =
                self.offsets.is_stored(request.key) || self.offsets.visible(request.key).is_some();
            return is_known.then_some(()).ok_or(status::OFFSET_NOT_FOUND);
        };
        // A consumer offset may not lie beyond the committed messages.
        if request.key.clamp_to_end(offset, self.committed_next) != Some(offset) {
            return Err(status::INVALID_OFFSET);
        }
        // A partition limits the number of consumer offsets that it stores.
        if !self.offsets.has_room(request.key) {
            return Err(status::TOO_MANY_OFFSETS);
        }
        Ok(())
    }

    /// Offset of the last committed message.
    pub(crate) fn last_committed_offset(&self) -> Option<u64> {
        self.committed_next.checked_sub(1)
    }

    /// Returns the offsets of the committed messages in memory that a poll may return. They are
    /// usually the end of the partition. While a restarted replica replays ops that its segments
    /// already have, they are a range in the middle.
    pub(crate) fn resident_offsets(&self) -> Range<u64> {
        let first = self.resident.front().map_or(0, |entry| entry.base_offset);
        let next = self.resident.back().map_or(0, |entry| entry.next_offset);
        first.max(self.retained_from)..next
    }

    /// Empties the offset ranges of all ops in memory, so that polls and flushes ignore them. The
    /// next batch starts at `offset`.
    pub(crate) fn clear_resident_offsets(&mut self, offset: u64) {
        for entry in &mut self.resident {
            (entry.base_offset, entry.next_offset) = (offset, offset);
        }
    }

    /// Whether a search for the first batch at or after `timestamp` can be answered from memory.
    /// That needs an older op in memory, and no newer batch that is only on disk.
    pub(crate) fn has_timestamp_in_memory(&self, timestamp: u64) -> bool {
        let (Some(oldest), Some(newest)) = (self.resident.front(), self.resident.back()) else {
            return false;
        };
        let reaches = newest.timestamp >= timestamp || newest.next_offset == self.committed_next;
        oldest.timestamp < timestamp && oldest.base_offset >= self.retained_from && reaches
    }

    /// Returns the batches in memory that a poll may return, from entry `index` on.
    fn readable_from(&self, index: usize) -> impl Iterator<Item = &Resident> {
        let retained = |entry: &Resident| entry.next_offset <= self.retained_from;
        let first = self.resident.partition_point(retained).max(index);
        self.resident
            .range(first..)
            .filter(|entry| entry.count() > 0)
    }

    /// Returns the batches in memory for a poll from `start`.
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

    /// Adds batches from memory to a poll's selection, until the poll wants no more.
    pub(crate) fn select(&self, selection: &mut Selection, reader: ConsumerKey) {
        for entry in self.batches_from(selection.looking_for()) {
            let source = MessageSource(&entry.message);
            if gap::is_skipped(entry.message.body(), reader) {
                selection.skip_to(entry.next_offset);
            } else if selection.offer(&entry.meta(), &source) == Taken::Done {
                return;
            }
        }
    }

    /// Validates a batch before it enters the log. A batch that the primary has just sent must also
    /// continue this replica's offsets.
    fn accept_batch(
        &mut self,
        header: &PrepareHeader,
        body: &[u8],
        source: vsr::Source,
    ) -> Result<(), &'static str> {
        let stamped = match source {
            // A `Restored` prepare comes from this replica's disk. Its bytes were verified when it
            // was accepted the first time.
            vsr::Source::Restored => BatchHeader::read(body).ok_or("the batch is incomplete")?,
            vsr::Source::Live | vsr::Source::Repair => {
                batch::verify(body).map_err(|_| "the batch does not verify")?
            }
        };
        let Some(next) = stamped.base_offset.checked_add(u64::from(stamped.count)) else {
            return Err("the offsets of the batch overflow");
        };
        let op = header.op();
        // A batch from repair or from the disk, or one below such a batch, may lie next to a hole
        // in the log. So `next_offset` cannot check it; its offsets are checked when it is applied.
        // A `Live` batch has just been sent by the primary.
        if source != vsr::Source::Live || self.unapplied.has_above(op) {
            if op > self.no_effect_through {
                self.unapplied.batch(op, stamped.base_offset, next);
                self.recompute_next_offset();
            }
            return Ok(());
        }
        if stamped.base_timestamp != header.timestamp() {
            return Err("the batch timestamp differs from the prepare timestamp");
        }
        // An Apache Iggy primary purges without a marker.
        let is_purged = self.has_pending_purge && stamped.base_offset == 0;
        if stamped.base_offset != self.next_offset && !is_purged {
            self.record_offset_mismatch(op, stamped.base_offset, self.next_offset);
            return Err(OFFSET_MISMATCH);
        }
        self.unapplied.batch(op, stamped.base_offset, next);
        self.recompute_next_offset();
        Ok(())
    }

    fn accept_offset_request(
        &mut self,
        header: &PrepareHeader,
        body: &[u8],
    ) -> Result<(), &'static str> {
        OffsetRequest::decode(header.operation(), body)
            .map_err(|_| "the offset request does not decode")?;
        if header.op() > self.no_effect_through {
            self.record_marker(header, body);
        }
        Ok(())
    }

    /// Whether the unapplied ops include a purge, possibly in a hole of the log.
    pub(crate) fn has_unapplied_purge(&self) -> bool {
        self.unapplied.has_purge() || self.has_pending_purge && self.unapplied.restarts_offsets()
    }

    /// Recomputes `next_offset` from the last unapplied op. It is never below `committed_next`,
    /// unless a purge lies in between.
    pub(crate) fn recompute_next_offset(&mut self) {
        self.next_offset = match self.unapplied.last_next() {
            Some(next) if self.has_unapplied_purge() => next,
            Some(next) => next.max(self.committed_next),
            None => self.committed_next,
        };
    }

    /// Forgets the unapplied ops up to `op`, because the state now includes them.
    pub(crate) fn forget_through(&mut self, op: Op) {
        if self.unapplied.forget_through(op) {
            self.recompute_next_offset();
        }
    }
}

impl vsr::Plane for LogState {
    fn durability(&self, _prepare: &PrepareHeader) -> vsr::Durability {
        // If there is a prepare log, all ops go through it, even those with a weaker policy. An
        // acknowledgement also covers all earlier ops.
        if self.has_prepare_log() {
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
            self.stamp_times
                .on_stamped(meta.base_offset..self.next_offset, header.timestamp());
        } else {
            self.record_marker(header, body);
        }
    }

    fn accept(&mut self, prepare: &Message, source: vsr::Source) -> Result<(), &'static str> {
        let header = prepare.header::<PrepareHeader>();
        let accepted = match header.operation() {
            Operation::SendMessages => self.accept_batch(header, prepare.body(), source),
            Operation::StoreConsumerOffset | Operation::DeleteConsumerOffset => {
                self.accept_offset_request(header, prepare.body())
            }
            _ => Err("not an operation of a partition"),
        };
        if let Err(reason) = accepted
            && reason != OFFSET_MISMATCH
        {
            tracing::warn!(group = %header.group(), op = header.op().0, reason, "prepare refused");
        }
        accepted
    }

    fn truncated(&mut self, from: Op, removed: &[Message]) {
        for prepare in removed {
            let header = prepare.header::<PrepareHeader>();
            self.dedup.ended(header.client().0, header.request().0);
        }
        // The mutation keeps the next offset of the truncated ops.
        if vsr::mutated!(OffsetNotRewound) {
            return;
        }
        self.unapplied.truncate(from);
        self.recompute_next_offset();
    }

    /// Decides whether a request that leaves the replica's queue becomes a prepare.
    fn promote(&mut self, request: &FrameBuffer) -> vsr::Promotion {
        let header = RoutedRequestHeader::over(request.header_bytes());
        match self.check_offset_request(header, request.body()) {
            Ok(()) => vsr::Promotion::Prepare,
            Err(status) => vsr::Promotion::Deny(status),
        }
    }

    fn may_acknowledge(&self) -> bool {
        self.withheld_acks.are_allowed()
    }

    fn may_acknowledge_op(&self, op: Op) -> bool {
        let is_leased = |batch| self.lease.covers(batch);
        !self.has_memory_log() || self.unapplied.batch_at(op).is_none_or(is_leased)
    }

    /// Returns the offset jump with which a view begins if it may have lost ops.
    fn after_loss(&self, group: GroupId) -> Option<FrameBuffer> {
        let jump = self.lease.jump_from(self.next_offset)?;
        // The mutation omits the jump, so that new messages get the offsets of lost ones.
        (!vsr::mutated!(JumpIsOmitted)).then(|| jump.request_frame(group))
    }

    fn extent(&self) -> u64 {
        // Elections compare this number, so messages must not count if they are about to be purged,
        // or are what an interrupted install has left behind.
        if self.has_pending_purge || self.stored_messages.is_incomplete() {
            0
        } else {
            self.committed_next
        }
    }

    fn no_op(&self, group: GroupId) -> Option<FrameBuffer> {
        Some(Marker::NoOp.request_frame(group))
    }
}
