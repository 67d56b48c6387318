//! An applied op that is still in memory. Flushes, polls of its messages and the repair of a peer's
//! log all use this one copy of the prepare.

use std::collections::VecDeque;
use std::ops::Range;

use biplane_wire::{Message, Op, Operation, PrepareHeader, prefetch};

use crate::format::poll::BatchSource;
use crate::format::poll_reply::BodyPart;
use crate::format::segments::BatchMeta;

/// An applied prepare and its range of offsets. For an offset jump, the range is the skipped
/// offsets. For any other op without messages, both ends are the partition's next offset, so that a
/// sequence of entries can be searched by offset.
#[derive(Debug, Clone)]
pub(crate) struct Resident {
    /// Its op.
    pub(crate) op: Op,
    /// Offset of its first message.
    pub(crate) base_offset: u64,
    /// Offset after its last message.
    pub(crate) next_offset: u64,
    /// Timestamp of the prepare, in microseconds.
    pub(crate) timestamp: u64,
    /// Whether it follows a roll marker, and so starts a new segment.
    pub(crate) begins_segment: bool,
    /// The prepare.
    pub(crate) message: Message,
}

impl Resident {
    /// The number of its messages.
    pub(crate) fn count(&self) -> u64 {
        match self.skipped_offsets() {
            Some(_) => 0,
            None => self.next_offset - self.base_offset,
        }
    }

    /// Returns the offsets that it skips, if it is a jump.
    pub(crate) fn skipped_offsets(&self) -> Option<Range<u64>> {
        let is_batch =
            || self.message.header::<PrepareHeader>().operation() == Operation::SendMessages;
        (self.next_offset > self.base_offset && !is_batch())
            .then_some(self.base_offset..self.next_offset)
    }

    /// Describes its batch.
    pub(crate) fn meta(&self) -> BatchMeta {
        BatchMeta {
            base_offset: self.base_offset,
            base_timestamp: self.timestamp,
            count: u32::try_from(self.count()).unwrap_or(u32::MAX),
            len: self.message.body().len() as u64,
        }
    }

    /// Prefetches the oldest of `ops`, which are evicted next, and whose memory new prepares then
    /// reuse. A frame is two pointers away from its entry, so each eviction follows one more.
    pub(crate) fn prefetch_evictions(ops: &VecDeque<Self>) {
        if ops.len() > 2 {
            prefetch::value(&ops[2]);
            prefetch::handle(&ops[1].message);
            prefetch::frame(&ops[0].message);
        }
    }
}

/// Lets a poll's reply share the batch in a prepare's body without copying it.
pub(crate) struct MessageSource<'a>(pub(crate) &'a Message);

impl BatchSource for MessageSource<'_> {
    fn bytes(&self) -> &[u8] {
        self.0.body()
    }

    fn whole(&self) -> BodyPart {
        BodyPart::Body(self.0.clone())
    }

    fn range(&self, range: Range<usize>) -> Option<BodyPart> {
        self.0.body().get(range.clone())?;
        Some(BodyPart::BodyRange(self.0.clone(), range))
    }
}
