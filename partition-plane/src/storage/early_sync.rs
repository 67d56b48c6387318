//! Syncs the first batches of a segment early, so that its roll (the start of the next segment)
//! does not have to wait for the disk.
//!
//! A replica in a cluster leaves the sync of a full segment to the background sync round, because
//! waiting for it would delay the next flush. If a power cut loses the end of that segment, a
//! restart truncates the partition there. But an *empty* segment before another one is how an
//! offset jump is stored, so a restart would mistake a segment that has lost everything for skipped
//! offsets. A segment's first batch must therefore be synced before the next segment exists.

use biplane_journal::{DiskCompletion, DiskErrorKind, DiskOp};

use crate::log::partition::Partition;
use crate::node::context::Context;

/// A partition's first segment gets no early sync until it exceeds this size, or the segment size
/// divided by `SMALL_SHARE`. Otherwise a new topic would sync each of its partitions twice: here,
/// and in the sync round.
const SMALL_BYTES: u64 = 64 << 10;
const SMALL_SHARE: u64 = 8;

/// The sync that a segment needs before the next segment may exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SyncBeforeRoll {
    Nothing,
    /// Its first batch must be synced.
    EarlySync,
    /// All of it must be synced. A single node could not fetch missing bytes between two segments
    /// from a peer. A replica also does not rely on an earlier sync if a sync has failed or startup
    /// has found unsynced bytes, or until `segments.end` is durable.
    WholeSync,
}

impl SyncBeforeRoll {
    /// Returns what the segment with the start offset `start` needs.
    pub(super) fn of(start: u64, part: &Partition) -> Self {
        let manifest = &part.manifest;
        let has_synced_batch = manifest.synced.start == start && manifest.synced.size > 0;
        if !part.state.has_memory_log() || manifest.has_uncertain_bytes || manifest.lacks_end_file {
            Self::WholeSync
        } else if has_synced_batch || manifest.early_synced == Some(start) {
            Self::Nothing
        } else {
            Self::EarlySync
        }
    }
}

/// The early sync that is in flight, if any.
#[derive(Debug, Default)]
pub(super) struct EarlySync(Option<Request>);

#[derive(Debug)]
struct Request {
    token: u64,
    /// The segment's start offset.
    start: u64,
    /// The epoch of the segment manifest when the sync began.
    epoch: u64,
}

impl EarlySync {
    pub(super) fn token(&self) -> Option<u64> {
        self.0.as_ref().map(|request| request.token)
    }

    /// Syncs the active segment, if it has messages and needs an early sync.
    pub(super) fn start_if_needed(&mut self, part: &Partition, cx: &mut Context) {
        let active = part.segments.active();
        let exempt_bytes = match active.start {
            0 => SMALL_BYTES.min(part.spec.options.segment_size / SMALL_SHARE),
            _ => 0,
        };
        if self.0.is_none()
            && active.size > exempt_bytes
            && SyncBeforeRoll::of(active.start, part) == SyncBeforeRoll::EarlySync
        {
            let path = part.paths.log(active.start);
            self.0 = Some(Request {
                token: cx.submit(part.queues.early_sync(), DiskOp::Sync { path }),
                start: active.start,
                epoch: part.manifest.epoch,
            });
        }
    }

    /// Handles a disk completion, and ignores it unless it belongs to this sync.
    pub(super) fn complete(&mut self, done: &DiskCompletion, part: &mut Partition) {
        let Some(request) = self.0.take_if(|request| request.token == done.token) else {
            return;
        };
        match &done.result {
            // A missing file is harmless here: a restart does not read it as skipped offsets.
            Err(error) if error.kind != DiskErrorKind::NotFound => {
                tracing::warn!(group = %part.id(), %error, "background sync failed");
                part.manifest.on_failed_sync();
            }
            // After a purge or an install, the same start offset may name another segment.
            _ if request.epoch == part.manifest.epoch => {
                part.manifest.early_synced = Some(request.start)
            }
            _ => {}
        }
    }
}
