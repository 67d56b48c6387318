//! Decides when the primary seals the active segment before it is full (a *roll*).
//!
//! Retention deletes whole segments, so on a slow topic old messages would outlive their expiry or
//! size limit. The primary logs a roll marker before a batch, which makes all replicas start a new
//! segment at the same offset.
//!
//! Only sealed segments are compressed. So a primary that compresses also rolls segments of the
//! default size early, or a partition below that size would gain nothing.

use biplane_vsr::constants::TICK_MICROS;

use crate::format::marker::Marker;
use crate::format::own_request::SERVER_REQUEST_TOKEN;
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::storage::retention::rule;

/// The topic's size limit causes no roll of a segment smaller than this.
const SEGMENT_BYTES_MIN: u64 = 1 << 20;
/// With this many segments, age causes no further roll while the oldest is *pinned*: a consumer
/// with a stored offset has not read all of it, so retention keeps it.
const PINNED_SEGMENTS_MAX: usize = 8;

/// For compression, a segment of the default size rolls at this part of it: 128 MiB of 1 GiB.
const COMPRESSION_DIVISOR: u64 = 8;

/// Returns the size at which the partition's segments roll for compression, if they do.
fn size_for_compression(part: &Partition, cx: &Context) -> Option<u64> {
    let options = &part.spec.options;
    // Without prompt retention, smaller segments would change which messages a limit removes.
    let keeps_retention = || {
        cx.retention.rolls_early(part.id())
            || rule::share(options).is_none() && rule::expiry(options).is_none()
    };
    let rolls = cx.options.compresses
        // Replicas that understand drop markers understand roll markers too.
        && cx.retention.uses_drop_markers
        && options.segment_size == cx.options.default_segment_size
        && !cx.disk.preallocates(part.id())
        && keeps_retention();
    rolls.then_some(options.segment_size / COMPRESSION_DIVISOR)
}

/// The size and age of the active segment, including admitted batches that have not committed.
#[derive(Debug, Clone, Copy)]
struct ActiveSegment {
    bytes: u64,
    began_micros: u64,
}

impl ActiveSegment {
    /// Measures the active segment. If its index is not loaded, it counts as old.
    fn of(part: &Partition, now_micros: u64) -> Self {
        let active = part.segments.active();
        let first = active.index.first().filter(|entry| entry.position == 0);
        // These batches are committed, and not flushed yet.
        let unwritten = part.unwritten_batches().map(|batch| batch.meta().len);
        Self {
            // Gap batches do not count towards the size limit.
            bytes: part.segments.gap_runs.bytes_toward_limit(active) + unwritten.sum::<u64>(),
            began_micros: match active.size {
                0 => part
                    .unwritten_batches()
                    .next()
                    .map_or(now_micros, |batch| batch.timestamp),
                _ => first.map_or(0, |entry| entry.timestamp),
            },
        }
    }

    /// Whether the segment has reached half of the partition's size limit or half of the expiry
    /// time.
    fn is_due(&mut self, part: &Partition, cx: &Context) -> bool {
        let options = &part.spec.options;
        let bytes_max = rule::share(options).map(|share| SEGMENT_BYTES_MIN.max(share / 2));
        if bytes_max.is_some_and(|most| most < options.segment_size && self.bytes >= most) {
            return true;
        }
        let pass_micros = cx.limits.retention_ticks.saturating_mul(TICK_MICROS);
        let span = rule::expiry(options).map(|expiry| expiry.max(pass_micros) / 2);
        if span.is_none_or(|span| cx.stamp_micros().abs_diff(self.began_micros) < span) {
            return false;
        }
        let is_unread = cx.surveys.was_unread(part.id()) && !cx.retention.is_strict(part.id());
        let is_pinned = part.segments.count() >= PINNED_SEGMENTS_MAX
            && (is_unread || rule::count_below(&part.segments, part.first_pinned_offset(cx)) == 0);
        // Retention could not delete the new segment either. Check again after another period.
        if is_pinned {
            self.began_micros = cx.stamp_micros();
        }
        !is_pinned
    }
}

/// The primary's state for rolls. A role change or a purge resets it.
#[derive(Debug, Default)]
pub(super) struct RollState {
    active_segment: Option<ActiveSegment>,
    /// The next offset when the last marker was proposed.
    rolled_at: u64,
}

impl RollState {
    /// Proposes a roll marker if the batch that is proposed next should begin a segment. The error
    /// is the status that refuses the batch.
    pub(super) fn roll_before_batch(
        &mut self,
        batch_bytes: usize,
        part: &mut Partition,
        cx: &mut Context,
    ) -> Result<(), u32> {
        // The host decides for each partition whether its segments roll before they are full.
        let rolls_for_retention = cx.rolls_early(part.id());
        let bytes_max = size_for_compression(part, cx);
        if !rolls_for_retention && bytes_max.is_none() {
            self.active_segment = None;
            return Ok(());
        }
        let next = part.state.next_offset;
        // If retention has ordered the deletion of all messages, a roll is needed too: a replica
        // that has yet to delete its last segment must not append to it.
        let is_emptied = next != self.rolled_at
            && part.state.drop_markers.highest().max(part.segments.start()) == next;
        let active_segment = self
            .active_segment
            .get_or_insert_with(|| ActiveSegment::of(part, cx.stamp_micros()));
        if bytes_max.is_some_and(|most| active_segment.bytes >= most)
            || rolls_for_retention && (is_emptied || active_segment.is_due(part, cx))
        {
            part.propose(
                SERVER_REQUEST_TOKEN,
                Marker::Roll.request_frame(part.id()),
                cx,
            )?;
            self.rolled_at = next;
            active_segment.bytes = 0;
            active_segment.began_micros = cx.stamp_micros();
        }
        active_segment.bytes += batch_bytes as u64;
        Ok(())
    }
}
