//! Preallocates disk space for the segments of a topic with the option `preallocate_segments`, so
//! that the file system need not allocate it flush by flush.
//!
//! The space of a whole segment is allocated when the segment begins. If the segment is sealed
//! before it is full, the unused part is freed.

use biplane_journal::{DiskCompletion, DiskErrorKind};

use crate::format::paths;
use crate::format::removal::RemovalReason;
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::disk::queues;

/// The number of sealed segments that the previous process may have left with preallocated space:
/// its active segment, and the empty one that marks a gap.
const LEFTOVER_SEGMENTS: usize = 2;

/// Tracks the preallocated space of one group. No flush waits for the disk requests made here.
#[derive(Debug, Default)]
pub(crate) struct Preallocation {
    /// The epoch of the segment manifest, and the start offset of the segment that was preallocated
    /// last.
    active: Option<(u64, u64)>,
    /// The start offsets of earlier segments that may still have preallocated space.
    closed: Vec<u64>,
    /// The tokens of the truncations in flight.
    truncations: Vec<u64>,
}

impl Preallocation {
    pub(super) fn is_idle(&self) -> bool {
        self.truncations.is_empty()
    }

    /// Has the active segment preallocated again, because a truncation has freed its space.
    pub(super) fn renew(&mut self) {
        self.active = None;
    }

    /// Preallocates a new active segment, and frees the unused space of earlier ones.
    pub(super) fn advance(&mut self, part: &Partition, cx: &mut Context) {
        let start = part.segments.active().start;
        let active = (part.manifest.epoch, start);
        let earlier = self.active.replace(active);
        match earlier {
            Some(earlier) if earlier == active => return self.free_unused(part, cx),
            Some((_, closed)) => self.closed.push(closed),
            None => {
                let last = part.segments.iter().rev().skip(1).take(LEFTOVER_SEGMENTS);
                self.closed.extend(last.map(|segment| segment.start));
            }
        }
        self.free_unused(part, cx);
        let size = part.spec.options.segment_size;
        // A write of no bytes at `size` allocates the space up to there.
        let reserve = paths::write(part.paths.log(start), size, Vec::new(), false);
        cx.submit(part.queues.files(), reserve);
    }

    /// Truncates sealed segments to their size. A truncation includes a sync, which could consume
    /// an error that a sync round must see. So it waits until the segment is synced.
    fn free_unused(&mut self, part: &Partition, cx: &mut Context) {
        if part.manifest.has_uncertain_bytes || part.faults.is_damaged() {
            return;
        }
        // Only a partition whose log is in memory has to wait for a sync round.
        let is_synced =
            |start: &mut u64| !part.state.has_memory_log() || *start < part.manifest.synced.start;
        for segment in self
            .closed
            .extract_if(.., is_synced)
            .filter_map(|start| part.segments.get(start))
        {
            if segment.start < part.segments.active().start
                && segment.size < part.spec.options.segment_size
            {
                let truncate =
                    RemovalReason::Unused.truncate(part.paths.log(segment.start), segment.size);
                self.truncations
                    .push(cx.submit(part.queues.removal(), truncate));
            }
        }
    }

    pub(crate) fn complete(&mut self, done: &DiskCompletion, part: &mut Partition) {
        if queues::take_token(&mut self.truncations, done.token)
            && let Err(error) = &done.result
            && error.kind != DiskErrorKind::NotFound
        {
            tracing::warn!(group = %part.id(), %error, "freeing reserved space failed");
            part.manifest.on_failed_sync();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::{complete, partition};

    #[test]
    fn a_truncation_waits_for_unsynced_bytes_and_its_failure_is_a_failed_sync() {
        let ((mut part, mut cx), mut preallocation) = (partition(3), Preallocation::default());
        part.segments.begin_at(9);
        part.manifest.synced = part.segments.active().summary();
        for has_unsynced in [true, false] {
            part.manifest.has_uncertain_bytes = has_unsynced;
            preallocation.advance(&part, &mut cx);
            for done in complete(&mut cx, Some(DiskErrorKind::Io(None))) {
                preallocation.complete(&done, &mut part);
            }
            // After a failed sync, the unsynced bytes must be written again.
            assert_eq!(part.manifest.needs_rewrite, !has_unsynced);
        }
    }
}
