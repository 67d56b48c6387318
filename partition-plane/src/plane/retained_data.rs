//! Queries about the data that partitions retain: its timestamps, its gaps, the consumer offsets
//! that keep retention from deleting segments, and what strict retention has deleted unread. They
//! let an operator find out why a topic does not shrink.
//!
//! A stored consumer offset *pins* the segments with messages that its consumer has not read: they
//! are not deleted. A consumer group's offset also pins the partitions of its topic in which the
//! group has none. A segment is *due* if it would be deleted otherwise.

use std::ops::{Range, RangeInclusive};

use biplane_wire::GroupId;

use super::PartitionPlane;
use super::topic_survey::{TopicUse, Topics, readers_of};
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::restore_jump;
use crate::log::partition::Partition;
use crate::node::context::Context;
use crate::node::problems::findings::Skip;
use crate::storage::retention::rule::{self, RetentionPass};

/// A *hold*: a consumer offset that pins segments which retention or a delete request would
/// otherwise have removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hold {
    /// The partition.
    pub group: GroupId,
    /// The consumer or consumer group.
    pub key: ConsumerKey,
    /// The stored offset. It is also 0 if the consumer has read nothing yet.
    pub offset: u64,
    /// The size of the pinned segments.
    pub bytes: u64,
}

impl PartitionPlane {
    /// Whether the group runs here and is not being refilled, so that its statistics are
    /// meaningful.
    pub fn has_data(&self, group: GroupId) -> bool {
        let part = self.running(group).map(|it| it.part());
        part.is_some_and(|part| part.replica.is_member() && !part.needs_state_transfer())
    }

    /// Returns bounds for the timestamps of the messages that a group retains, or `None` if it has
    /// none. The lower bound may be far too low, because this reads no file.
    pub fn retained_timestamps(&self, group: GroupId) -> Option<RangeInclusive<u64>> {
        let part = self.running(group)?.part();
        let mut unflushed = part
            .state
            .resident
            .iter()
            .filter(|entry| entry.count() > 0 && entry.next_offset > part.segments.next_offset())
            .map(|entry| entry.timestamp);
        let oldest = part
            .segments
            .min_timestamp()
            .or_else(|| unflushed.clone().next())?;
        let newest = unflushed.next_back();
        Some(oldest..=newest.unwrap_or(part.segments.max_timestamp()))
    }

    /// Returns how many polls, long polls included, have started beyond the end of a partition that
    /// this node leads.
    pub fn polls_beyond_end(&self) -> u64 {
        self.cx.findings.out_of_range.count
    }

    /// Returns the offset ranges without messages, ascending: those skipped after a possible loss,
    /// those filled with gap batches, and those before the oldest segment that a restore may have
    /// skipped.
    pub fn gaps(&self, group: GroupId) -> Vec<Range<u64>> {
        let Some(part) = self.running(group).map(|group| group.part()) else {
            return Vec::new();
        };
        let filled = part.segments.gap_runs.iter().map(|run| run.offsets.clone());
        let mut gaps: Vec<_> = part.gaps().chain(filled).collect();
        let restored_at = restore_jump::last_target(part.segments.start());
        gaps.extend((restored_at > 0).then_some(0..restored_at));
        gaps.sort_by_key(|gap| gap.start);
        gaps
    }

    /// Returns the skips since the last call, if there were any, for the host to log and count.
    #[inline]
    pub fn take_skips(&mut self) -> Option<Vec<Skip>> {
        self.cx.findings.take_skips()
    }

    /// Returns the consumer offsets that block retention. This method visits every group.
    pub fn holds(&self) -> Vec<Hold> {
        Self::holds_of(&[self])
    }

    /// Returns the [holds](Self::holds) of all planes of a node, whose logs share topics.
    pub fn holds_of(planes: &[&Self]) -> Vec<Hold> {
        let mut topics = Topics::of(planes);
        let mut holds = Vec::new();
        for plane in planes {
            let cx = &plane.cx;
            for group in plane.slots.values().filter_map(|slot| slot.running()) {
                let part = group.part();
                // If the group rolls early, retention may remove even its only segment.
                let may_have_due = part.segments.count() > 1 || cx.rolls_early(part.id());
                if may_have_due
                    && !cx.retention.is_strict(part.id())
                    && count_due(part, rule::share(&part.spec.options), cx) > 0
                {
                    add_pinning_offsets(part, topics.get(part), cx, &mut holds);
                }
            }
        }
        holds
    }
}

fn add_pinning_offsets(part: &Partition, topic: &TopicUse, cx: &Context, holds: &mut Vec<Hold>) {
    let due = count_due(part, topic.trim_size, cx);
    let stored = part.state.offsets.committed_all().into_iter();
    let stored = stored.filter_map(|(key, offset)| Some((key, offset, key.holds_from(offset)?)));
    let readers = readers_of(part);
    let elsewhere = topic.readers.difference(&readers);
    for (key, offset, first) in stored.chain(elsewhere.map(|id| (ConsumerKey::Group(*id), 0, 0))) {
        let read = part.segments.count_below(first).min(due);
        let bytes = part.segments.bytes_toward_limit(due) - part.segments.bytes_toward_limit(read);
        if bytes > 0 {
            holds.push(Hold {
                group: part.id(),
                // A consumer group has one key for its consumer offset and one for its external
                // offset. Both have the same owner.
                key: key.owner(),
                offset,
                bytes,
            });
        }
    }
}

/// Returns how many of the oldest segments would be deleted if no consumer offset were stored.
fn count_due(part: &Partition, trim_size: Option<u64>, cx: &Context) -> usize {
    let expired = if cx.limits.retention_enabled {
        let pass = RetentionPass::of(part, cx).trimming_to(trim_size);
        pass.due_below(&part.segments)
    } else {
        0
    };
    rule::count_below(&part.segments, expired.max(rule::requested_below(part)))
}
