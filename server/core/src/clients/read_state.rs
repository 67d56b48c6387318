//! The state of one read of protocol 0.12, which may wait for messages (a long poll): its decoded
//! request, what its partitions have reported, and its reply so far. The node keeps this between
//! the steps of the core until it replies.
//!
//! A fetch reads several partitions, called its targets, and a poll is a fetch with one target. A
//! watch on each partition reports how many messages are available there.
//!
//! A target is *hidden* while its partition moves between members of a consumer group, and then
//! appears empty.

use std::collections::{BTreeMap, BTreeSet};

use biplane_partition_plane::{BodyPart, ConsumerKey, PollQuery, PollReply, Prospect, Strategy};
use biplane_wire::request::{GetConsumerOffset, PollMessages};
use biplane_wire::response::PolledMessages;
use biplane_wire::v12::{Context, DeferredPoll, Fetch, FetchEntry, PollHead, ReadLimits, code};
use biplane_wire::{Codec as _, Counted, ErrorCode, GroupId, OptionalPartition};

use super::polls::{default_partition, named, strategy};
use super::session::{Bound, RequestInfo};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// The read waits for messages.
    Waiting,
    /// The read's wait for messages has ended. It now waits until its connection has finished the
    /// current request.
    Woken,
    /// The read polls its targets, one at a time.
    Polling,
}

/// How a read counts against the memory budget. A *slot* here is the memory that lets a read wait.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitSlot {
    /// The read does not want to wait, and counts as any request.
    Unneeded,
    /// The read may wait, and has taken this many bytes of the share for waiting reads.
    Taken(usize),
    /// The read found no capacity to wait. It counts as any request, and is refused unless it finds
    /// a message at once.
    Lacking,
}

pub(super) struct Read {
    /// Identifies the read in its watches, timers and polls.
    pub(super) number: u64,
    /// The request's connection and header.
    pub(super) info: RequestInfo,
    pub(super) bound: Bound,
    /// The consumer and its topic by their numeric ids, without a partition.
    pub(super) named: GetConsumerOffset<'static>,
    pub(super) demand: ReadDemand,
    pub(super) targets: Targets,
    pub(super) phase: Phase,
    /// The ticks at which its wait ends, and at which its client gives up.
    pub(super) wake_at: u64,
    pub(super) deadline: u64,
    pub(super) slot: WaitSlot,
    pub(super) reply: PartialReply,
}

/// One partition of a read.
pub(super) struct Target {
    pub(super) partition: u32,
    pub(super) strategy: Strategy,
    pub(super) bytes_max: usize,
    pub(super) context: Option<Context>,
    /// What its watch last reported, or the status that says why it has no watch.
    pub(super) found: Option<Result<Prospect, u32>>,
    /// The number of messages in that report. It is reset when the partition is polled.
    pub(super) ready: u32,
}

impl Target {
    pub(super) fn new(
        partition: u32,
        strategy: Strategy,
        bytes_max: usize,
        context: Option<Context>,
    ) -> Self {
        Self {
            partition,
            strategy,
            bytes_max,
            context,
            found: None,
            ready: 0,
        }
    }
}

/// The targets of a read, and the totals of what their watches have reported.
#[derive(Default)]
pub(super) struct Targets {
    pub(super) all: Vec<Target>,
    /// The index of each target that has a watch.
    pub(super) watched: BTreeMap<GroupId, usize>,
    /// The indexes of the targets that the last polls skipped as hidden.
    pub(super) hidden: BTreeSet<usize>,
    reported: usize,
    ready: u64,
    /// Whether a watch has reported an error since the read's last turn.
    has_error: bool,
}

impl Targets {
    pub(super) fn new(all: Vec<Target>) -> Self {
        Self {
            all,
            ..Self::default()
        }
    }

