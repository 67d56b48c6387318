//! Bounds the disk space that repairs take on a node that compresses its segments.
//!
//! A peer's bytes are written plain, and faster than the host's background compression would
//! follow. So a repair claims the space for each segment first, and has the segment compressed
//! before it goes on to the next.

use crate::format::walk::Hole;
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::limits::space_claims::SpaceClaim;

/// The disk space for the holes of the segment that is being repaired.
#[derive(Default)]
pub(super) struct RepairSpace(Option<SegmentClaim>);

struct SegmentClaim {
    start: u64,
    hole_bytes: u64,
    claim: SpaceClaim,
}

impl RepairSpace {
    pub(super) fn release(&mut self) {
        self.0 = None;
    }

    /// Returns whether the segment of `hole` may be repaired now. If not, ask again on the next
    /// tick or call [`Self::release`].
    pub(super) fn claim(
        &mut self,
        hole: Option<&Hole>,
        part: &Partition,
        cx: &mut Context,
    ) -> bool {
        let Some(start) = hole.map(|it| it.segment).filter(|_| cx.disk.compresses) else {
            self.release();
            return true;
        };
        let holes = part.faults.holes_in(start);
        let hole_bytes = holes.map(|it| it.bytes.end - it.bytes.start).sum();
        // A hole grows when a peer corrects its estimated size.
        self.0
            .take_if(|it| it.start != start || it.hole_bytes < hole_bytes);
        let segment = self.0.get_or_insert_with(|| SegmentClaim {
            start,
            hole_bytes,
            claim: SpaceClaim::new(hole_bytes, &cx.options),
        });
        cx.budgets.space_claims.try_grant(&mut segment.claim)
    }

    /// Has the claimed segment compressed if its last hole is filled, and returns the token of that
    /// request. The last segment with messages stays plain, because it may grow.
    pub(super) fn compress_if_repaired(
        &mut self,
        part: &Partition,
        cx: &mut Context,
    ) -> Option<u64> {
        let start = self.0.as_ref()?.start;
        if part.faults.holes_in(start).next().is_some() {
            return None;
        }
        let last = part.stored_segments().next_back();
        if last.is_none_or(|last| last.start <= start) {
            self.release();
            return None;
        }
        Some(cx.compress(part.queues, part.paths.log(start)))
    }
}
