//! Compresses a segment on a disk thread, because a state transfer or a repair has asked for that.
//!
//! Those write segments faster than the background thread would follow, and wait for the answer
//! before they take more space. So this job never pauses.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use biplane_journal::{DiskPath, DiskReply, QueueId, ReadBuffer};
use tracing::debug;

use super::super::execute::Worker;
use super::choice;
use crate::driver::storage::compression::{Gain, Progress};

/// Executes a request of the class `QueueClass::Compression`.
///
/// # Errors
/// Those of the disk. A lack of space fails the request before the disk is full.
pub(in super::super) fn execute(
    worker: &mut Worker,
    queue: QueueId,
    path: &DiskPath,
) -> io::Result<DiskReply> {
    let files = Arc::clone(worker.files());
    if let Some(shared) = files.compressor.get().filter(|_| files.may_compress()) {
        let free = || shared.space.free(files.location.current()).bytes;
        let (free_at_start, mut fits) = (free(), true);
        let mut proceed = |progress: Progress| {
            fits = choice::fits(&progress, free_at_start, free());
            // A stop waits for all queued requests.
            fits && files.may_compress() && !shared.is_stopped.load(Ordering::Relaxed)
        };
        let outcome = worker.compress(queue, path, Gain::Required, &mut proceed)?;
        if !fits {
            return Err(io::ErrorKind::StorageFull.into());
        }
        debug!(%path, ?outcome, "compressed a segment on request");
        files.changes.record(path);
    }
    Ok(DiskReply::Data(ReadBuffer::zeroed(0).freeze()))
}
