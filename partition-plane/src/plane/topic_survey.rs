//! Sums up the partitions of a topic for retention: whether the topic exceeds its size limit, and
//! which consumer groups read it.

use std::collections::{BTreeMap, BTreeSet};

use biplane_wire::{GroupId, PartitionKey};

use super::PartitionPlane;
use crate::format::consumer_offsets::ConsumerKey;
use crate::log::partition::Partition;
use crate::node::cluster::topic_surveys::Answer;
use crate::storage::retention::rule;

/// Returns the size to which a size limit trims the largest partitions of a topic, or `None` if
/// their `sizes` together are within the `limit`.
///
/// Smaller partitions keep everything, and the others divide the rest of the limit evenly. Trimming
/// one partition to that size does not change it, so the partitions need not act together.
pub fn trim_size(mut sizes: Vec<u64>, limit: u64) -> Option<u64> {
    sizes.sort_unstable();
    let mut rest = limit;
    for (index, size) in sizes.iter().enumerate() {
        let share = rest / (sizes.len() - index) as u64;
        if *size > share {
            return Some(share);
        }
        rest -= size;
    }
    None
}

/// The partitions of one topic, as the planes of a node have them.
pub(super) struct TopicUse {
    pub(super) trim_size: Option<u64>,
    /// The consumer groups that have a stored offset in any partition.
    pub(super) readers: BTreeSet<u32>,
    /// Whether this node may lack stored offsets of some partition.
    is_incomplete: bool,
}

/// Returns the consumer groups whose stored offsets hold messages of this partition.
pub(super) fn readers_of(part: &Partition) -> BTreeSet<u32> {
    let lost = part.faults.lost_consumer_offsets.iter().copied();
    let keys = part.state.offsets.keys().into_iter().chain(lost);
    let holding = keys.filter(|key| key.holds_from(0).is_some());
    holding
        .filter_map(|key| match key.owner() {
            ConsumerKey::Group(id) => Some(id),
            ConsumerKey::Consumer(_) => None,
        })
        .collect()
}

/// Surveys each topic once, when it is first needed.
pub(super) struct Topics<'a> {
    planes: &'a [&'a PartitionPlane],
    /// By the id of the topic's first partition.
    surveyed: BTreeMap<GroupId, TopicUse>,
}

impl<'a> Topics<'a> {
    pub(super) fn of(planes: &'a [&'a PartitionPlane]) -> Self {
        Self {
            planes,
            surveyed: BTreeMap::new(),
        }
    }

    /// Returns the topic of this partition.
    pub(super) fn get(&mut self, part: &Partition) -> &TopicUse {
        let sibling = |partition| {
            let id = |key: PartitionKey| GroupId::partition(key.stream, key.topic, partition);
            part.id().unpack().and_then(id).unwrap_or(part.id())
        };
        let (first, last) = match part.spec.options.partitions_count {
            0 | 1 => (part.id(), part.id()),
            _ => (sibling(0), sibling(GroupId::PARTITION_COUNT_MAX - 1)),
        };
        self.surveyed.entry(first).or_insert_with(|| {
            let mut sizes = Vec::new();
            let mut readers = BTreeSet::new();
            let mut is_incomplete = false;
            let slots = self
                .planes
                .iter()
                .flat_map(|it| it.slots.range(first..=last));
            for (_, slot) in slots {
                // What a purge is about to remove counts for nothing.
                let group = slot.running().filter(|it| it.has_current_generation());
                is_incomplete |= group.is_none_or(|it| it.may_lack_offsets());
                sizes.push(group.map_or(0, |it| rule::bytes_toward_limit(it.part())));
                readers.extend(group.into_iter().flat_map(|it| readers_of(it.part())));
            }
            let limit = rule::limit_of(sizes.len(), &part.spec.options);
            TopicUse {
                trim_size: limit.and_then(|limit| trim_size(sizes, limit)),
                readers,
                is_incomplete,
            }
        })
    }
}

/// What the logs that are about to remove segments need to know about the other logs of their
/// topics. Logs are of one topic if their ids differ only in the partition, and their
/// [`partitions_count`](crate::TopicOptions::partitions_count) is above 1.
///
/// A plane surveys its own logs. A host with several planes sets
/// [`Conditions::host_surveys_topics`](crate::Conditions::host_surveys_topics), calls
/// [`take`](Self::take) several times a second, and gives each survey to all planes with
/// [`PartitionPlane::apply_survey`].
#[derive(Debug, Clone)]
pub struct TopicSurvey(Vec<(GroupId, Answer)>);

impl TopicSurvey {
    /// Surveys the planes of a node, if a log waits for that.
    ///
    /// `has_other_groups` says whether the topic of a log has a consumer group that is not among
    /// the given ids. Such a group may have an offset in a log that this node is still opening or
    /// fetching, so the topic's retention then waits for that log.
    pub fn take(
        planes: &[&PartitionPlane],
        has_other_groups: impl Fn(GroupId, &BTreeSet<u32>) -> bool,
    ) -> Option<Self> {
        let mut topics = Topics::of(planes);
        let mut answers = Vec::new();
        for plane in planes {
            for (id, asked_at) in plane.cx.surveys.due(plane.cx.now) {
                let Some(part) = plane.running(id).map(|group| group.part()) else {
                    continue;
                };
                let topic = topics.get(part);
                let is_unread = readers_of(part).len() < topic.readers.len()
                    || topic.is_incomplete && has_other_groups(id, &topic.readers);
                let answer = Answer {
                    asked_at,
                    trim_size: topic.trim_size,
                    is_unread,
                };
                answers.push((id, answer));
            }
        }
        (!answers.is_empty()).then_some(Self(answers))
    }
}

impl PartitionPlane {
    /// Gives the logs of this plane their part of a survey.
    pub fn apply_survey(&mut self, survey: &TopicSurvey) {
        for (id, answer) in &survey.0 {
            self.cx.surveys.answer(*id, *answer, self.cx.now);
        }
    }

    /// Surveys this plane alone. It does not know which consumer groups exist.
    pub(super) fn survey_own_topics(&mut self) {
        if let Some(survey) = TopicSurvey::take(&[self], |_, _| true) {
            self.apply_survey(&survey);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_topic_above_its_limit_is_trimmed_and_only_in_its_largest_partitions() {
        assert_eq!(trim_size(vec![0, 100, 0, 0], 100), None);
        assert_eq!(trim_size(vec![0, 101, 0, 0], 100), Some(100));
        assert_eq!(trim_size(vec![90, 10, 50, 20], 100), Some(35));
        // The first partition has been trimmed.
        assert_eq!(trim_size(vec![35, 10, 50, 20], 100), Some(35));
        assert_eq!(trim_size(vec![60, 60], 100), Some(50));
    }
}
