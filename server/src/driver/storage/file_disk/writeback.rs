//! Writing a file's dirty pages out piece by piece, ahead of a background sync.
//!
//! A sync queues all dirty pages of its file at once, and a sync that a client waits for then
//! stands behind them. Here it stands behind one piece.

use std::fs::File;
use std::io;

use crate::driver::os::platform;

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
        match platform::write_out(file, at, PIECE) {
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
