//! A segment that is longer in the offer: appending its staged tail to the part that is here, and
//! finding out why a tail did not fit.

use biplane_journal::{Chunk, DiskCompletion, DiskOp, DiskReply};

use biplane_state_transfer::SegmentPrefix;

use crate::format::paths::{self, Paths};
use crate::format::segments::Segment;

/// Bytes that are copied at once.
const BLOCK_BYTES: u64 = 8 << 20;

/// The copy of one tail, as a sequence of disk operations.
#[derive(Debug)]
pub(super) struct Tail {
    /// Start of the segment.
    pub(super) base: u64,
    /// Bytes of the segment that were here, and those that are staged.
    kept: u64,
    staged: u64,
    /// Staged bytes that are written, or that `read` has.
    copied: u64,
    read: Option<Vec<u8>>,
}

impl Tail {
    pub(super) fn new(base: u64, kept: u64, size: u64) -> Self {
        Self {
            base,
            kept,
            staged: size - kept,
            copied: 0,
            read: None,
        }
    }

    /// The next operation, once the one before has succeeded; `None` at the end.
    pub(super) fn next(&mut self, paths: &Paths) -> Option<DiskOp> {
        let len = BLOCK_BYTES.min(self.staged - self.copied);
        let Some(mut bytes) = self.read.take() else {
            let [path, _] = paths.staged(self.base);
            let (offset, len) = (self.copied, len as u32);
            return (len > 0).then_some(DiskOp::Read { path, offset, len });
        };
        // What the disk has lost since it was verified is found and repaired like any damage.
        bytes.resize(len as usize, 0);
        let position = self.kept + self.copied;
        self.copied += len;
        // Each write is synced, because only that write is repeated if the sync fails.
        Some(paths::write(
            paths.log(self.base),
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

/// Compares a segment here with the first bytes of one that is pulled whole. Its tail may also have
/// failed because the peer's copy was damaged.
#[derive(Debug)]
pub(super) struct Comparison {
    own: Option<u64>,
    theirs: SegmentPrefix,
    missing: u64,
}

impl Comparison {
    pub(super) fn with(own: &Segment) -> Self {
        Self {
            own: own.digest,
            theirs: SegmentPrefix::new(own.start),
            missing: own.size,
        }
    }

    pub(super) fn feed(&mut self, bytes: &[u8]) {
        let taken = self.missing.min(bytes.len() as u64);
        self.theirs.update(&bytes[..taken as usize]);
        self.missing -= taken;
    }

    pub(super) fn differs(&self) -> bool {
        self.own.is_some_and(|own| own != self.theirs.digest())
    }
}