    pub(super) fn record_report(&mut self, index: usize, found: Result<Prospect, u32>) {
        self.take_ready(index);
        let target = &mut self.all[index];
        let ready = found.map_or(0, |it| it.end.saturating_sub(it.start));
        target.ready = u32::try_from(ready).unwrap_or(u32::MAX);
        self.ready += u64::from(target.ready);
        self.reported += usize::from(target.found.replace(found).is_none());
        self.has_error |= found.is_err();
    }

    /// Makes the messages of a hidden target count again.
    pub(super) fn unhide(&mut self, index: usize) {
        self.hidden.remove(&index);
        if let Some(found @ Ok(_)) = self.all[index].found {
            self.record_report(index, found);
        }
    }

    /// Returns whether a target may have messages, and stops counting them until its next report.
    pub(super) fn take_ready(&mut self, index: usize) -> bool {
        let ready = std::mem::take(&mut self.all[index].ready);
        self.ready -= u64::from(ready);
        ready > 0
    }

    /// Whether every target has reported, and there is an error or at least `min_count` messages.
    pub(super) fn is_due(&self, min_count: u32) -> bool {
        self.reported == self.all.len() && (self.has_error || self.ready >= u64::from(min_count))
    }

    /// Keeps the errors so far from waking the read again. Its polls find those that last, and one
    /// that has passed, as of a partition that was opening, must not end the wait.
    pub(super) fn begin_turn(&mut self) {
        self.has_error = false;
    }

    /// Whether new messages in any target would be reported.
    pub(super) fn are_watched(&self) -> bool {
        self.watched.len() == self.all.len()
    }
}

/// What a client asks of all targets together.
#[derive(Clone, Copy)]
pub(super) struct ReadDemand {
    pub(super) is_fetch: bool,
    /// The most messages in the reply.
    pub(super) count: u32,
    /// The read waits for this many messages.
    pub(super) min_count: u32,
    /// The most bytes of records in the reply.
    pub(super) bytes_max: usize,
    pub(super) auto_commit: bool,
}

impl ReadDemand {
    pub(super) fn query(&self, key: ConsumerKey, strategy: Strategy, taken: u32) -> PollQuery {
        PollQuery {
            key,
            strategy,
            count: self.count - taken,
            auto_commit: self.auto_commit,
            primary_only: false,
        }
    }
}

/// A reply that is being assembled from the polls of the targets.
#[derive(Default)]
pub(super) struct PartialReply {
    /// One entry for each target so far, in order. It has the partition's status, offsets and
    /// message count.
    pub(super) entries: Vec<FetchEntry>,
    /// The batches of all entries, as buffers that the reply shares without a copy.
    records: Vec<BodyPart>,
    pub(super) count: u32,
    pub(super) bytes: usize,
}

impl PartialReply {
    /// Adds an entry without messages. `served` is the partition's request context, or an error
    /// status.
    pub(super) fn begin(&mut self, target: &Target, served: Result<Context, u32>) {
        let mut entry = FetchEntry::default();
        entry.partition = target.partition;
        entry.status = served.err().unwrap_or(0);
        entry.context = served.unwrap_or_default();
        if let (Ok(_), Some(Ok(found))) = (served, target.found) {
            entry.next_offset = found.start;
            entry.current_offset = found.end.saturating_sub(1);
        }
        self.entries.push(entry);
    }

