//! Computes which of a partition's oldest segments retention must remove, by age or size. Those are
//! called *due* (chapter 06 sections 15.1 and 15.2).
//!
//! Only whole segments are due, and only from the start of the partition. This file changes
//! nothing: the parent module checks consumer offsets and carries out the removal.

use crate::config::limits::{Limits, TopicOptions};
use crate::format::segments::{Segment, Segments};
use crate::log::partition::Partition;
use crate::log::resident::Resident;
use crate::log::stamp_times::Moment;
use crate::node::context::Context;

/// How the size limit of a topic applies to one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Size {
    /// The sealed segments may have at most this many bytes.
    SealedMax(u64),
    /// A segment is due once the later segments have this many bytes.
    Keep(u64),
}

/// The inputs of one *pass*: the periodic check of a partition for due segments.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RetentionPass {
    pub(super) now_micros: u64,
    /// The number of oldest segments that count as expired even if their timestamps say otherwise,
    /// because this node has had them for longer than the expiry.
    pub(super) expired_count: usize,
    /// The age at which a message expires, in microseconds.
    expiry: Option<u64>,
    /// The messages from this offset on have not expired, whatever their timestamps say, because
    /// this process has stamped them more recently.
    young_from: u64,
    size: Option<Size>,
    /// Whether the active segment may expire too.
    includes_active: bool,
}

impl RetentionPass {
    /// Returns the pass for a topic whose other partitions all fill their shares of its size limit.
    /// No more can be due than it finds.
    pub(crate) fn of(part: &Partition, cx: &Context) -> Self {
        let options = &part.spec.options;
        // If the group rolls early, even its active segment may expire.
        let rolls_early = cx.rolls_early(part.id());
        let now_micros = cx.retention.clock_or(cx.wall_micros);
        let young_from = cx.retention.elapsed_micros().and_then(|elapsed_micros| {
            let now = Moment {
                wall_micros: now_micros,
                elapsed_micros,
            };
            part.state.stamp_times.first_misdated(expiry(options)?, now)
        });
        Self {
            now_micros,
            expired_count: 0,
            expiry: expiry(options),
            young_from: young_from.unwrap_or(u64::MAX),
            size: if rolls_early {
                share(options).map(Size::Keep)
            } else {
                sealed_bytes_max(options, &cx.limits).map(Size::SealedMax)
            },
            includes_active: rolls_early && ends_active_segment(part),
        }
    }

    /// Lets the partition keep what the others leave of the size limit, given the topic's
    /// [`trim_size`](crate::trim_size).
    pub(crate) fn trimming_to(self, trim_size: Option<u64>) -> Self {
        let size = self
            .size
            .zip(trim_size)
            .map(|(size, trim_size)| match size {
                Size::SealedMax(most) => Size::SealedMax(most.max(trim_size)),
                Size::Keep(least) => Size::Keep(least.max(trim_size)),
            });
        Self { size, ..self }
    }

    /// Returns the offset below which segments are due, or 0 if none is. Consumer offsets are
    /// ignored.
    pub(crate) fn due_below(&self, segments: &Segments) -> u64 {
        let active = segments.active();
        let candidates = segments.count() - usize::from(!self.includes_active);
        // Gap batches do not count towards the size limit.
        let weight = |segment| segments.gap_runs.bytes_toward_limit(segment);
        let mut bytes = segments.bytes_toward_limit(segments.count());
        let mut below = 0;
        for (index, segment) in segments.iter().take(candidates).enumerate() {
            let is_surplus = match self.size {
                Some(Size::SealedMax(most)) => bytes - weight(active) > most,
                Some(Size::Keep(least)) => bytes - weight(segment) >= least.max(1),
                None => false,
            };
            let is_expired = segment.next <= self.young_from
                && (index < self.expired_count || self.has_expired(segment));
            if !(is_surplus || is_expired) {
                break;
            }
            bytes -= weight(segment);
            below = segment.next;
        }
        below
    }

