//! The messages that one read returns, and the batches in which they are sent on.

use std::ops::ControlFlow;

use biplane_partition_plane::cipher::GROWTH;
use biplane_wire::batch::{BATCH_HEADER_SIZE, FRAME_HEADER_SIZE};
use biplane_wire::{BatchBuilder, Batches, Message, Verify, xxh3};

use crate::tools::connect::{Error, Outcome};

/// The longest time between the origin timestamps of one batch, in microseconds.
const ORIGIN_SPAN_MAX: u64 = u32::MAX as u64;

/// One stored message.
#[derive(Clone, Copy)]
pub(super) struct Record<'a> {
    pub(super) offset: u64,
    id: u128,
    origin_timestamp: u64,
    payload: &'a [u8],
    user_headers: &'a [u8],
}

/// What a message and its copy have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Fingerprint(u128, u64, u64, u64);

impl Record<'_> {
    pub(super) fn fingerprint(&self) -> Fingerprint {
        let (payload, headers) = (xxh3(self.payload), xxh3(self.user_headers));
        Fingerprint(self.id, self.origin_timestamp, payload, headers)
    }

    /// Its size in a batch of a target that encrypts, which is the larger one.
    fn size(&self) -> usize {
        FRAME_HEADER_SIZE + self.payload.len() + self.user_headers.len() + 2 * GROWTH
    }
}

enum Storage {
    /// A reply, and where its batches begin in its body.
    Reply(Message, usize),
    Owned(Vec<u8>),
}

/// Stored batches whose layout has been checked.
pub(super) struct Page {
    storage: Storage,
    /// The batches may begin with messages below this offset, which do not count.
    from: u64,
    /// The offset after the last message, or `from` if there is none.
    pub(super) next: u64,
}

/// Messages with consecutive offsets at the source, as one batch for the target.
pub(super) struct Batch {
    /// The source's offset of the first message.
    pub(super) first: u64,
    pub(super) count: u32,
    pub(super) payload_bytes: u64,
    pub(super) bytes: Vec<u8>,
}

impl Page {
    pub(super) fn of_reply(reply: Message, head_size: usize, from: u64) -> Outcome<Self> {
        Self::checked(Storage::Reply(reply, head_size), from)
    }

    pub(super) fn of_batches(batches: Vec<u8>, from: u64) -> Outcome<Self> {
        Self::checked(Storage::Owned(batches), from)
    }

    fn checked(storage: Storage, from: u64) -> Outcome<Self> {
        let mut page = Self {
            storage,
            from,
            next: from,
        };
        let mut last = None;
        for batch in Batches::new(page.bytes(), Verify::Layout) {
            let batch = batch.map_err(|error| Error::Protocol(error.to_string()))?;
            for offset in batch.frames().map(|frame| batch.offset_of(&frame)) {
                // A producer numbers the messages of its batch, and no server checks that.
                if last.replace(offset) >= Some(offset) {
                    return Err(format!("the offsets do not ascend at offset {offset}").into());
                }
            }
        }
        page.next = last.map_or(from, |last| from.max(last.saturating_add(1)));
        Ok(page)
    }

    /// Leaves out the messages below `from`.
    pub(super) fn starting_at(self, from: u64) -> Self {
        let next = self.next.max(from);
        Self { from, next, ..self }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        match &self.storage {
            Storage::Reply(reply, head_size) => reply.body().get(*head_size..).unwrap_or_default(),
            Storage::Owned(batches) => batches,
        }
    }

    pub(super) fn records(&self) -> impl Iterator<Item = Record<'_>> {
        let batches = Batches::new(self.bytes(), Verify::Layout).flatten();
        let records = batches.flat_map(|batch| {
            let header = batch.header();
            batch.frames().map(move |frame| Record {
                offset: batch.offset_of(&frame),
                id: frame.header.id(),
                origin_timestamp: header
                    .origin_timestamp()
                    .wrapping_add(frame.header.timestamp_delta().into()),
                payload: frame.payload,
                user_headers: frame.user_headers,
            })
        });
        records.skip_while(|record| record.offset < self.from)
    }

    pub(super) fn first(&self) -> Option<Record<'_>> {
        self.records().next()
    }

    /// Passes the messages to `take` in batches of at most `bytes_max`, unless one message is
    /// larger. A batch also ends at a gap in the offsets, because the checkpoint changes there.
    pub(super) fn repack(
        &self,
        bytes_max: usize,
        mut take: impl FnMut(Batch) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let mut records = self.records().peekable();
        while let Some(&first) = records.peek() {
            let mut builder = BatchBuilder::with_capacity(bytes_max.min(self.bytes().len()));
            let (mut earliest, mut latest) = (first.origin_timestamp, first.origin_timestamp);
            let (mut size, mut payload_bytes) = (BATCH_HEADER_SIZE, 0);
            while let Some(record) = records.peek() {
                earliest = earliest.min(record.origin_timestamp);
                latest = latest.max(record.origin_timestamp);
                size += record.size();
                let fits = size <= bytes_max
                    && latest - earliest <= ORIGIN_SPAN_MAX
                    && record.offset - first.offset == builder.len() as u64;
                if !fits && !builder.is_empty() {
                    break;
                }
                let (id, origin) = (record.id, record.origin_timestamp);
                let pushed = builder.push(id, origin, record.payload, record.user_headers);
                pushed.expect("the message has been in a batch before");
                payload_bytes += record.payload.len() as u64;
                records.next();
            }
            take(Batch {
                first: first.offset,
                count: builder.len() as u32,
                payload_bytes,
                bytes: builder.finish().expect("the span of origins was checked"),
            })?;
        }
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use biplane_wire::stamp_batch;

    use super::*;

    /// One stored batch for each offset, origin timestamp and payload size.
    fn page(messages: &[(u64, u64, usize)], from: u64) -> Outcome<Page> {
        let stored = messages.iter().flat_map(|&(offset, origin, size)| {
            let mut builder = BatchBuilder::new();
            let payload = vec![offset as u8; size];
            builder.push(offset.into(), origin, &payload, b"h").unwrap();
            let mut batch = builder.finish().unwrap();
            stamp_batch(&mut batch, 0, offset, 1).unwrap();
            batch
        });
        Page::of_batches(stored.collect(), from)
    }

    #[test]
    fn a_batch_ends_at_a_gap_at_its_size_and_at_the_span_of_origins() {
        let span = ORIGIN_SPAN_MAX;
        let messages = [
            (0, 0, 1),
            (1, span + 5, 1),
            (2, 5, 1),
            (3, 4, 1),
            (9, 4, 1),
            (10, 4, 5000),
            (11, 4, 1),
        ];
        let page = page(&messages, 1).unwrap();
        let (mut runs, mut copies) = (Vec::new(), Vec::new());
        let _ = page.repack(1000, |batch| {
            biplane_wire::Batch::decode(&batch.bytes, Verify::Checksums).unwrap();
            runs.push((batch.first, batch.count));
            let copy = Page::of_batches(batch.bytes, 0).unwrap();
            copies.extend(copy.records().map(|record| record.fingerprint()));
            ControlFlow::Continue(())
        });
        assert_eq!(runs, [(1, 2), (3, 1), (9, 1), (10, 1), (11, 1)]);
        let originals = page.records().map(|record| record.fingerprint());
        assert_eq!(copies, Vec::from_iter(originals));
        assert_eq!(page.next, 12);
    }

    #[test]
    fn offsets_that_repeat_are_refused() {
        assert!(page(&[(4, 0, 1), (4, 0, 1)], 0).is_err());
    }
}
