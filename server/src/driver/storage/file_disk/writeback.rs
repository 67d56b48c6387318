//! Writing a file's dirty pages out piece by piece, ahead of a background sync.
//!
//! A sync queues all dirty pages of its file at once, and a sync that a client waits for then
//! stands behind them. Here it stands behind one piece.

use std::fs::File;
use std::io;
use std::time::{Duration, Instant};

use crate::driver::os::platform;

/// Bytes that are in the disk's queue at once.
const PIECE: u64 = 2 << 20;
/// For so long, what is appended meanwhile is written out too. A writer that keeps pace with the
/// disk must not put the sync off.
const FOLLOW_TIME: Duration = Duration::from_millis(250);

/// Makes nothing durable; a sync must follow. An error is that of the sync: the kernel reports a
/// failed write once, to the call that waited for it.
pub(super) fn pace(file: &File) -> io::Result<()> {
    let mut len = file.metadata()?.len();
    let mut at = 0;
    let mut deadline = None;
    // The last piece is left to the sync, because its pages are still being written to.
    while at + PIECE < len && deadline.is_none_or(|deadline| Instant::now() < deadline) {
        match platform::write_out(file, at, PIECE) {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => break,
            other => other?,
        }
        at += PIECE;
        if at + PIECE >= len {
            deadline.get_or_insert_with(|| Instant::now() + FOLLOW_TIME);
            len = file.metadata()?.len();
        }
    }
    Ok(())
}
