//! Manages the polls of one group: starts them, tracks those that wait for the disk, enforces their
//! deadlines and sends the replies. It also answers reads of consumer offsets (protocol
//! specification, chapter 06, sections 10.7, 11 and 12).

use std::collections::BTreeMap;

use biplane_journal::DiskCompletion;
use biplane_vsr::constants::ticks_from_secs;
use biplane_wire::PartitionKey;

use super::bookmarks::Bookmarks;
use super::poll_job::{JobStep, PollJob};
use super::possible_duplicate::PossibleDuplicate;
use super::requests::reject;
use crate::format::consumer_offsets::ConsumerKey;
use crate::format::poll::{Start, Strategy};
use crate::format::poll_reply::{PollOrigin, PollReply};
use crate::format::status;
use crate::log::partition::Partition;
use crate::node::context::{Context, while_busy};
use crate::node::io::{Output, PollQuery};
use crate::node::requests::preconditions::Terms;

/// The minimum time between two warnings about a message that does not decrypt.
const DECRYPT_WARNING_TICKS: u64 = ticks_from_secs(60);
/// While this many reads of timed-out polls are still queued, a new poll may not read from disk.
/// Otherwise retries would lengthen the queue until no poll ended in time.
const OVERDUE_READS_MAX: usize = 8;
/// The number of possibly duplicate sends per group that may wait for a read of the stored batch.
const COMPARISONS_MAX: usize = 16;

/// Polls that wait for the disk, and how far consumer groups were served.
#[derive(Debug, Default)]
pub(crate) struct Polls {
    jobs: Vec<PollJob>,
    /// The tokens of disk reads whose polls have timed out.
    overdue: Vec<u64>,
    bookmarks: Bookmarks,
    /// Highest offset served to each consumer group, on this node.
    last_served: BTreeMap<u32, u64>,
    /// Tick before which no further message that does not decrypt is logged.
    quiet_until: u64,
}

/// A poll that has its messages, for [`Polls::answer`].
pub(crate) struct FinishedPoll(PollJob);

impl FinishedPoll {
    /// Returns the possibly duplicate send, if the messages were read for it and not for a
    /// consumer.
    pub(crate) fn take_possible_duplicate(&mut self) -> Option<Box<PossibleDuplicate>> {
        self.0.possible_duplicate.take()
    }

    /// Refuses the poll and returns `None` if the consumer offset at which it started has changed,
    /// or may have changed on a new primary.
    pub(crate) fn unless_stale(self, part: &Partition, cx: &mut Context) -> Option<Self> {
        let stored = || part.state.offsets.visible(self.0.query.key);
        let is_deposed = !part.replica.is_primary();
        if self
            .0
            .expected_consumer_offset
            .is_some_and(|it| it != stored() || is_deposed)
        {
            cx.refuse_poll(self.0.token);
            return None;
        }
        Some(self)
    }
}

impl Polls {
    /// Returns the next tick that the polls need.
    pub(crate) fn wake(&self) -> u64 {
        while_busy(!self.jobs.is_empty()).min(self.bookmarks.wake())
    }

    /// Returns the bytes that bookmarks cache for later polls.
    pub(crate) fn memory(&self) -> usize {
        self.bookmarks.memory()
    }

    pub(crate) fn free_memory(&mut self) {
        self.bookmarks.free();
    }

