//! The questions that partitions have about the rest of their topic, and the answers.
//!
//! A topic's size limit and its consumer groups span all its partitions, which may be in other
//! planes of the node. So before a partition removes segments, it waits for a
//! [`TopicSurvey`](crate::TopicSurvey).

use std::collections::{BTreeMap, BTreeSet};

use biplane_vsr::constants::ticks_from_millis;
use biplane_wire::GroupId;

/// The least time between two surveys. Each visits all partitions of a topic, so one for every
/// question would cost the square of their number.
const PAUSE_TICKS: u64 = ticks_from_millis(100);

/// What the rest of its topic means for one partition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Answer {
    /// The tick of the question. The survey came after it.
    pub(crate) asked_at: u64,
    /// The size to which the topic's partitions are trimmed, or `None` if the topic is within its
    /// limit.
    pub(crate) trim_size: Option<u64>,
    /// Whether a consumer group of the topic has yet to read this partition from its start.
    pub(crate) is_unread: bool,
}

#[derive(Debug, Default)]
pub(crate) struct TopicSurveys {
    /// The partitions that wait for an answer, with the tick of their question.
    questions: BTreeMap<GroupId, u64>,
    /// The answers that their partitions have not taken yet.
    answers: BTreeMap<GroupId, Answer>,
    /// The partitions whose last answer was `is_unread`.
    unread: BTreeSet<GroupId>,
    next_at: u64,
}

impl TopicSurveys {
    pub(crate) fn ask(&mut self, group: GroupId, now: u64) {
        self.answers.remove(&group);
        self.questions.insert(group, now);
    }

    /// Returns the partitions that wait, with the ticks of their questions, if a survey is due.
    pub(crate) fn due(&self, now: u64) -> impl Iterator<Item = (GroupId, u64)> {
        let questions = (now >= self.next_at).then_some(&self.questions);
        questions.into_iter().flatten().map(|(id, at)| (*id, *at))
    }

    /// Records an answer, unless the partition has asked again or closed since.
    pub(crate) fn answer(&mut self, group: GroupId, answer: Answer, now: u64) {
        if self.questions.get(&group) != Some(&answer.asked_at) {
            return;
        }
        self.forget(group);
        self.answers.insert(group, answer);
        self.unread.extend(answer.is_unread.then_some(group));
        self.next_at = now + PAUSE_TICKS;
    }

    pub(crate) fn take_answer(&mut self, group: GroupId) -> Option<Answer> {
        self.answers.remove(&group)
    }

    pub(crate) fn was_unread(&self, group: GroupId) -> bool {
        self.unread.contains(&group)
    }

    pub(crate) fn forget(&mut self, group: GroupId) {
        self.questions.remove(&group);
        self.answers.remove(&group);
        self.unread.remove(&group);
    }
}
