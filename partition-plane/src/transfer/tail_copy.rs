//! Appends the staged tail of a segment to the local file during an install. If the peer's segment
//! is only longer than the local one, a state transfer pulls just the missing end, the *tail*, into
//! a staging file. This has nothing to do with the tail log.

use biplane_journal::{Chunk, DiskCompletion, DiskOp, DiskPath, DiskReply};

use crate::format::paths::{self, Paths};
use crate::format::segments::Segment;
use crate::format::staged::StagedSegment;

/// The number of bytes that are copied at once.
const BLOCK_BYTES: u64 = 8 << 20;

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
    /// The bytes of the last read, until they are written.
    read: Option<Vec<u8>>,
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
                read: None,
            })
    }

    /// Returns the next disk op, or `None` at the end. The previous op must have succeeded.
    pub(super) fn next(&mut self) -> Option<DiskOp> {
        let len = BLOCK_BYTES.min(self.staged - self.copied);
        let Some(mut bytes) = self.read.take() else {
            let path = self.from.clone();
            let offset = self.copied;
            let len = len as u32;
            return (len > 0).then_some(DiskOp::Read { path, offset, len });
        };
        // Pad a short read. Bytes that the disk has lost since they were verified are later found
        // and repaired like any other damage.
        bytes.resize(len as usize, 0);
        let position = self.kept + self.copied;
        self.copied += len;
        // Each write is synced. A failed sync may lose all unsynced bytes, and only the request
        // that failed is repeated.
        Some(paths::write(
            self.to.clone(),
            position,
            vec![Chunk::from(bytes)],
            true,
        ))
    }

    pub(super) fn on_success(&mut self, done: &DiskCompletion) {
        if let Ok(DiskReply::Data(bytes)) = &done.result {
            self.read = Some(bytes.as_bytes().to_vec());
        }
    }
}
