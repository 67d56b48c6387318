//! Blocking reads for a partition's crash recovery. They tolerate missing files and bad disk
//! blocks, so that damage costs only the data that it has hit. This file also has the test for a
//! torn write, and the bounded list of recent batch ids with which a restarted replica detects that
//! it has diverged.

use std::ops::Range;

use biplane_journal::{DirEntry, DiskError, DiskErrorKind, DiskPath, DiskVerb, DiskView};

use crate::format::batch::{self, BatchError, BatchHeader};
use crate::format::walk::Walk;

/// The base offset and the checksum of a batch. The checksum tells it from another batch at the
/// same offset.
pub(crate) type BatchId = (u64, u64);

/// The number of batch ids that a restarted replica keeps: as many batches as a peer may still send
/// again.
pub(crate) const BATCH_IDS_MAX: usize = 4096;

/// The size of one read.
pub(super) const READ_BYTES: usize = 1 << 20;
/// The unit in which a disk either completes or loses a write.
pub(super) const SECTOR: u64 = 512;
/// The unit in which reads of a disk fail.
pub(crate) const BLOCK: u64 = 4096;

/// Appends `more`, and keeps only the newest ids.
pub(crate) fn extend_batch_ids(ids: &mut Vec<BatchId>, more: &[BatchId]) {
    ids.extend_from_slice(more);
    ids.drain(..ids.len().saturating_sub(BATCH_IDS_MAX));
}

/// Appends the id of the next batch. The oldest ids are dropped only at twice the limit, to
/// amortise the cost.
pub(crate) fn push_batch_id(ids: &mut Vec<BatchId>, id: BatchId) {
    ids.push(id);
    if ids.len() >= 2 * BATCH_IDS_MAX {
        ids.drain(..BATCH_IDS_MAX);
    }
}

const EIO: i32 = 5;
const EBADMSG: i32 = 74;

/// Whether the bytes were read and have failed a checksum below the disk interface, as those of a
/// compressed segment can. Unlike other medium errors, that does not pass when it is retried.
pub(crate) fn is_checksum_error(error: &DiskError) -> bool {
    error.kind == DiskErrorKind::Io(Some(EBADMSG))
}

/// Whether a failed read means that the storage medium is damaged, and not that the process lacks a
/// permission or a resource. A folder that cannot be listed says nothing about any file's content.
pub(crate) fn is_medium_error(error: &DiskError) -> bool {
    error.verb != DiskVerb::List && matches!(error.kind, DiskErrorKind::Io(Some(EIO | EBADMSG)))
}

/// Lists a folder without `lost+found`, which belongs to a file system that is mounted there.
pub(crate) fn list(disk: &dyn DiskView, folder: &DiskPath) -> Result<Vec<DirEntry>, DiskError> {
    let mut entries = disk.list(folder)?;
    entries.retain(|entry| entry.name != "lost+found");
    Ok(entries)
}

/// Reads up to `len` bytes at position `at`. A missing file reads as empty, and unreadable blocks
/// read as zeros.
pub(crate) fn read(
    disk: &dyn DiskView,
    path: &DiskPath,
    at: u64,
    len: u64,
) -> Result<Vec<u8>, DiskError> {
    let len = len.min(disk.len(path)?.unwrap_or(0).saturating_sub(at));
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(0)];
    if bytes.is_empty() {
        return Ok(bytes);
    }
    match disk.read(path, at, &mut bytes) {
        Ok(read) => bytes.truncate(read),
        Err(error) if is_medium_error(&error) => {
            // Retry block by block, so that only the bad blocks are lost.
            let (head, rest) = bytes.split_at_mut((BLOCK - at % BLOCK).min(len) as usize);
            let mut at = at;
            for block in std::iter::once(head).chain(rest.chunks_mut(BLOCK as usize)) {
                if disk.read(path, at, block).is_err() {
                    block.fill(0);
                }
                at += block.len() as u64;
            }
        }
        Err(error) => return Err(error),
    }
    Ok(bytes)
}

/// Runs a segment walk to its end, and calls `on_batch` with the byte position and header of each
/// good batch.
pub(super) fn run_walk(
    disk: &dyn DiskView,
    path: &DiskPath,
    walk: &mut Walk,
    mut on_batch: impl FnMut(u64, &BatchHeader),
) -> Result<(), DiskError> {
    while let Some((at, len)) = walk.next_read(READ_BYTES) {
        walk.feed(&read(disk, path, at, len)?, len, &mut on_batch);
    }
    Ok(())
}

/// Whether bytes that are not a valid batch resemble a write that did not reach the disk: the file
/// ends within the batch, or a sector is all zeros. The first test applies only with `is_at_end`,
/// for the end of the last segment.
pub(super) fn looks_unwritten(
    disk: &dyn DiskView,
    path: &DiskPath,
    bytes: &Range<u64>,
    is_at_end: bool,
) -> Result<bool, DiskError> {
    /// A valid batch header may begin with zeros, but has a timestamp within this many bytes. So a
    /// shorter run of zeros proves nothing.
    const NONZERO_WITHIN: usize = 24;
    let len = (bytes.end - bytes.start).min(16 * READ_BYTES as u64);
    let found = read(disk, path, bytes.start, len)?;
    // The range may begin within a sector, so `head` is the part up to the first boundary.
    let head = (SECTOR - bytes.start % SECTOR) as usize;
    let (head, rest) = found.split_at(head.min(found.len()));
    let is_blank =
        |sector: &[u8]| sector.len() >= NONZERO_WITHIN && sector.iter().all(|it| *it == 0);
    Ok(
        is_at_end && batch::verify_first(&found) == Err(BatchError::Incomplete)
            || is_blank(head)
            || rest
                .as_chunks::<{ SECTOR as usize }>()
                .0
                .iter()
                .any(|sector| is_blank(sector)),
    )
}