    /// Whether the unwritten messages affect the pass: the oldest has expired, or their size makes
    /// a segment due.
    pub(super) fn depends_on_unwritten(&self, part: &Partition) -> bool {
        let Some(oldest) = part.unwritten_batches().next() else {
            return false;
        };
        // A message with a future timestamp ages from when a pass first sees it in a segment, so it
        // needs a flush too.
        let age = oldest.timestamp.abs_diff(self.now_micros);
        let segments = &part.segments;
        let is_surplus = match self.size {
            Some(Size::Keep(least)) if segments.count() > 1 => {
                bytes_toward_limit(part) - segments.bytes_toward_limit(1) >= least
            }
            _ => false,
        };
        is_surplus || self.expiry.is_some_and(|expiry| age >= expiry)
    }

    /// Returns [`unwritten_end`], if all the unwritten batches of the active segment have expired.
    pub(super) fn expired_end(&self, part: &Partition) -> Option<u64> {
        let end = unwritten_end(part).filter(|end| *end <= self.young_from)?;
        let last = part
            .unwritten_batches()
            .find(|batch| batch.next_offset == end)?;
        (last.timestamp.saturating_add(self.expiry?) <= self.now_micros).then_some(end)
    }

    fn has_expired(&self, segment: &Segment) -> bool {
        self.expiry.is_some_and(|expiry| {
            let until = segment.max_timestamp.saturating_add(expiry);
            segment.size == 0 || segment.max_timestamp != 0 && until <= self.now_micros
        })
    }
}

/// Whether the active segment has messages, and no committed batch continues it.
pub(super) fn ends_active_segment(part: &Partition) -> bool {
    part.segments.active().size > 0 && continuing_batches(part).next().is_none()
}

/// Returns the end offset of the unwritten batches that continue the active segment, if that has
/// messages.
///
/// Those batches cannot be written to a full disk. If they are due too, the segment is removed
/// first, and they get a segment of their own until the next removal.
pub(super) fn unwritten_end(part: &Partition) -> Option<u64> {
    let last = continuing_batches(part).last()?;
    (part.segments.active().size > 0).then_some(last.next_offset)
}

/// Returns the unwritten batches that belong in the active segment: those before it is full, and
/// before a roll marker.
fn continuing_batches(part: &Partition) -> impl Iterator<Item = &Resident> {
    let mut size = part.segments.active().size;
    part.unwritten_batches().take_while(move |batch| {
        let has_room = size < part.spec.options.segment_size;
        size += batch.meta().len;
        has_room && !batch.begins_segment
    })
}

/// Returns the value of a topic option, or `None` for the two values that mean "unlimited".
fn limit(option: u64) -> Option<u64> {
    (option != 0 && option != u64::MAX).then_some(option)
}

pub(crate) fn expiry(options: &TopicOptions) -> Option<u64> {
    limit(options.message_expiry)
}

/// Returns the topic's size limit divided by its number of partitions.
pub(crate) fn share(options: &TopicOptions) -> Option<u64> {
    limit(options.max_topic_size).map(|total| total / u64::from(options.partitions_count.max(1)))
}

/// Returns the part of the topic's size limit that belongs to so many of its partitions.
pub(crate) fn limit_of(partitions: usize, options: &TopicOptions) -> Option<u64> {
    let total = u128::from(limit(options.max_topic_size)?);
    let part = total * partitions as u128 / u128::from(options.partitions_count.max(1));
    u64::try_from(part).ok()
}

/// Returns what the committed messages of a partition count towards the size limit.
pub(crate) fn bytes_toward_limit(part: &Partition) -> u64 {
    let unwritten: u64 = part.unwritten_batches().map(|batch| batch.meta().len).sum();
    part.segments.bytes_toward_limit(part.segments.count()) + unwritten
}

/// Returns the size limit for a topic whose segments roll only when full. The largest possible
/// segment must fit into it.
fn sealed_bytes_max(options: &TopicOptions, limits: &Limits) -> Option<u64> {
    let largest = options
        .segment_size
        .saturating_add(limits.message_bytes_max as u64);
    share(options).map(|share| share.max(largest))
}