    /// Starts a poll. Returns `None` if it waits for the disk, or was already answered as empty.
    pub(crate) fn start(
        &mut self,
        token: u64,
        query: PollQuery,
        terms: &Terms,
        part: &Partition,
        cx: &mut Context,
    ) -> Option<FinishedPoll> {
        // The consumer offset includes an auto-commit that has not committed yet.
        let stored = part.state.offsets.visible(query.key);
        let committed = part.last_visible(cx);
        let start = part.poll_start(&query, committed);
        let committed = match part.state.next_offset.checked_sub(1) {
            // The mutation tells readers of messages that are not committed.
            Some(assigned) if biplane_vsr::mutated!(OffsetPublishedEarly) => assigned,
            _ => committed.unwrap_or(0),
        };
        if start == Start::Nothing {
            let reply = PollReply::empty(part.key.partition, committed);
            cx.out.push(Output::PollReply { token, reply });
            return None;
        }
        let mut job = PollJob::new(token, query, start, committed, terms, cx);
        job.may_read = self.overdue.len() < OVERDUE_READS_MAX;
        job.origin = PollOrigin::new(part.replica.view(), stored);
        let commits_next = query.auto_commit && query.strategy == Strategy::Next;
        // A poll that only the primary may answer remembers the consumer offset at which it starts,
        // for `unless_stale`.
        job.expected_consumer_offset = (commits_next && terms.needs_primary).then_some(stored);
        if let Start::Offset(offset) = start {
            job.bookmark = self.bookmarks.take(offset);
        }
        self.finish_or_keep(job.advance(part, cx), job, part, cx)
    }

    /// Reads the stored batch that a send may duplicate, even if consumers cannot see it yet.
    pub(crate) fn read_original(
        &mut self,
        possible_duplicate: Box<PossibleDuplicate>,
        part: &Partition,
        cx: &mut Context,
    ) -> Option<FinishedPoll> {
        let query = possible_duplicate.query();
        let first = possible_duplicate.location.base_offset;
        let last = first + u64::from(query.count.saturating_sub(1));
        let start = Start::Offset(first);
        let comparisons = self
            .jobs
            .iter()
            .filter(|job| job.possible_duplicate.is_some())
            .count();
        let mut job = PollJob::new(
            possible_duplicate.token,
            query,
            start,
            last,
            &Terms::default(),
            cx,
        );
        job.may_read = self.overdue.len() < OVERDUE_READS_MAX && comparisons < COMPARISONS_MAX;
        job.possible_duplicate = Some(possible_duplicate);
        self.finish_or_keep(job.advance(part, cx), job, part, cx)
    }

    /// Returns the job if it has its messages and has decrypted them, and otherwise keeps it
    /// waiting.
    fn finish_or_keep(
        &mut self,
        step: JobStep,
        mut job: PollJob,
        part: &Partition,
        cx: &mut Context,
    ) -> Option<FinishedPoll> {
        if step == JobStep::Finished {
            if let Some(bookmark) = job.stopped_at.take() {
                self.bookmarks.put(bookmark);
            }
            if job.decrypt(part, cx) == JobStep::Finished {
                return Some(FinishedPoll(job));
            }
        }
        self.jobs.push(job);
        None
    }

    /// Passes a disk completion to the poll that waits for it, if any.
    pub(crate) fn on_read(
        &mut self,
        done: &DiskCompletion,
        part: &mut Partition,
        cx: &mut Context,
    ) -> Option<FinishedPoll> {
        self.overdue.retain(|token| *token != done.token);
        let is_awaiting = |job: &PollJob| job.awaited() == Some(done.token);
        let at = self.jobs.iter().position(is_awaiting)?;
        let mut job = self.jobs.swap_remove(at);
        self.finish_or_keep(job.on_read(&done.result, part, cx), job, part, cx)
    }

    /// Removes and returns a poll that has passed its deadline. It is answered with the messages
    /// that it has, or refused.
    pub(crate) fn take_timed_out(&mut self, now: u64) -> Option<FinishedPoll> {
        self.bookmarks.expire(now);
        let at = self.jobs.iter().position(|job| job.deadline <= now)?;
        let mut job = self.jobs.swap_remove(at);
        // A blocked poll that has no messages yet is refused, and not answered as empty.
        job.is_blocked = true;
        self.overdue.extend(job.awaited());
        Some(FinishedPoll(job))
    }

