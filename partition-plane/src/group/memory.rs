//! Measures a group's memory by the reason for which it is kept, and frees it on request. The host
//! uses both to keep all partitions within one memory budget.

use biplane_wire::{Message, Operation, PrepareHeader};

use super::Group;
use crate::clients::decryption;
use crate::format::marker::Marker;
use crate::format::own_request::SERVER_REQUEST_TOKEN;
use crate::format::poll::Start;
use crate::node::context::Context;
use crate::node::io::PollQuery;
use crate::storage::wal::FULL_DISK_BYTES;

/// Bytes in the memory of one group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryUse {
    /// Writes that [wait](crate::Terms::wait_ticks) for admission.
    pub waiting: usize,
    /// Prepares that are not applied yet.
    pub uncommitted: usize,
    /// Applied prepares that are not in the segments yet, without [`Self::held`].
    pub unflushed: usize,
    /// Applied prepares whose flush is [deferred](crate::RecoveryOptions::hold_ticks).
    pub held: usize,
    /// Flushed prepares that are cached for journal repair and for polls of the newest messages.
    pub cached: usize,
    /// The last applied prepare once it is in the segments. An election needs it, so only a later
    /// op frees it.
    pub last: usize,
    /// Timestamp of the oldest cached prepare, in microseconds.
    pub cached_since: Option<u64>,
    /// Applied prepares that only the prepare log keeps in memory, and that log's list of its
    /// records.
    pub logged: usize,
    /// The index of the active segment, and the bytes that polls have read ahead.
    pub for_polls: usize,
}

/// The kinds of memory that eviction cannot free, but [`release`](crate::PartitionPlane::release)
/// can.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kept {
    /// Frees [`MemoryUse::logged`] by a checkpoint, or [`MemoryUse::held`] by a flush if that is
    /// larger.
    Logged,
    /// Frees [`MemoryUse::last`]. The primary commits a no-op, after which all replicas can evict
    /// the batch.
    Last,
    /// Frees [`MemoryUse::for_polls`] at once.
    ForPolls,
}

/// Where a poll would find its first message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum PollSource {
    /// Nowhere: the reply is empty.
    Nothing,
    /// In memory, so it is answered at once.
    Memory,
    /// On disk, or the reply comes later for another reason: the group does not run yet, or the
    /// reply is so large that it is decrypted in several steps, to avoid blocking the thread.
    Disk,
}

impl Group {
    pub(crate) fn poll_source(&self, query: &PollQuery, cx: &Context) -> PollSource {
        let state = &self.part.state;
        let is_encrypted = cx.options.cipher.is_some();
        match self.part.poll_start(query, state.last_committed_offset()) {
            Start::Nothing => PollSource::Nothing,
            start
                if is_encrypted && decryption::needs_several_pieces(state, start, query.count) =>
            {
                PollSource::Disk
            }
            Start::Offset(at) if state.resident_offsets().contains(&at) => PollSource::Memory,
            Start::Timestamp(at) if state.has_timestamp_in_memory(at) => PollSource::Memory,
            _ => PollSource::Disk,
        }
    }

    pub(crate) fn memory_use(&self) -> MemoryUse {
        let state = &self.part.state;
        let replica = &self.part.replica;
        let held = self.storage.deferred.bytes(&self.part);
        // While the flush is still deferred, all unflushed ops are deferred ones.
        let unflushed = if self.storage.deferred.is_waiting() {
            held
        } else {
            self.part
                .unwritten_ops()
                .map(|entry| entry.message.size())
                .sum()
        };
        let last = state.resident.back().filter(|_| unflushed == 0);
        let last = last.map_or(0, |entry| entry.message.size());
        let cached = state.resident_bytes - unflushed - last;
        let oldest = state.resident.front().filter(|_| cached > 0);
        MemoryUse {
            waiting: self.write_queues.bytes(),
            uncommitted: replica.unapplied_bytes(),
            unflushed: unflushed.saturating_sub(held),
            held: held.min(unflushed) + self.storage.deferred.tail_log_bytes(),
            cached,
            last: if state.resident.is_empty() {
                self.last_applied().map_or(0, Message::size)
            } else {
                last
            },
            logged: self.storage.log.memory(&self.part),
            for_polls: self.polls.memory() + size_of_val(&self.part.segments.active().index[..]),
            cached_since: oldest.map(|entry| entry.timestamp),
        }
    }

    fn last_applied(&self) -> Option<&Message> {
        self.part.replica.log().get(self.part.replica.commit_min())
    }

    /// Reports to the host the memory that a start or an install has loaded from disk.
    pub(super) fn report_loaded_memory(&self, cx: &mut Context) {
        let held = self.memory_use();
        let bytes = held.uncommitted + held.held + held.last + held.logged + held.for_polls;
        if bytes > 0 {
            cx.record_loaded(self.part.id(), bytes);
        }
    }

    pub(crate) fn free_memory(&mut self, kept: Kept, cx: &mut Context) {
        match kept {
            Kept::Logged if self.memory_use().held > self.storage.log.memory(&self.part) => {
                self.storage.deferred.release()
            }
            // Asks the prepare log to checkpoint soon.
            Kept::Logged => self.storage.log.want_memory(),
            // If this is refused, it is proposed again when the host asks again.
            Kept::Last if self.may_commit_no_op(cx) => self.propose_no_op(cx),
            Kept::Last => return,
            Kept::ForPolls => {
                self.polls.free_memory();
                // A rebuild of the index file takes its newest entries from the index in memory.
                if self.segment_repair.is_none() {
                    let segments = &mut self.part.segments;
                    segments.trim_index(segments.active().start);
                }
            }
        }
        self.settle(cx);
    }

    /// On a full disk, commits a no-op behind a large last batch. A prepare log keeps its last op,
    /// and no send will follow to replace it.
    pub(super) fn free_last_logged_batch(&mut self, cx: &mut Context) {
        let is_large = |last: &Message| last.size() as u64 >= FULL_DISK_BYTES;
        if self.part.state.has_prepare_log()
            && !cx.is_closed_to_writes
            && self.last_applied().is_some_and(is_large)
            && self.may_commit_no_op(cx)
        {
            self.propose_no_op(cx);
            self.advance_log(cx);
        }
    }

    fn propose_no_op(&mut self, cx: &mut Context) {
        let request = Marker::NoOp.request_frame(self.part.id());
        let _ = self.part.admit(SERVER_REQUEST_TOKEN, request, cx);
    }

    /// Whether the primary may commit a no-op to free its last prepare. That prepare must be a
    /// batch: a roll marker acts only on a batch that directly follows it, so a no-op in between
    /// would cancel the roll.
    fn may_commit_no_op(&self, cx: &Context) -> bool {
        let is_batch =
            |last: &Message| last.header::<PrepareHeader>().operation() == Operation::SendMessages;
        // Peers understand a no-op marker if they understand drop markers. A single node has no
        // peers to consider.
        (cx.retention.uses_drop_markers || !cx.has_peers())
            && self.accepts_requests()
            && !self.offers.is_queueing_writes()
            && self.part.has_applied_whole_log()
            && self.last_applied().is_some_and(is_batch)
    }

    /// Frees the oldest cached prepare; returns its size and the timestamp of the next one.
    pub(crate) fn evict_cached(&mut self, cx: &mut Context) -> Option<(usize, u64)> {
        let resident = &self.part.state.resident;
        let evicted = (resident.front()?.message.size(), resident.get(1)?.timestamp);
        let op = self.part.evict_oldest(cx)?;
        self.part.replica.log_mut().evict_through(op);
        Some(evicted)
    }
}
