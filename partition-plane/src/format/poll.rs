//! Selects the messages that a poll returns (spec chapter 06 section 11): where it starts, which
//! messages of which batches it includes, and how a partly included batch is rewritten.
//!
//! It performs no I/O, so that polls from memory and from disk follow the same rules. The caller
//! offers the batches to a [`Selection`] one by one, in offset order.

use std::ops::Range;
use std::sync::Arc;

use biplane_journal::ReadBytes;
use biplane_wire::{Batch, Verify};

use crate::format::batch;
use crate::format::poll_reply::{BodyPart, PollOrigin, PollReply};
use crate::format::segments::BatchMeta;

/// Size of the prefix of a poll body: partition id, current offset (that of the partition's last
/// committed message) and message count.
pub(crate) const PREFIX_BYTES: usize = 16;

/// Where a poll starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    /// At this offset.
    Offset(u64),
    /// At the first batch appended at or after this time, in microseconds.
    Timestamp(u64),
    /// At the oldest message.
    First,
    /// So that the newest message is the last one returned.
    Last,
    /// After the consumer's stored offset.
    Next,
}

/// The start of a poll, once its strategy has been applied to the partition's current offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// Nothing can be returned.
    Nothing,
    /// From this offset on, or from the oldest retained message if retention has removed it.
    Offset(u64),
    /// From the first batch with at least this base timestamp.
    Timestamp(u64),
}

/// Resolves a strategy. `committed` is the offset of the last committed message, and `stored` is
/// the consumer's stored offset.
pub fn resolve(
    strategy: Strategy,
    count: u32,
    committed: Option<u64>,
    stored: Option<u64>,
) -> Start {
    let Some(committed) = committed else {
        return Start::Nothing;
    };
    if count == 0 {
        return Start::Nothing;
    }
    let start = match strategy {
        Strategy::Timestamp(timestamp) => return Start::Timestamp(timestamp),
        Strategy::Offset(offset) => offset,
        Strategy::First => 0,
        Strategy::Last => committed.saturating_sub(u64::from(count) - 1),
        Strategy::Next => match stored.map(|stored| stored.checked_add(1)) {
            None => 0,
            Some(Some(next)) => next,
            Some(None) => return Start::Nothing,
        },
    };
    if start > committed {
        Start::Nothing
    } else {
        Start::Offset(start)
    }
}

/// Encodes the prefix of a poll body.
pub fn prefix(partition: u32, current_offset: u64, count: u32) -> [u8; PREFIX_BYTES] {
    biplane_wire::response::PolledMessages::head(partition, current_offset, count)
}

/// Whether a [`Selection`] wants more batches after the one that was just offered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Taken {
    /// Offer the next batch.
    More,
    /// The selection is complete, or cannot continue without leaving out messages.
    Done,
}

/// A batch whose bytes a reply can share without copying them.
pub trait BatchSource {
    /// Returns the batch's bytes.
    fn bytes(&self) -> &[u8];
    /// Returns the whole batch as a part of a reply.
    fn whole(&self) -> BodyPart;
    /// Returns a range of the batch's bytes as a part of a reply.
    fn range(&self, range: Range<usize>) -> Option<BodyPart>;
}

/// A batch that was read from a segment into a shared buffer.
pub(crate) struct ReadSource(pub(crate) ReadBytes);

impl BatchSource for ReadSource {
    fn bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    fn whole(&self) -> BodyPart {
        BodyPart::Read(self.0.clone())
    }

    fn range(&self, range: Range<usize>) -> Option<BodyPart> {
        self.0.slice(range).map(BodyPart::Read)
    }
}

/// The messages that a poll has collected so far. Their offsets are contiguous, except where the
/// caller reports a gap.
#[derive(Debug)]
pub struct Selection {
    start: Start,
    /// The highest offset that may be returned.
    ceiling: u64,
    /// The most messages to collect.
    wanted: u32,
    next: Option<u64>,
    /// The offset of the last message collected.
    last: Option<u64>,
    parts: Vec<BodyPart>,
    bytes: usize,
    bytes_max: usize,
    /// A strict size limit, which may split a batch, and the number of messages that are returned
    /// regardless of it.
    strict_limit: Option<(usize, u32)>,
    count: u32,
}

impl Selection {
    /// Starts a selection of at most `count` messages up to offset `ceiling`. It adds no further
    /// batch once it has `bytes_max` bytes.
    pub fn new(start: Start, count: u32, ceiling: u64, bytes_max: usize) -> Self {
        let wanted = if start == Start::Nothing { 0 } else { count };
        Self {
            start,
            ceiling,
            wanted,
            next: None,
            last: None,
            parts: Vec::new(),
            bytes: 0,
            bytes_max,
            strict_limit: None,
            count: 0,
        }
    }

    /// Limits the selection to `bytes`, except that it may always include `count_min` messages.
    pub(crate) fn strict_limit(&mut self, bytes: usize, count_min: u32) {
        self.strict_limit = Some((bytes, count_min));
    }

