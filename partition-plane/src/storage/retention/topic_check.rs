//! Makes a removal wait for a survey of the partition's topic.

use biplane_vsr::constants::ticks_from_secs;

use super::rule;
use crate::config::limits::TopicOptions;
use crate::log::partition::Partition;
use crate::node::cluster::topic_surveys::Answer;
use crate::node::context::Context;

/// The time for which an answer is used. A request to delete segments is checked after every input.
const ANSWER_TICKS: u64 = ticks_from_secs(1);

/// The question whether the topic lets the segments below an offset go.
struct Question {
    below: u64,
    /// The epoch of the segment manifest, which changes with a purge or an install.
    epoch: u64,
    options: TopicOptions,
    /// The answer, and the tick at which the partition took it.
    answer: Option<(Answer, u64)>,
}

/// What the rest of the topic allows.
pub(super) struct Allowance {
    /// No segment from this offset on may go.
    pub(super) below: u64,
    pub(super) trim_size: Option<u64>,
}

#[derive(Default)]
pub(super) struct TopicCheck(Option<Box<Question>>);

impl TopicCheck {
    pub(super) fn is_open(&self) -> bool {
        self.0.is_some()
    }

    /// Returns what the topic allows of the segments below `below`, or `None` while the survey is
    /// awaited. Only segments that were due before the survey may go, so a consumer group holds
    /// all that becomes due after its first stored offset.
    pub(super) fn allowance(
        &mut self,
        below: u64,
        part: &Partition,
        cx: &mut Context,
    ) -> Option<Allowance> {
        let options = &part.spec.options;
        if options.partitions_count <= 1 {
            let trim_size = rule::share(options);
            return Some(Allowance { below, trim_size });
        }
        let epoch = part.manifest.epoch;
        self.0.take_if(|earlier| {
            (earlier.epoch, &earlier.options) != (epoch, options)
                || rule::count_below(&part.segments, earlier.below) == 0
                || earlier
                    .answer
                    .is_some_and(|(_, at)| cx.now >= at + ANSWER_TICKS)
        });
        let question = self.0.get_or_insert_with(|| {
            cx.surveys.ask(part.id(), cx.now);
            Box::new(Question {
                below,
                epoch,
                options: options.clone(),
                answer: None,
            })
        });
        if let Some(answer) = cx.surveys.take_answer(part.id()) {
            question.answer = Some((answer, cx.now));
        }
        let (answer, _) = question.answer?;
        let is_pinned = answer.is_unread && !cx.retention.is_strict(part.id());
        Some(Allowance {
            below: if is_pinned {
                0
            } else {
                below.min(question.below)
            },
            trim_size: answer.trim_size,
        })
    }
}
