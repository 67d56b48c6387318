//! Reading parts of a segment while recovery may block on the disk.

use std::ops::Range;

use biplane_journal::{DiskError, DiskErrorKind, DiskPath, DiskView};

use crate::format::batch::{self, BatchError, BatchHeader};
use crate::format::walk::Walk;

/// Base offset of a batch and its checksum: what tells it from another at the same offset.
pub(crate) type BatchMark = (u64, u64);

/// Marks kept of what a restarted replica has on disk: as many batches as a peer may still send
/// again.
pub(crate) const MARKS_MAX: usize = 4096;

/// Bytes asked of the disk at once.
pub(super) const WINDOW: usize = 1 << 20;
/// A disk loses or keeps the bytes of a sector together.
const SECTOR: u64 = 512;
/// A disk fails to read the bytes of a block together.
pub(crate) const BLOCK: u64 = 4096;

/// Appends `more` and keeps the last [`MARKS_MAX`].
pub(crate) fn extend_marks(marks: &mut Vec<BatchMark>, more: &[BatchMark]) {
    marks.extend_from_slice(more);
    marks.drain(..marks.len().saturating_sub(MARKS_MAX));
}

/// Adds the mark of the next batch; the oldest ones go when there are twice too many.
pub(crate) fn push_mark(marks: &mut Vec<BatchMark>, mark: BatchMark) {
    marks.push(mark);
    if marks.len() >= 2 * MARKS_MAX {
        marks.drain(..MARKS_MAX);
    }
}

/// Whether a failed read says that the medium is damaged, and not that the process lacks something.
pub(crate) fn is_medium_error(error: &DiskError) -> bool {
    const EIO: i32 = 5;
    const EBADMSG: i32 = 74;
    matches!(error.kind, DiskErrorKind::Io(Some(EIO | EBADMSG)))
}

/// Up to `len` bytes from `at`. A missing file has none, and unreadable blocks are zeros.
pub(super) fn read(
    view: &dyn DiskView,
    path: &DiskPath,
    at: u64,
    len: u64,
) -> Result<Vec<u8>, DiskError> {
    let len = len.min(view.len(path)?.unwrap_or(0).saturating_sub(at));
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(0)];
    if bytes.is_empty() {
        return Ok(bytes);
    }
    match view.read(path, at, &mut bytes) {
        Ok(read) => bytes.truncate(read),
        Err(error) if is_medium_error(&error) => {
            let (head, rest) = bytes.split_at_mut((BLOCK - at % BLOCK).min(len) as usize);
            let mut at = at;
            for block in std::iter::once(head).chain(rest.chunks_mut(BLOCK as usize)) {
                if view.read(path, at, block).is_err() {
                    block.fill(0);
                }
                at += block.len() as u64;
            }
        }
        Err(error) => return Err(error),
    }
    Ok(bytes)
}

/// Takes a walk to its end.
pub(super) fn run(
    view: &dyn DiskView,
    path: &DiskPath,
    walk: &mut Walk,
    mut on_batch: impl FnMut(u64, &BatchHeader),
) -> Result<(), DiskError> {
    while let Some((at, len)) = walk.want(WINDOW) {
        walk.feed(&read(view, path, at, len)?, len, &mut on_batch);
    }
    Ok(())
}

/// Whether bytes that are no batch look like a write that did not reach the disk: the file ends
/// within the batch, or a sector is blank.
pub(super) fn looks_unwritten(
    view: &dyn DiskView,
    path: &DiskPath,
    bytes: &Range<u64>,
    is_at_end: bool,
) -> Result<bool, DiskError> {
    /// The first bytes of a header may be zeros; by here it has a timestamp.
    const TELLING: usize = 24;
    let len = (bytes.end - bytes.start).min(16 * WINDOW as u64);
    let found = read(view, path, bytes.start, len)?;
    let head = (SECTOR - bytes.start % SECTOR) as usize;
    let (head, rest) = found.split_at(head.min(found.len()));
    let is_blank = |sector: &[u8]| sector.len() >= TELLING && sector.iter().all(|it| *it == 0);
    Ok(
        is_at_end && batch::verify_first(&found) == Err(BatchError::Incomplete)
            || is_blank(head)
            || rest.chunks_exact(SECTOR as usize).any(is_blank),
    )
}
