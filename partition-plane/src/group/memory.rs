//! The prepares that a group holds in memory, by what keeps them there.

use super::Group;
use crate::format::poll::Start;
use crate::node::context::Context;
use crate::node::io::PollQuery;

/// Bytes of prepares in the memory of one group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryUse {
    /// Not applied yet.
    pub uncommitted: usize,
    /// Applied, and not in the segments yet.
    pub unflushed: usize,
    /// In the segments, and kept for repair and for readers of the tail.
    pub cached: usize,
    /// The last applied prepare once it is in the segments. An election needs it, so it stays.
    pub last: usize,
    /// Timestamp of the oldest cached prepare, in microseconds.
    pub cached_since: Option<u64>,
}

/// Where a poll would find its first message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum PollSource {
    /// Nowhere: the reply is empty.
    Nothing,
    /// In memory, so it is answered at once.
    Memory,
    /// On disk, or the group does not run yet.
    Disk,
}

impl Group {
    pub(crate) fn poll_source(&self, query: &PollQuery) -> PollSource {
        let state = &self.part.state;
        match self.part.poll_start(query, state.committed()) {
            Start::Nothing => PollSource::Nothing,
            Start::Offset(at) if state.resident_offsets().contains(&at) => PollSource::Memory,
            Start::Timestamp(at) if state.is_time_resident(at) => PollSource::Memory,
            _ => PollSource::Disk,
        }
    }

    pub(crate) fn memory_use(&self) -> MemoryUse {
        let (state, replica) = (&self.part.state, &self.part.replica);
        let on_disk = self.part.resident_on_disk();
        let unflushed = state.resident.range(on_disk..);
        let unflushed: usize = unflushed.map(|entry| entry.message.size()).sum();
        let last = state.resident.back().filter(|_| unflushed == 0);
        let last = last.map_or(0, |entry| entry.message.size());
        let cached = state.resident_bytes - unflushed - last;
        let oldest = state.resident.front().filter(|_| cached > 0);
        MemoryUse {
            uncommitted: replica.unapplied_bytes(),
            unflushed,
            cached,
            last,
            cached_since: oldest.map(|entry| entry.timestamp),
        }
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
