//! Writing a file's dirty pages out piece by piece, ahead of a background sync.
//!
//! A sync queues all dirty pages of its file at once, and a sync that a client waits for then
//! stands behind them. Here it stands behind one piece.

use std::fs::File;
use std::io;

/// Bytes that are in the disk's queue at once.
const PIECE: u64 = 2 << 20;
/// Bytes appended meanwhile that are written out too. A faster writer must not put the sync off.
const APPENDED_MAX: u64 = 256 << 20;

/// Makes nothing durable; a sync must follow. An error is that of the sync: the kernel reports a
/// failed write once, to the call that waited for it.
pub(super) fn pace(file: &File) -> io::Result<()> {
    let mut len = file.metadata()?.len();
    let (mut at, end) = (0, len.saturating_add(APPENDED_MAX));
    // The last piece is left to the sync, because its pages are still being written to.
    while at + PIECE < len.min(end) {
        match write_out(file, at) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => break,
            other => other?,
        }
        at += PIECE;
        if at + PIECE >= len {
            len = file.metadata()?.len();
        }
    }
    Ok(())
}

#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "no crate in use wraps this system call")]
fn write_out(file: &File, at: u64) -> io::Result<()> {
    use std::os::fd::AsRawFd as _;

    let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes only integers and touches no memory of the process. The descriptor is
    // that of `file`, which is borrowed and so stays open.
    let result = unsafe { libc::sync_file_range(file.as_raw_fd(), at as _, PIECE as _, flags) };
    match result {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(not(target_os = "linux"))]
fn write_out(_: &File, _: u64) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}
