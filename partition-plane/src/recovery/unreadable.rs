//! Makes unreadable blocks of a partition's files writable again.
//!
//! To write a part of a block, the operating system reads the rest. So a write that begins or ends
//! within an unreadable block fails for ever, although a write of the whole block succeeds. A host
//! whose write or truncation has failed with an input/output error calls [`clear`], and retries.
//!
//! - [`clear`] replaces only sectors whose reads fail both before and after a synced write has
//!   shown that the disk works. So it destroys no readable byte.
//! - Recovery reads an unreadable block of these files as zeros too. So a crash at any point leaves
//!   the same damage, which checksums or the comparison with a segment detect.

use std::ops::Range;

use biplane_journal::DiskPath;

use super::scan::SECTOR;

/// How often the sectors are read again, because a disk may also fail for a moment.
const CONFIRMATIONS: u32 = 3;
/// The largest page size of common systems. It limits the reads of one search.
const PAGE_BYTES_MAX: u64 = 64 << 10;

/// Blocking access to the file on which an operation has failed.
pub trait FailedFile {
    /// Returns the length of the file, or `None` if that fails.
    fn size(&mut self) -> Option<u64>;
    /// Whether a read of these bytes fails with an input/output error.
    fn is_unreadable(&mut self, bytes: Range<u64>) -> bool;
    /// Whether a synced write of another file in the same folder succeeds.
    fn disk_works(&mut self) -> bool;
    /// Writes zeros with one call, and returns whether that has succeeded.
    fn write_zeros(&mut self, bytes: Range<u64>) -> bool;
    /// Shortens the file, and returns whether that has succeeded.
    fn truncate(&mut self, len: u64) -> bool;
}

/// Whether [`clear`] applies to a file: it must lie in a partition's folder. A prepare log is
/// excluded, because its recovery tells unreadable records from ones that were never written.
pub fn may_clear(path: &DiskPath) -> bool {
    // Takes `NAME` from `streams/S/topics/T/partitions/P/NAME`.
    let name = path.as_str().splitn(7, '/').nth(6);
    path.as_str().starts_with("streams/") && name.is_some_and(|it| !it.starts_with("prepares-"))
}

/// Replaces with zeros the unreadable sectors in which `bytes` begin or end. For a truncation,
/// `bytes` is the empty range at the new length. Returns whether it has replaced any.
pub fn clear(path: &DiskPath, bytes: Range<u64>, file: &mut dyn FailedFile) -> bool {
    let mut has_cleared = false;
    for edge in [bytes.start, bytes.end] {
        if may_clear(path)
            && let Some(size) = file.size()
            && let Some(run) = find_run(edge, size, file)
            && replace_run(&run, file)
        {
            tracing::warn!(%path, bytes = ?run, "replaced unreadable bytes with zeros");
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

fn replace_run(run: &Range<u64>, file: &mut dyn FailedFile) -> bool {
    // No write covers the whole of a file's partial last block, so that block is cut off first.
    file.write_zeros(run.clone())
        || file.size() == Some(run.end) && file.truncate(run.start) && file.write_zeros(run.clone())
}
