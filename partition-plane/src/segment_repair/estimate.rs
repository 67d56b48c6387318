//! Replaces the estimated end of a damaged segment with what a peer knows.
//!
//! Without the segment manifest's `segments.table`, startup knows only which offsets are missing
//! between two segments, and has to estimate their size in bytes. They may be the end of the first
//! segment, whole further segments, or offsets that a jump skipped. An empty segment marks such a
//! gap, and may have been lost. Segment repair writes in place, so it needs the true sizes.

use crate::format::gap;
use crate::format::segments::Segment;
use crate::format::walk::Hole;
use crate::log::partition::Partition;
use crate::node::context::Context;

/// The size of a peer's segment, and the start of the segment after it.
pub(super) type SegmentBounds = (u64, Option<u64>);

/// Whether a hole is the estimated end of its segment.
pub(super) fn is_estimated(hole: &Hole, part: &Partition) -> bool {
    let segment = part.segments.get(hole.segment);
    part.faults.estimated_sizes.contains(&hole.segment)
        && segment.is_some_and(|segment| segment.next == hole.offsets.end)
}

/// Takes over the bounds of a peer's segment at `start`, if they are consistent with the local
/// hole.
pub(super) fn adopt_peer_bounds(
    start: u64,
    (size, following): SegmentBounds,
    part: &mut Partition,
) {
    let is_full = size >= part.spec.options.segment_size;
    let Some((segment, hole)) = part
        .segments
        .get(start)
        .zip(part.faults.holes_in(start).last())
    else {
        return;
    };
    let next = following.unwrap_or(segment.next);
    let bytes = size.checked_sub(hole.bytes.start);
    let count = next.checked_sub(hole.offsets.start);
    // The hole's new size must be large enough for its number of messages.
    let fits = bytes
        .zip(count)
        .is_some_and(|(bytes, count)| gap::can_contain_messages(bytes, count));
    if fits && next <= segment.next && (following.is_some() || is_full) {
        end_segment(start, (size, next), next, part);
    }
}

/// Recreates the empty segment that marks a gap. A peer has said that the offsets from the start of
/// an estimated hole up to `end` were skipped.
pub(super) fn restore_gap(hole: &Hole, end: u64, part: &mut Partition, cx: &mut Context) {
    let first = hole.offsets.start;
    let end = end.min(hole.offsets.end);
    end_segment(hole.segment, (hole.bytes.start, first), end, part);
    let empty = Segment {
        sealed: true,
        ..Segment::empty(first)
    };
    match part.segments.get_mut(first) {
        Some(segment) => *segment = empty,
        None => part.segments.insert(empty),
    }
    part.stats.messages_count = part.stats.messages_count.saturating_sub(end - first);
    // A failure to create the files is harmless: `segments.table` lists the segment, or the next
    // startup asks again.
    for step in part.paths.create_segment(first) {
        cx.submit(part.queues.files(), step);
    }
    // A state transfer offer that lists the old segments is no longer valid.
    cx.transfer_provider.forget(part.id());
    cx.findings.scrub.repaired += 1;
    tracing::info!(group = %part.id(), first, last = end - 1, "missing offsets were skipped ones");
}

/// Sets a segment's size and next offset. Its former offsets from `unexplained` on become a further
/// segment with an estimated size.
fn end_segment(start: u64, (size, next): (u64, u64), unexplained: u64, part: &mut Partition) {
    let segment = part
        .segments
        .get_mut(start)
        .expect("a segment with a hole is listed");
    let mut rest = Segment {
        sealed: true,
        max_timestamp: segment.max_timestamp,
        ..Segment::empty(unexplained)
    };
    // The estimate is the size of the gap batches that would fill these offsets.
    rest.extend_to(gap::bytes_for(segment.next - unexplained), segment.next);
    part.stats.size_bytes = (part.stats.size_bytes + size + rest.size).saturating_sub(segment.size);
    segment.extend_to(size, next);
    // Forget the segment's known damage, and have it verified again as a suspect.
    part.faults.retain(|other| other != start);
    part.faults.suspects.insert(start);
    if rest.size > 0 {
        part.faults.suspects.insert(unexplained);
        part.faults.estimated_sizes.insert(unexplained);
        // It is not known yet whether the new segment contains gap batches.
        part.segments.gap_runs.mark_runs_unknown(unexplained);
        part.segments.insert(rest);
    }
}
