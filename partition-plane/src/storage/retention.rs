//! Which of the oldest segments may go (chapter 06 sections 15.1 and 15.2).
//!
//! The active segment never goes, nor one that ends above the lowest consumer offset: a stuck
//! consumer blocks retention.

use std::collections::BTreeMap;

use biplane_journal::DiskOp;

use crate::config::limits::{Limits, TopicOptions};
use crate::format::segments::{Segment, Segments};
use crate::log::partition::Partition;
use crate::node::context::Context;

/// Ticks until a pass that had to wait for a sync is repeated.
const RETRY_TICKS: u64 = 10;
const TICK_MICROS: u64 = 10_000;

/// When the next pass over the segments of a group is due.
pub(crate) struct Retention {
    due: u64,
    /// Sealed segments with a timestamp in the future, by start and timestamp, and the tick of the
    /// first pass that met each. They are at least as old as that.
    seen: BTreeMap<(u64, u64), u64>,
}

impl Retention {
    pub(super) fn new(cx: &Context) -> Self {
        Self {
            due: cx.now + cx.limits.retention_ticks,
            seen: BTreeMap::new(),
        }
    }

    pub(super) fn wake(&self) -> u64 {
        self.due
    }

    /// Removes old segments by age and size, if a pass is due; whether some wait for a sync.
    pub(crate) fn clean(&mut self, part: &mut Partition, cx: &mut Context) -> bool {
        if cx.now < self.due {
            return false;
        }
        self.due = cx.now + cx.limits.retention_ticks;
        if !cx.limits.retention_enabled {
            return false;
        }
        let now_micros = cx.retention_micros.unwrap_or(cx.wall_micros);
        let pass = Pass {
            now_micros,
            outlived: self.count_outlived(part, now_micros, cx.now),
            message_expiry: part.spec.options.message_expiry,
            size_max: partition_bytes_max(&part.spec.options, &cx.limits),
            barrier: part.state.offsets.barrier(),
            segments_max: cx.limits.retention_segments_max,
        };
        let wanted = expired(&part.segments, &pass);
        let awaits_sync = remove_oldest(wanted, part, cx);
        if awaits_sync {
            self.due = self.due.min(cx.now + RETRY_TICKS);
        } else if wanted == pass.segments_max {
            // A producer may fill more segments in an interval than one pass removes.
            self.due = cx.now + 1;
        }
        awaits_sync
    }

    /// How many of the oldest segments have expired, by the clock or by the time that has passed
    /// here. So a clock that was once ahead does not keep them.
    fn count_outlived(&mut self, part: &Partition, now_micros: u64, now: u64) -> usize {
        let (expiry, earlier) = (
            part.spec.options.message_expiry,
            std::mem::take(&mut self.seen),
        );
        if expiry == 0 || expiry == u64::MAX {
            return 0;
        }
        let sealed = part.segments.iter().take(part.segments.count() - 1);
        let ages = sealed.map(|segment| {
            let key = (segment.start, segment.max_timestamp);
            let future = (segment.max_timestamp > now_micros).then_some(now);
            let since = earlier.get(&key).copied().or(future);
            self.seen.extend(since.map(|since| (key, since)));
            let watched = since.map_or(0, |since| (now - since) * TICK_MICROS);
            let is_dated = segment.max_timestamp != 0;
            watched.max(now_micros.saturating_sub(segment.max_timestamp) * u64::from(is_dated))
        });
        let ages: Vec<u64> = ages.collect();
        ages.into_iter().take_while(|age| *age >= expiry).count()
    }
}

/// Deletes sealed segments up to the committed watermark, as far as no consumer offset holds them;
/// whether some wait for a sync.
pub(crate) fn truncate(part: &mut Partition, cx: &mut Context) -> bool {
    let watermark = part.spec.deleted_up_to;
    // It is asked after every input, and finding the lowest consumer offset is the dear part.
    if watermark != 0 && up_to(&part.segments, watermark, None, 1) == 1 {
        let barrier = part.state.offsets.barrier();
        let most = cx.limits.retention_segments_max;
        return remove_oldest(up_to(&part.segments, watermark, barrier, most), part, cx);
    }
    false
}

/// Oldest first, so that a crash in between leaves a contiguous chain. Whether some wait for a
/// sync.
fn remove_oldest(wanted: usize, part: &mut Partition, cx: &mut Context) -> bool {
    // A restart could not go back to a checkpoint whose messages are gone.
    let is_covered = |it: &&Segment| !part.state.in_memory || it.next <= part.ledger.synced.next;
    let count = part
        .segments
        .iter()
        .take(wanted)
        .take_while(is_covered)
        .count();
    // A consumer offset that is being repaired may hold segments back.
    if count == 0 || !part.faults.lost_offsets.is_empty() {
        return count < wanted;
    }
    cx.provider.forget(part.id());
    let removed: Vec<_> = (0..count)
        .map_while(|_| part.segments.remove_oldest())
        .collect();
    let first = part.segments.start();
    part.faults.retain(|start| start >= first);
    // Both slots say so first, or the next start would take the segments for lost.
    for _ in 0..2 {
        let write = part.write_end(true, cx);
        cx.submit(part.queues.files(), write);
    }
    for segment in removed {
        part.state.retained_from = segment.next;
        part.stats.messages_count = part.stats.messages_count.saturating_sub(segment.messages);
        part.stats.size_bytes = part.stats.size_bytes.saturating_sub(segment.size);
        for path in part.paths.segment(segment.start) {
            cx.submit(part.queues.files(), DiskOp::Remove { path });
        }
    }
    cx.submit(part.queues.files(), part.paths.sync_dir());
    count < wanted
}