/// Returns the offset below which a client has asked to delete segments, or 0. `deleted_up_to` is
/// the last offset that the request includes.
pub(crate) fn requested_below(part: &Partition) -> u64 {
    match part.spec.deleted_up_to {
        0 => 0,
        last => last.saturating_add(1).min(part.segments.active().start),
    }
}

/// Counts the segments that lie entirely below `offset`. An empty active segment does not count.
pub(crate) fn count_below(segments: &Segments, offset: u64) -> usize {
    if offset == 0 {
        return 0;
    }
    let candidates = segments.count() - usize::from(segments.active().size == 0);
    segments.count_below(offset).min(candidates)
}

/// Returns the end offset of the last segment that [`count_below`] counts, or 0 if there is none.
pub(super) fn boundary_below(segments: &Segments, offset: u64) -> u64 {
    let last = segments
        .iter()
        .take(count_below(segments, offset))
        .next_back();
    last.map_or(0, |segment| segment.next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::segments::BatchMeta;

    /// Returns four sealed segments of 100 bytes with 10 messages each, and an active one.
    fn segments() -> Segments {
        let mut segments = Segments::fresh(0, 100);
        let batches = (0..5).map(|i| BatchMeta {
            base_offset: i * 10,
            base_timestamp: 1000 * (i + 1),
            count: 10,
            len: if i < 4 { 100 } else { 50 },
        });
        let plan = segments.plan(batches.collect());
        segments.apply(plan);
        assert_eq!(segments.count(), 5);
        segments
    }

    const IDLE: RetentionPass = RetentionPass {
        now_micros: 0,
        expired_count: 0,
        expiry: None,
        young_from: u64::MAX,
        size: None,
        includes_active: false,
    };

    #[test]
    fn expiry_selects_the_oldest_segments_and_the_active_one_only_if_asked() {
        let due = |now_micros, expiry, includes_active| {
            RetentionPass {
                now_micros,
                expiry,
                includes_active,
                ..IDLE
            }
            .due_below(&segments())
        };
        let at = [1499, 1500, 3500, u64::MAX].map(|now| due(now, Some(500), false));
        assert_eq!(at, [0, 10, 30, 40]);
        assert_eq!([5499, 5500].map(|now| due(now, Some(500), true)), [40, 50]);
        assert_eq!(due(u64::MAX, limit(0), true), 0);
    }

    #[test]
    fn the_size_limit_selects_segments_until_it_is_met_and_never_the_active_one() {
        let due = |size| {
            RetentionPass {
                size: Some(size),
                includes_active: true,
                ..IDLE
            }
            .due_below(&segments())
        };
        assert_eq!(
            [400, 399, 150, 0].map(Size::SealedMax).map(due),
            [0, 10, 30, 40]
        );
        assert_eq!([351, 350, 51, 0].map(Size::Keep).map(due), [0, 10, 30, 40]);
    }

    #[test]
    fn only_whole_segments_lie_below_an_offset() {
        let boundaries = [0, 9, 10, 19, 20, 99].map(|offset| boundary_below(&segments(), offset));
        assert_eq!(boundaries, [0, 0, 10, 10, 20, 50]);
        assert_eq!(count_below(&Segments::fresh(7, 100), 7), 0);
    }

    #[test]
    fn the_limit_of_a_partition_fits_at_least_one_segment() {
        let limits = Limits {
            message_bytes_max: 10,
            ..Limits::default()
        };
        let topic = |max_topic_size, partitions_count| TopicOptions {
            max_topic_size,
            partitions_count,
            segment_size: 100,
            ..TopicOptions::default()
        };
        assert_eq!(sealed_bytes_max(&topic(u64::MAX, 1), &limits), None);
        assert_eq!(sealed_bytes_max(&topic(0, 1), &limits), None);
        assert_eq!(sealed_bytes_max(&topic(1000, 2), &limits), Some(500));
        assert_eq!(sealed_bytes_max(&topic(1000, 100), &limits), Some(110));
    }
}