    /// Returns how many messages of `batch`, after the first `skip`, fit within the strict limit.
    /// Returns `None` if all do.
    fn fitting(&self, batch: &[u8], skip: u64) -> Option<u32> {
        let (limit, count_min) = self
            .strict_limit
            .filter(|it| self.bytes + batch.len() > it.0)?;
        let (batch, _) = Batch::decode_prefix(batch, Verify::Layout).ok()?;
        let mut bytes = self.bytes + batch::BATCH_HEADER;
        let fit = batch.frames().skip(skip as usize).position(|frame| {
            bytes += frame.bytes.len();
            bytes > limit
        })?;
        Some((fit as u32).max(count_min.saturating_sub(self.count)))
    }

    /// Whether nothing more can be added.
    pub fn is_full(&self) -> bool {
        self.count >= self.wanted
            || self.bytes >= self.bytes_max
            || self.next.is_some_and(|next| next > self.ceiling)
    }

    /// Returns the number of messages collected.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Returns the offset after the last message collected.
    pub fn next_offset(&self) -> Option<u64> {
        self.next
    }

    /// Returns where the caller should search for the next batch.
    pub(crate) fn looking_for(&self) -> Start {
        self.next.map_or(self.start, Start::Offset)
    }

    /// Skips a gap: there are no more messages to collect below `offset`.
    pub(crate) fn skip_to(&mut self, offset: u64) {
        self.next = self.next.map(|next| next.max(offset));
    }

    /// Adds the wanted messages of a batch, which must come after every batch offered before.
    /// `meta` has the batch's offsets and timestamp, and `source` its bytes.
    pub fn offer(&mut self, meta: &BatchMeta, source: &impl BatchSource) -> Taken {
        if self.is_full() || meta.base_offset > self.ceiling {
            return Taken::Done;
        }
        let skip = match self.looking_for() {
            Start::Nothing => return Taken::Done,
            Start::Timestamp(timestamp) if meta.base_timestamp < timestamp => return Taken::More,
            Start::Timestamp(_) => 0,
            Start::Offset(offset) if meta.next_offset() <= offset => return Taken::More,
            Start::Offset(offset) => offset.saturating_sub(meta.base_offset),
        };
        if self.next.is_some_and(|next| meta.base_offset > next) {
            return Taken::Done;
        }
        if let Some(fit) = self.fitting(source.bytes(), skip) {
            self.wanted = self.wanted.min(self.count + fit);
            if fit == 0 {
                return Taken::Done;
            }
        }
        let below_ceiling = self.ceiling - meta.base_offset;
        let available = u64::from(meta.count).min(below_ceiling.saturating_add(1)) - skip;
        let take = u32::try_from(available)
            .unwrap_or(u32::MAX)
            .min(self.wanted - self.count);
        if skip == 0 && take == meta.count {
            self.parts.push(source.whole());
            self.bytes += source.bytes().len();
        } else if self
            .cut(source, u32::try_from(skip).unwrap_or(u32::MAX), take)
            .is_none()
        {
            // The batch is malformed. Return what precedes it, and do not skip it silently.
            return Taken::Done;
        }
        self.count += take;
        self.next = Some(meta.base_offset + skip + u64::from(take));
        self.last = self.next.map(|next| next - 1);
        if self.is_full() {
            Taken::Done
        } else {
            Taken::More
        }
    }

    /// Adds `take` messages of a batch, after the first `skip`, under a rewritten batch header.
    fn cut(&mut self, source: &impl BatchSource, skip: u32, take: u32) -> Option<()> {
        let slice = batch::slice(source.bytes(), skip, take)?;
        if slice.count != take {
            return None;
        }
        self.bytes += slice.header.len() + slice.frames.len();
        let frames = source.range(slice.frames)?;
        self.parts.push(BodyPart::Bytes(Arc::from(slice.header)));
        self.parts.push(frames);
        Some(())
    }

    /// Removes and returns the batches collected so far. The caller must put them back into the
    /// reply.
    pub(crate) fn take_parts(&mut self) -> Vec<BodyPart> {
        std::mem::take(&mut self.parts)
    }

    /// Builds the reply.
    pub fn finish(self, partition: u32, current_offset: u64) -> PollReply {
        let head = prefix(partition, current_offset, self.count);
        let mut body = Vec::with_capacity(1 + self.parts.len());
        body.push(BodyPart::Bytes(Arc::from(head)));
        body.extend(self.parts);
        let last_offset = self.last;
        let body_len = PREFIX_BYTES + self.bytes;
        PollReply {
            status: 0,
            body,
            body_len,
            count: self.count,
            last_offset,
            origin: PollOrigin::default(),
        }
    }
}

impl PollReply {
    /// Returns a successful reply without messages.
    pub fn empty(partition: u32, current_offset: u64) -> Self {
        Selection::new(Start::Nothing, 0, 0, 0).finish(partition, current_offset)
    }

    /// Returns an error reply with `status`.
    pub fn refused(status: u32) -> Self {
        Self {
            status,
            body: Vec::new(),
            body_len: 0,
            count: 0,
            last_offset: None,
            origin: PollOrigin::default(),
        }
    }
}

#[cfg(test)]
mod tests;
