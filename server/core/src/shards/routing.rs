//! Routes each input to the shards that it concerns. Most inputs name one group and go to its
//! shard, and node-wide events go to all. A *question* is a read-only query of the core. One about
//! many groups is split, and the shards' answers are joined.

use std::sync::Arc;

use biplane_partition_plane as plane;
use biplane_wire::GroupId;

use super::{Shards, Slot, index_of};
use crate::shard::{Answer, Input, Output, Question};

/// The answers so far to a question that went to several shards.
pub(super) struct PartialAnswer {
    /// The number of shards that have yet to answer.
    missing: usize,
    answer: Option<Answer>,
}

impl Answer {
    fn join(self, other: Self) -> Self {
        match (self, other) {
            (Self::Stats(mut all), Self::Stats(more)) => {
                all.extend(more);
                Self::Stats(all)
            }
            (Self::StoredOffsets(mut all), Self::StoredOffsets(more)) => {
                all.extend(more);
                Self::StoredOffsets(all)
            }
            (Self::PurgeCommitted(these), Self::PurgeCommitted(those)) => {
                Self::PurgeCommitted(these && those)
            }
            _ => unreachable!("only lists are divided, into lists of one kind"),
        }
    }
}

/// Splits `items` by the shard of their group.
fn divide<T>(items: Vec<T>, count: usize, group: impl Fn(&T) -> GroupId) -> Vec<Vec<T>> {
    let mut parts: Vec<Vec<T>> = (0..count).map(|_| Vec::new()).collect();
    for item in items {
        parts[index_of(group(&item), count)].push(item);
    }
    parts
}

impl Shards {
    pub(super) fn route(&mut self, input: Input, out: &mut Vec<Output>) {
        use plane::Input::{FlushAll, Peer, TopologyConfirmed};
        let count = self.slots.len();
        match input {
            Input::Disk(done) => self.commit.complete(done, &mut self.disk_out),
            Input::Tick(mut conditions) => self.tick(&mut conditions, out),
            Input::Plane(Peer { replica, connected }) => {
                self.deliver_to_all(|| Input::Plane(Peer { replica, connected }), out);
            }
            Input::Plane(TopologyConfirmed) => {
                self.deliver_to_all(|| Input::Plane(TopologyConfirmed), out);
            }
            Input::Plane(FlushAll) => {
                self.commit.close();
                self.deliver_to_all(|| Input::Plane(FlushAll), out);
            }
            Input::SharedRevision(peer, revision) => {
                self.deliver_to_all(|| Input::SharedRevision(peer, revision), out)
            }
            Input::History(history) => self.deliver_to_all(|| Input::History(history), out),
            Input::RemoveUnknownFolders(revision) => {
                self.deliver_to_all(|| Input::RemoveUnknownFolders(revision), out)
            }
            Input::SyncAll => self.deliver_to_all(|| Input::SyncAll, out),
            Input::PeerGone(peer) => self.deliver_to_all(|| Input::PeerGone(peer), out),
            Input::BeginStop(lead) => {
                self.lending.is_stopping = true;
                self.deliver_to_all(|| Input::BeginStop(lead), out);
            }
            Input::ForgetConsumerGroup { stream, topic, id } => {
                self.deliver_to_all(|| Input::ForgetConsumerGroup { stream, topic, id }, out);
            }
            Input::TopicSurvey(survey) => {
                self.deliver_to_all(|| Input::TopicSurvey(Arc::clone(&survey)), out);
            }
            Input::Replace(all) => {
                let parts = divide(all, count, |log| log.group);
                for (index, part) in parts.into_iter().enumerate() {
                    self.deliver(index, Input::Replace(part), out);
                }
            }
            Input::Ask(token, Question::Stats(groups)) => {
                let parts = divide(groups, count, |group| *group);
                self.ask_each(token, parts, Question::Stats, out);
            }
            Input::Ask(token, Question::StoredOffsets(cursors)) => {
                let parts = divide(cursors, count, |(group, _)| *group);
                self.ask_each(token, parts, Question::StoredOffsets, out);
            }
            Input::Ask(token, Question::PurgeCommitted(groups)) => {
                let parts = divide(groups, count, |group| *group);
                self.ask_each(token, parts, Question::PurgeCommitted, out);
            }
            for_one => self.deliver(self.index_for(&for_one), for_one, out),
        }
    }