    /// Puts what a poll found into the last entry.
    pub(super) fn add(&mut self, polled: PollReply) {
        let entry = self.entries.last_mut().expect("a poll has begun its entry");
        let mut parts = polled.body.into_iter();
        entry.status = polled.status;
        if let Some(head) = parts.next()
            && let Ok(head) = PolledMessages::decode(head.as_bytes())
        {
            let bytes = polled.body_len - PolledMessages::HEAD_SIZE;
            entry.current_offset = head.current_offset;
            entry.messages_count = polled.count;
            entry.next_offset = polled.last_offset.map_or(entry.next_offset, |it| it + 1);
            entry.records_len = u32::try_from(bytes).expect("a reply is far below 4 GiB");
            (self.count, self.bytes) = (self.count + polled.count, self.bytes + bytes);
            self.records.extend(parts);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0 && self.entries.iter().all(|it| it.status == 0)
    }

    /// Drops the entries of hidden targets. An empty entry would name a `next_offset`, and the
    /// client would continue from that offset, into messages that are in flight at another member.
    pub(super) fn leave_out(&mut self, indexes: &BTreeSet<usize>) {
        for index in indexes.iter().rev() {
            self.entries.remove(*index);
        }
    }

    /// Returns the body and its length, or the status of a poll that failed.
    pub(super) fn into_body(mut self, is_fetch: bool) -> Result<(Vec<BodyPart>, usize), u32> {
        let head = match self.entries[..] {
            [only] if !is_fetch && only.status != 0 => return Err(only.status),
            [it] if !is_fetch => PollHead::new(
                it.partition,
                it.current_offset,
                it.messages_count,
                it.context,
            )
            .encode(),
            _ => Counted(self.entries).encode(),
        };
        let length = head.len() + self.bytes;
        self.records.insert(0, BodyPart::Bytes(head.into()));
        Ok((self.records, length))
    }
}

/// A decoded `PollMessages`, `PollMessagesDeferred` (a long poll) or `FetchMessages`.
pub(super) struct ReadRequest<'a> {
    /// The consumer and its topic as the client names them, in the form of an offset request.
    pub(super) named: GetConsumerOffset<'a>,
    pub(super) demand: ReadDemand,
    pub(super) limits: ReadLimits,
    pub(super) targets: Vec<Target>,
}

pub(super) fn decode<'a>(info: &RequestInfo, body: &'a [u8]) -> Result<ReadRequest<'a>, ErrorCode> {
    let malformed = |_| ErrorCode::InvalidCommand;
    let is_fetch = info.header.code() == code::FETCH;
    // The limits include the `PollHead`, which precedes the records in the reply to a poll.
    let demand = |limits: ReadLimits, count, auto_commit| ReadDemand {
        is_fetch,
        count,
        min_count: limits.min_count,
        bytes_max: limits.max_bytes as usize - if is_fetch { 0 } else { PollHead::SIZE },
        auto_commit,
    };
    let DeferredPoll { poll, limits, .. } = match info.header.code() {
        code::FETCH => {
            let fetch = Fetch::decode(body).map_err(malformed)?;
            let targets = fetch.targets.iter().map(|it| {
                let context = Context::new(it.incarnation, it.owner_generation, 0);
                Target::new(
                    it.partition,
                    strategy(it.strategy),
                    it.max_bytes as usize,
                    Some(context),
                )
            });
            return Ok(ReadRequest {
                named: GetConsumerOffset {
                    consumer: fetch.consumer,
                    stream: fetch.stream,
                    topic: fetch.topic,
                    partition: OptionalPartition(None),
                },
                demand: demand(fetch.limits, fetch.count, fetch.auto_commit),
                limits: fetch.limits,
                targets: targets.collect(),
            });
        }
        code::POLL_DEFERRED => DeferredPoll::decode(body).map_err(malformed)?,
        _ => {
            // A plain poll does not wait, and has no size limit or timeout.
            let at_once = ReadLimits::new(0, 0, u32::MAX, u64::MAX);
            DeferredPoll::new(PollMessages::decode(body).map_err(malformed)?, at_once)
        }
    };
    let partition = poll.partition.0.or(default_partition(&poll.consumer));
    let partition = partition.ok_or(ErrorCode::InvalidIdentifier)?;
    Ok(ReadRequest {
        named: named(&poll),
        demand: demand(limits, poll.count, poll.auto_commit),
        limits,
        targets: vec![Target::new(
            partition,
            strategy(poll.strategy),
            usize::MAX,
            info.context(),
        )],
    })
}
