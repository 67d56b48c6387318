//! Retries a write or truncation that has failed on an unreadable block, once the partition plane
//! has replaced that block.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use biplane_journal::DiskPath;
use biplane_partition_plane::recovery::unreadable::{self, FailedFile};
use rustix::io::Errno;

use super::Files;

/// Handles the `error` of an operation on these `bytes` of the open `file` at `path`.
#[cold]
pub(super) fn clear_and_retry(
    error: io::Error,
    files: &Files,
    path: &DiskPath,
    file: &File,
    bytes: Range<u64>,
    retry: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    if !is_medium_error(&error) || !unreadable::may_clear(path) {
        return Err(error);
    }
    // The file may be shorter for a moment, which must not count as a loss.
    files.rewrite(path, || {
        if clear_unreadable(&error, path, &files.real(path), file, bytes) {
            retry()
        } else {
            Err(error)
        }
    })
}

/// Replaces the unreadable blocks that have caused `error`, if any, and returns whether it did.
/// `real` is the place of `path` in the file system.
pub(crate) fn clear_unreadable(
    error: &io::Error,
    path: &DiskPath,
    real: &Path,
    file: &File,
    bytes: Range<u64>,
) -> bool {
    let probe = real.with_file_name(format!("{}.probe.tmp", path.name()));
    is_medium_error(error) && unreadable::clear(path, bytes, &mut RealFile { file, probe })
}

fn is_medium_error(error: &io::Error) -> bool {
    Errno::from_io_error(error).is_some_and(|code| code == Errno::IO || code == Errno::BADMSG)
}

struct RealFile<'a> {
    file: &'a File,
    /// The temporary file that tests the disk.
    probe: PathBuf,
}

impl FailedFile for RealFile<'_> {
    fn size(&mut self) -> Option<u64> {
        Some(self.file.metadata().ok()?.len())
    }

    fn is_unreadable(&mut self, bytes: Range<u64>) -> bool {
        let read = self.file.read_exact_at(&mut filled(&bytes, 0), bytes.start);
        read.is_err_and(|error| is_medium_error(&error))
    }

    fn disk_works(&mut self) -> bool {
        let synced = File::create(&self.probe)
            .and_then(|mut probe| probe.write_all(&[1]).and_then(|()| probe.sync_all()));
        let _ = fs::remove_file(&self.probe);
        synced.is_ok()
    }

    fn fill(&mut self, bytes: Range<u64>, filler: u8) -> bool {
        let written = self.file.write_all_at(&filled(&bytes, filler), bytes.start);
        written.is_ok()
    }

    fn truncate(&mut self, len: u64) -> bool {
        self.file.set_len(len).is_ok()
    }
}

fn filled(bytes: &Range<u64>, filler: u8) -> Vec<u8> {
    vec![filler; (bytes.end - bytes.start) as usize]
}