    /// Builds the reply of a poll: its decrypted messages, or a refusal.
    pub(crate) fn finish(
        &mut self,
        FinishedPoll(job): FinishedPoll,
        key: PartitionKey,
        cx: &Context,
    ) -> PollReply {
        if job.is_blocked && job.selection.count() == 0 {
            return PollReply::refused(status::NOT_ACCEPTED);
        }
        let cipher = job.cipher(cx);
        let mut reply = job.selection.finish(key.partition, job.committed);
        if let Some(cipher) = cipher {
            reply = job
                .decryption
                .finish(cipher, reply)
                .unwrap_or_else(|offset| {
                    if cx.now >= self.quiet_until {
                        self.quiet_until = cx.now + DECRYPT_WARNING_TICKS;
                        tracing::warn!(
                            key.stream,
                            key.topic,
                            key.partition,
                            offset,
                            "a message does not decrypt; its key belongs in encryption.key or \
                             encryption.previous_keys, on all nodes"
                        );
                    }
                    PollReply::refused(status::CANNOT_DECRYPT)
                });
        }
        reply
    }

    /// Sends the reply. For an auto-commit poll, `commit` first stores the offset that it reached,
    /// or returns the status that refuses the poll.
    pub(crate) fn answer(
        &mut self,
        polled: FinishedPoll,
        key: PartitionKey,
        cx: &mut Context,
        commit: impl FnOnce((ConsumerKey, u64), &mut Context) -> Result<(), u32>,
    ) {
        let PollJob { token, query, .. } = polled.0;
        let origin = polled.0.origin;
        let mut reply = self.finish(polled, key, cx);
        reply.origin = origin;
        if let Some(last) = reply.last_offset {
            if query.auto_commit
                && let Err(status) = commit((query.key, last), cx)
            {
                reply = PollReply::refused(status);
            } else if let ConsumerKey::Group(group) = query.key {
                let served = self.last_served.entry(group).or_default();
                *served = last.max(*served);
            }
        }
        cx.out.push(Output::PollReply { token, reply });
    }

    /// Refuses the polls that wait for the disk and drops the bookmarks, because the segments have
    /// been replaced or the group closes.
    pub(crate) fn abandon(&mut self, part: &Partition, cx: &mut Context) {
        self.bookmarks = Bookmarks::default();
        for job in self.jobs.drain(..) {
            match job.possible_duplicate {
                Some(send) => reject(
                    send.token,
                    send.request.header(),
                    status::NOT_ACCEPTED,
                    part,
                    cx,
                ),
                None => cx.refuse_poll(job.token),
            }
        }
    }

    /// Forgets what was served to all consumer groups.
    pub(crate) fn forget_served(&mut self) {
        self.last_served.clear();
    }

    /// Whether a consumer group has committed the offset of every message that this node served it.
    pub(crate) fn has_committed_all_served(&self, group: u32, part: &Partition) -> bool {
        part.state.offsets.committed(ConsumerKey::Group(group))
            >= self.last_served.get(&group).copied()
    }
}

/// Encodes the reply to a read of a consumer offset. Returns `None` if no offset is stored.
pub(crate) fn offset_body(key: ConsumerKey, part: &Partition, cx: &Context) -> Option<[u8; 20]> {
    let stored = part.state.offsets.visible(key)?;
    let mut body = [0; 20];
    body[..4].copy_from_slice(&part.key.partition.to_le_bytes());
    body[4..12].copy_from_slice(&part.last_visible(cx).unwrap_or(0).to_le_bytes());
    body[12..].copy_from_slice(&stored.to_le_bytes());
    Some(body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::testing::{commit_batch, partition};

    #[test]
    fn a_single_node_shows_no_message_before_it_is_written() {
        let ((mut part, mut cx), mut polls) = (partition(1), Polls::default());
        let query = PollQuery {
            key: ConsumerKey::Consumer(1),
            strategy: Strategy::First,
            count: 1,
            auto_commit: false,
            primary_only: false,
        };
        commit_batch(&mut part, &mut cx);
        assert!(
            polls
                .start(1, query, &Terms::default(), &part, &mut cx)
                .is_none()
        );
        assert!(matches!(&cx.out[..], [Output::PollReply { reply, .. }] if reply.count == 0));
        let written = part.segments.plan(vec![part.state.resident[0].meta()]);
        part.segments.apply(written);
        let FinishedPoll(job) = polls
            .start(2, query, &Terms::default(), &part, &mut cx)
            .unwrap();
        assert_eq!(job.selection.count(), 1);
    }
}