    /// Returns the shard of an input that concerns only one. A survey names no group, and begins
    /// with the first shard.
    #[inline]
    pub(super) fn index_for(&self, input: &Input) -> usize {
        let group = match input {
            _ if self.slots.len() == 1 => None,
            Input::Recovered(recovered) => return recovered.shard,
            Input::Request { group, .. }
            | Input::Close(group)
            | Input::ConfirmEmpty(group)
            | Input::CancelWrites(group, _)
            | Input::Plane(plane::Input::ForgetOffset { group, .. })
            | Input::Watch(_, group, _)
            | Input::ReadBarrier(_, group, _)
            | Input::Ask(_, Question::Route((group, _)))
            | Input::Ask(_, Question::Primary(group) | Question::SealedEnd((group, _), _)) => {
                Some(*group)
            }
            Input::Create(log) | Input::OpenExisting(log) | Input::Update(log) => Some(log.group),
            Input::Plane(plane::Input::Frame { frame, .. }) => frame.route(),
            Input::Export(_, task) => task.group(),
            _ => unreachable!("every other input concerns all shards"),
        };
        group.map_or(0, |group| index_of(group, self.slots.len()))
    }

    fn deliver_to_all(&mut self, input: impl Fn() -> Input, out: &mut Vec<Output>) {
        for index in 0..self.slots.len() {
            self.deliver(index, input(), out);
        }
    }

    fn tick(&mut self, conditions: &mut plane::Conditions, out: &mut Vec<Output>) {
        self.commit.tick(conditions, &mut self.disk_out);
        self.polls.iter_mut().for_each(|polls| polls.tick(out));
        // The shards that are scrubbing share one rate, so each is told how many others are.
        let scrubbing = self.count_scrub_passes();
        let demands = Vec::from_iter(self.slots.iter().map(Slot::space_demand));
        self.space_turns.tick(&demands);
        for (index, &demand) in demands.iter().enumerate() {
            let is_scrubbing = self.slots[index].scrub_passes.is_scrubbing;
            let mut of_shard = Box::new(*conditions);
            of_shard.host_surveys_topics = true;
            of_shard.since_boot_micros = self.since_boot_micros;
            of_shard.others_scrubbing = scrubbing.saturating_sub(is_scrubbing.into());
            if demands.len() > 1 {
                of_shard.space_share = self.space_turns.share(index, demand);
            }
            self.deliver(index, Input::Tick(of_shard), out);
        }
        // Deliver the inputs that `commit` and the shards have produced for other shards.
        self.relay_inputs(out);
    }

    /// Asks each shard that has a part of the question, or the first shard if none has.
    fn ask_each<T>(
        &mut self,
        token: u64,
        parts: Vec<Vec<T>>,
        question: fn(Vec<T>) -> Question,
        out: &mut Vec<Output>,
    ) {
        let missing = parts.iter().filter(|part| !part.is_empty()).count();
        if missing > 1 {
            let answer = None;
            self.partial_answers
                .insert(token, PartialAnswer { missing, answer });
        }
        for (index, part) in parts.into_iter().enumerate() {
            if !part.is_empty() || (missing, index) == (0, 0) {
                self.deliver(index, Input::Ask(token, question(part)), out);
            }
        }
    }

    /// Adds a shard's answer, and returns the whole answer if that was its last part.
    pub(super) fn gather(&mut self, token: u64, mut answer: Answer) -> Option<Output> {
        if let Some(partial) = self.partial_answers.remove(&token) {
            if let Some(earlier) = partial.answer {
                answer = earlier.join(answer);
            }
            if partial.missing > 1 {
                let missing = partial.missing - 1;
                let answer = Some(answer);
                self.partial_answers
                    .insert(token, PartialAnswer { missing, answer });
                return None;
            }
        }
        Some(Output::Answer(token, answer))
    }
}