/// The facts of one pass.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pass {
    /// Wall clock in microseconds.
    pub(crate) now_micros: u64,
    /// So many of the oldest segments have expired, whatever their timestamps say.
    pub(crate) outlived: usize,
    /// Age after which messages may go; 0 and `u64::MAX` for never.
    pub(crate) message_expiry: u64,
    /// Sealed bytes above which the oldest go, if there is a bound.
    pub(crate) size_max: Option<u64>,
    /// Lowest consumer offset.
    pub(crate) barrier: Option<u64>,
    /// Segments one pass may remove.
    pub(crate) segments_max: usize,
}

/// The bound on the sealed bytes of one partition.
pub(crate) fn partition_bytes_max(options: &TopicOptions, limits: &Limits) -> Option<u64> {
    let total = options.max_topic_size;
    if total == 0 || total == u64::MAX {
        return None;
    }
    let share = total / u64::from(options.partitions_count.max(1));
    Some(
        share.max(
            options
                .segment_size
                .saturating_add(limits.message_bytes_max as u64),
        ),
    )
}

/// How many of the oldest segments a pass removes.
pub(crate) fn expired(segments: &Segments, pass: &Pass) -> usize {
    let sealed = segments.count() - 1;
    let mut bytes: u64 = segments
        .iter()
        .take(sealed)
        .map(|segment| segment.size)
        .sum();
    let mut count = 0;
    for segment in segments.iter().take(sealed.min(pass.segments_max)) {
        let too_old = count < pass.outlived || is_expired(segment, pass);
        let too_many = pass.size_max.is_some_and(|most| bytes > most);
        if !(too_old || too_many) || is_held(segment, pass.barrier) {
            break;
        }
        bytes -= segment.size;
        count += 1;
    }
    count
}

/// How many of the oldest segments end at or below `up_to`.
pub(crate) fn up_to(
    segments: &Segments,
    up_to: u64,
    barrier: Option<u64>,
    segments_max: usize,
) -> usize {
    let sealed = segments.count() - 1;
    let gone = |segment: &&Segment| {
        segment.end().is_none_or(|end| end <= up_to) && !is_held(segment, barrier)
    };
    segments
        .iter()
        .take(sealed.min(segments_max))
        .take_while(gone)
        .count()
}

fn is_expired(segment: &Segment, pass: &Pass) -> bool {
    let never = pass.message_expiry == 0 || pass.message_expiry == u64::MAX;
    let until = segment.max_timestamp.saturating_add(pass.message_expiry);
    !never && (segment.size == 0 || segment.max_timestamp != 0 && until <= pass.now_micros)
}

fn is_held(segment: &Segment, barrier: Option<u64>) -> bool {
    barrier.is_some_and(|barrier| segment.end().is_some_and(|end| end > barrier))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::segments::BatchMeta;

    /// Four sealed segments of 100 bytes with 10 messages each, and an active one.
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

    const IDLE: Pass = Pass {
        now_micros: 0,
        message_expiry: u64::MAX,
        size_max: None,
        barrier: None,
        segments_max: 16,
        outlived: 0,
    };

    #[test]
    fn age_removes_leading_segments_and_never_the_active_one() {
        let segments = segments();
        let at = |now_micros| Pass {
            now_micros,
            message_expiry: 500,
            ..IDLE
        };
        assert_eq!(expired(&segments, &at(1499)), 0);
        assert_eq!(expired(&segments, &at(1500)), 1);
        assert_eq!(expired(&segments, &at(3500)), 3);
        assert_eq!(expired(&segments, &at(u64::MAX)), 4);
        assert_eq!(
            expired(
                &segments,
                &Pass {
                    message_expiry: 0,
                    ..at(u64::MAX)
                }
            ),
            0
        );
        assert_eq!(
            expired(
                &segments,
                &Pass {
                    segments_max: 2,
                    ..at(u64::MAX)
                }
            ),
            2
        );
    }

    #[test]
    fn size_removes_until_the_bound_holds() {
        let segments = segments();
        let with = |most| Pass {
            size_max: Some(most),
            ..IDLE
        };
        assert_eq!(expired(&segments, &with(400)), 0);
        assert_eq!(expired(&segments, &with(399)), 1);
        assert_eq!(expired(&segments, &with(150)), 3);
        assert_eq!(expired(&segments, &with(0)), 4);
    }

    #[test]
    fn a_stored_position_blocks_what_it_has_not_passed() {
        let segments = segments();
        let with = |barrier| Pass {
            size_max: Some(0),
            barrier: Some(barrier),
            ..IDLE
        };
        assert_eq!(expired(&segments, &with(8)), 0);
        assert_eq!(expired(&segments, &with(9)), 1);
        assert_eq!(expired(&segments, &with(29)), 3);
        assert_eq!(up_to(&segments, 49, Some(19), 16), 2);
        assert_eq!(up_to(&segments, 18, None, 16), 1);
        assert_eq!(up_to(&segments, 19, None, 16), 2);
        assert_eq!(up_to(&segments, u64::MAX, None, 3), 3);
    }

    #[test]
    fn bound_of_a_partition_leaves_room_for_one_segment() {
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
        assert_eq!(partition_bytes_max(&topic(u64::MAX, 1), &limits), None);
        assert_eq!(partition_bytes_max(&topic(0, 1), &limits), None);
        assert_eq!(partition_bytes_max(&topic(1000, 2), &limits), Some(500));
        assert_eq!(partition_bytes_max(&topic(1000, 100), &limits), Some(110));
    }
}
