//! Makes unreadable blocks of a partition's files writable again.
//!
//! To write a part of a block, the operating system reads the rest. So a write that begins or ends
//! within an unreadable block fails for ever, although a write of the whole block succeeds. A host
//! whose write or truncation has failed with an input/output error calls [`clear`], and retries.
//!
//! - [`clear`] replaces only sectors whose reads fail both before and after a synced write has
//!   shown that the disk works. So it destroys no readable byte.
//! - It writes what the recovery of that file substitutes for an unreadable block. So a crash at
//!   any point leaves the same damage, which checksums, the witness of a prepare log or the
//!   comparison with a segment detect.
//!
//! Files outside partition folders need no such help. After a failed write they are replaced or
//! abandoned, at the latest by the next start.

use std::ops::Range;

use biplane_journal::DiskPath;

use super::scan::SECTOR;

/// How often the sectors are read again, because a disk may also fail for a moment.
const CONFIRMATIONS: u32 = 3;
/// The largest page size of common systems. It limits the reads of one search.
const PAGE_BYTES_MAX: u64 = 64 << 10;
/// What replaces unreadable bytes of a prepare log or its witness. Zeros there could pass for
/// records that were never written.
const LOG_FILLER: u8 = 0xa5;

/// Blocking access to the file on which an operation has failed.
pub trait FailedFile {
    /// Returns the length of the file, or `None` if that fails.
    fn size(&mut self) -> Option<u64>;
    /// Whether a read of these bytes fails with an input/output error.
    fn is_unreadable(&mut self, bytes: Range<u64>) -> bool;
    /// Whether a synced write of another file in the same folder succeeds.
    fn disk_works(&mut self) -> bool;
    /// Sets these bytes to `filler` with one call, and returns whether that has succeeded.
    fn fill(&mut self, bytes: Range<u64>, filler: u8) -> bool;
    /// Shortens the file, and returns whether that has succeeded.
    fn truncate(&mut self, len: u64) -> bool;
}

/// Whether [`clear`] applies to a file: it must lie in a partition's folder.
pub fn may_clear(path: &DiskPath) -> bool {
    filler_of(path).is_some()
}

fn filler_of(path: &DiskPath) -> Option<u8> {
    // Takes `NAME` from `streams/S/topics/T/partitions/P/NAME`.
    let below_streams = path.as_str().strip_prefix("streams/")?;
    let is_log = below_streams
        .splitn(6, '/')
        .nth(5)?
        .starts_with("prepares-");
    Some(if is_log { LOG_FILLER } else { 0 })
}

/// Overwrites the unreadable sectors in which `bytes` begin or end. For a truncation,
/// `bytes` is the empty range at the new length. Returns whether it has replaced any.
pub fn clear(path: &DiskPath, bytes: Range<u64>, file: &mut dyn FailedFile) -> bool {
    let mut has_cleared = false;
    for edge in [bytes.start, bytes.end] {
        if let Some(filler) = filler_of(path)
            && let Some(size) = file.size()
            && let Some(run) = find_run(edge, size, file)
            && replace_run(&run, filler, file)
        {
            tracing::warn!(%path, bytes = ?run, "replaced unreadable bytes");
            has_cleared = true;
        }
    }
    has_cleared
}

/// Returns the unreadable bytes around `position`, in a file of `size` bytes.
fn find_run(position: u64, size: u64, file: &mut dyn FailedFile) -> Option<Range<u64>> {
    // A write beyond the end can still share a block with the last bytes.
    let position = position.min(size.checked_sub(1)?);
    let page = position - position % PAGE_BYTES_MAX;
    let limit = size.min(page + PAGE_BYTES_MAX);
    let sector = |start: u64| start..size.min(start + SECTOR);
    let mut run = sector(position - position % SECTOR);
    if !file.is_unreadable(run.clone()) {
        return None;
    }
    while run.start > page && file.is_unreadable(sector(run.start - SECTOR)) {
        run.start -= SECTOR;
    }
    while run.end < limit && file.is_unreadable(sector(run.end)) {
        run.end = sector(run.end).end;
    }
    // During an outage of the whole disk every read fails, also that of a good sector.
    let is_confirmed = file.disk_works()
        && (0..CONFIRMATIONS).all(|_| {
            let mut starts = run.clone().step_by(SECTOR as usize);
            starts.all(|start| file.is_unreadable(sector(start)))
        });
    is_confirmed.then_some(run)
}

fn replace_run(run: &Range<u64>, filler: u8, file: &mut dyn FailedFile) -> bool {
    // No write covers the whole of a file's partial last block, so that block is cut off first.
    file.fill(run.clone(), filler)
        || file.size() == Some(run.end)
            && file.truncate(run.start)
            && file.fill(run.clone(), filler)
}
