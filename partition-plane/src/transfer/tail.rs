//! A segment that is longer in the offer: appending its staged tail to the part that is here.

use biplane_journal::{Chunk, DiskCompletion, DiskOp, DiskPath, DiskReply};

use crate::format::paths::{self, Paths};
use crate::format::segments::Segment;
use crate::format::staged::Staged;

/// Bytes that are copied at once.
const BLOCK_BYTES: u64 = 8 << 20;

/// The copy of the tail of one file, as a sequence of disk operations.
#[derive(Debug)]
pub(super) struct Tail {
    /// Start of the segment.
    pub(super) base: u64,
    pub(super) from: DiskPath,
    to: DiskPath,
    /// Bytes of the file that were here, and those that are staged.
    kept: u64,
    staged: u64,
    /// Staged bytes that are written, or that `read` has.
    copied: u64,
    read: Option<Vec<u8>>,
}

impl Tail {
    /// Those of the log and of the index.
    pub(super) fn both(
        own: &Segment,
        staged: &Staged,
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

    /// The next operation, once the one before has succeeded; `None` at the end.
    pub(super) fn next(&mut self) -> Option<DiskOp> {
        let len = BLOCK_BYTES.min(self.staged - self.copied);
        let Some(mut bytes) = self.read.take() else {
            let path = self.from.clone();
            let (offset, len) = (self.copied, len as u32);
            return (len > 0).then_some(DiskOp::Read { path, offset, len });
        };
        // What the disk has lost since it was verified is found and repaired like any damage.
        bytes.resize(len as usize, 0);
        let position = self.kept + self.copied;
        self.copied += len;
        // Each write is synced, because only that write is repeated if the sync fails.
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
