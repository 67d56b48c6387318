//! Appends the staged tail of a segment to the local file during an install. If the peer's segment
//! is only longer than the local one, a state transfer pulls just the missing end, the *tail*, into
//! a staging file. This has nothing to do with the tail log.

use biplane_journal::{Chunk, DiskCompletion, DiskOp, DiskPath, DiskReply, ReadBytes};

use crate::format::paths::{self, Paths};
use crate::format::segments::Segment;
use crate::format::staged::StagedSegment;
use crate::node::context::Context;
use crate::node::limits::transfer_memory::CopyBlock;

/// The copy of one file's tail, as alternating reads and writes.
#[derive(Debug)]
pub(super) struct TailCopy {
    /// The start offset of the segment.
    pub(super) base: u64,
    pub(super) from: DiskPath,
    to: DiskPath,
    /// The length of the local file before the copy.
    kept: u64,
    /// The number of staged bytes to append.
    staged: u64,
    /// The number of staged bytes whose write has been issued.
    copied: u64,
    /// The memory of the block that is being read or written.
    block: Option<CopyBlock>,
    /// The bytes of the last read, until their write is issued.
    read: Option<ReadBytes>,
}

impl TailCopy {
    /// Returns the copies for a segment's log file, which has its batches, and for its index file.
    /// `own` is the local segment, and `staged` describes the segment with the fetched tail.
    pub(super) fn both(
        own: &Segment,
        staged: &StagedSegment,
        paths: &Paths,
    ) -> impl Iterator<Item = Self> {
        let base = own.start;
        let sizes = [
            (own.size, staged.log_bytes()),
            (own.index_size, staged.segment.index_size),
        ];
        let files = paths.staged(base).into_iter().zip(paths.segment(base));
        files
            .zip(sizes)
            .map(move |((from, to), (kept, staged))| Self {
                base,
                from,
                to,
                kept,
                staged,
                copied: 0,
                block: None,
                read: None,
            })
    }

    /// Returns the next disk op, or `None` at the end. The previous op must have succeeded.
    pub(super) fn next(&mut self, cx: &Context) -> Option<DiskOp> {
        if let (Some(read), Some(block)) = (self.read.take(), &self.block) {
            let position = self.kept + self.copied;
            self.copied += block.bytes as u64;
            let mut data = vec![Chunk::Bytes(read.as_bytes().into())];
            // Pad a short read. Bytes that the disk has lost since they were verified are later
            // found and repaired like any other damage.
            if read.len() < block.bytes {
                data.push(Chunk::from(vec![0; block.bytes - read.len()]));
            }
            // Each write is synced. A failed sync may lose all unsynced bytes, and only the request
            // that failed is repeated.
            return Some(paths::write(self.to.clone(), position, data, true));
        }
        // The last block is written, so its memory is free for the next one.
        self.block = None;
        let left = Some(self.staged - self.copied).filter(|left| *left > 0)?;
        let memory = cx.budgets.transfer_memory(&cx.options);
        let block = cx.budgets.tail_copies.reserve(left, memory);
        Some(DiskOp::Read {
            path: self.from.clone(),
            offset: self.copied,
            len: self.block.insert(block).bytes as u32,
        })
    }

    pub(super) fn on_success(&mut self, done: &DiskCompletion) {
        if let Ok(DiskReply::Data(bytes)) = &done.result {
            self.read = Some(bytes.clone());
        }
    }
}
