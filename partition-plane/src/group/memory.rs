//! What a group holds in memory, by what keeps it there.

use biplane_wire::{Message, Operation, PrepareHeader};

use super::Group;
use crate::clients::decryption;
use crate::format::marker::Marker;
use crate::format::own_request::OWN_TOKEN;
use crate::format::poll::Start;
use crate::node::context::Context;
use crate::node::io::PollQuery;

/// Bytes in the memory of one group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryUse {
    /// Writes that [wait](crate::Terms::wait_ticks) for admission.
    pub waiting: usize,
    /// Not applied yet.
    pub uncommitted: usize,
    /// Applied, and not in the segments yet, without [`Self::held`].
    pub unflushed: usize,
    /// Applied, and [held](crate::RecoveryOptions::hold_ticks) back from the segments.
    pub held: usize,
    /// In the segments, and kept for repair and for readers of the tail.
    pub cached: usize,
    /// The last applied prepare once it is in the segments. An election needs it, so only a later
    /// op frees it.
    pub last: usize,
    /// Timestamp of the oldest cached prepare, in microseconds.
    pub cached_since: Option<u64>,
    /// Applied prepares that only the prepare log keeps, and what it knows of its records.
    pub logged: usize,
    /// The index of the active segment, and what polls have read beyond their messages.
    pub for_polls: usize,
}

/// What no eviction frees, but [`release`](crate::PartitionPlane::release) does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kept {
    /// [`MemoryUse::logged`], by a checkpoint, or [`MemoryUse::held`] by a flush if that is more.
    Logged,
    /// [`MemoryUse::last`]. A primary commits a no-op, which makes the batch cache on all replicas.
    Last,
    /// [`MemoryUse::for_polls`], at once.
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
    /// messages are decrypted in pieces.
    Disk,
}

impl Group {
    pub(crate) fn poll_source(&self, query: &PollQuery, cx: &Context) -> PollSource {
        let state = &self.part.state;
        let is_encrypted = cx.options.cipher.is_some();
        match self.part.poll_start(query, state.committed()) {
            Start::Nothing => PollSource::Nothing,
            start if is_encrypted && decryption::takes_pieces(state, start, query.count) => {
                PollSource::Disk
            }
            Start::Offset(at) if state.resident_offsets().contains(&at) => PollSource::Memory,
            Start::Timestamp(at) if state.is_time_resident(at) => PollSource::Memory,
            _ => PollSource::Disk,
        }
    }

    pub(crate) fn memory_use(&self) -> MemoryUse {
        let (state, replica) = (&self.part.state, &self.part.replica);
        let held = self.storage.held.bytes(&self.part);
        let unflushed = match self.storage.held.is_waiting() {
            true => held,
            false => self
                .part
                .unwritten_ops()
                .map(|entry| entry.message.size())
                .sum(),
        };
        let last = state.resident.back().filter(|_| unflushed == 0);
        let last = last.map_or(0, |entry| entry.message.size());
        let cached = state.resident_bytes - unflushed - last;
        let oldest = state.resident.front().filter(|_| cached > 0);
        MemoryUse {
            waiting: self.lines.bytes(),
            uncommitted: replica.unapplied_bytes(),
            unflushed: unflushed.saturating_sub(held),
            held: held.min(unflushed) + self.storage.held.recorded_bytes(),
            cached,
            last: match state.resident.is_empty() {
                true => self.last_applied().map_or(0, Message::size),
                false => last,
            },
            logged: self.storage.log.memory(&self.part),
            for_polls: self.polls.memory() + size_of_val(&self.part.segments.active().index[..]),
            cached_since: oldest.map(|entry| entry.timestamp),
        }
    }

    fn last_applied(&self) -> Option<&Message> {
        self.part.replica.log().get(self.part.replica.commit_min())
    }

    /// After a start or an install.
    pub(super) fn note_loaded(&self, cx: &mut Context) {
        let held = self.memory_use();
        let bytes = held.uncommitted + held.held + held.last + held.logged + held.for_polls;
        if bytes > 0 {
            cx.note_loaded(self.part.id(), bytes);
        }
    }

    pub(crate) fn release(&mut self, kept: Kept, cx: &mut Context) {
        match kept {
            Kept::Logged if self.memory_use().held > self.storage.log.memory(&self.part) => {
                self.storage.held.release()
            }
            Kept::Logged => self.storage.log.want_memory(),
            Kept::Last if self.may_displace(cx) => {
                // Refused, it is proposed again when the host asks again.
                let _ = self
                    .part
                    .admit(OWN_TOKEN, Marker::NoOp.frame(self.part.id()), cx);
            }
            Kept::Last => return,
            Kept::ForPolls => {
                self.polls.free_memory();
                // An index that is being rebuilt takes its newest entries from there.
                if self.healing.is_none() {
                    let segments = &mut self.part.segments;
                    segments.trim_index(segments.active().start);
                }
            }
        }
        self.settle(cx);
    }

    /// A no-op follows only a batch: behind a roll marker it would cancel the roll.
    fn may_displace(&self, cx: &Context) -> bool {
        let is_batch =
            |last: &Message| last.header::<PrepareHeader>().operation() == Operation::SendMessages;
        (cx.retention.is_logged || !cx.is_replicated())
            && self.accepts_requests()
            && !self.offers.is_holding()
            && self.part.has_applied_log()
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
