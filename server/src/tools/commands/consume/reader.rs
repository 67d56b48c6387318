//! The position of `biplane consume` in each partition, and the requests that advance it (chapter
//! 12 sections 4 and 5). Offsets may have gaps, so each reply decides the next offset.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::{Duration, Instant};

use biplane_wire::request::{
    ConsumerGroupRequest, CreateConsumerGroup, PollMessages, StoreConsumerOffset,
};
use biplane_wire::response::SyncReply;
use biplane_wire::v12::{Context, Fetch, FetchTarget, Fetched, ReadLimits, code, status};
use biplane_wire::{
    AckLevel, Batches, ClientCode, Codec as _, Consumer, ConsumerKind, ErrorCode, Identifier,
    Message, Operation, OptionalPartition, PollingKind, PollingStrategy, Verify,
};

use super::ConsumeArgs;
use super::deleted::Expected;
use super::keys::KeyFilter;
use super::output::Delivery;
use super::span::{self, Span};
use super::unstored::{Delivered, Unstored};
use super::window::Window;
use crate::tools::commands::topic_address::TopicAddress;
use crate::tools::commands::values::Position;
use crate::tools::connect::{Attempts, Error, Outcome, Session};
use crate::tools::words;

/// The largest size of a reply, unless its first message is larger.
const REPLY_BYTES: u32 = 4 << 20;
/// Partitions in one request.
const TARGETS_MAX: usize = 1000;
/// How long a round over all primaries waits for messages, and so for a signal.
const WAIT: Duration = Duration::from_millis(300);
/// Longer than a link waits: at this deadline a node may answer with less than it has.
const TIMEOUT_MICROS: u64 = 30_000_000;
/// The time between two checks of the partitions of the topic, or of the member.
const REVIEW_PERIOD: Duration = Duration::from_secs(1);
/// The consumer for reads outside a group. It stores no offset.
const UNGROUPED_CONSUMER: Consumer<'static> = Consumer {
    kind: ConsumerKind::Consumer,
    id: Identifier::Numeric(1),
};
pub(super) const AGAIN: Error = Error::Status(ErrorCode::TransientNotAccepted.as_u32());
const NOT_OWNED: ErrorCode = ErrorCode::ConsumerGroupPartitionNotOwned;

#[derive(Clone, Copy)]
struct Cursor {
    /// The next offset to read; `None` means after the group's stored offset.
    next: Option<u64>,
    expected: Expected,
    /// The offset behind the last message that is wanted.
    end: u64,
    /// The partition's incarnation. The offsets are valid only within it.
    incarnation: u64,
}

impl Cursor {
    fn move_to(&mut self, next: Option<u64>) {
        self.next = next;
        self.expected = next.map_or(Expected::AfterStored, Expected::Offset);
    }
}

/// The partitions that one request asks of their primary.
pub(super) struct Planned {
    primary: u8,
    partitions: Vec<u32>,
    wait: Duration,
}

/// The content of one reply.
#[derive(Default)]
pub(super) struct Page {
    pub(super) messages: u64,
    /// The refusal of a partition.
    pub(super) trouble: Option<Error>,
}

#[derive(PartialEq)]
pub(super) enum Stored {
    All,
    /// The member has lost a partition.
    Refused,
}

pub(super) struct Reader<'a> {
    session: Session<'a>,
    args: &'a ConsumeArgs,
    window: Window,
    pub(super) keys: KeyFilter<'a>,
    topic_address: &'a TopicAddress,
    group: Option<Identifier<'a>>,
    cursors: BTreeMap<u32, Cursor>,
    /// The offsets to store. They are kept when a partition moves to another member, because the
    /// new owner waits for them.
    unstored: Unstored,
    /// `None` when the next check is due at once.
    reviewed: Option<Instant>,
    /// The partition that a request names first, so that a full one does not starve the others.
    turn: u32,
    /// The last round brought messages, so the next does not wait at an idle primary.
    is_busy: bool,
}

impl<'a> Reader<'a> {
    pub(super) fn open(
        mut session: Session<'a>,
        args: &'a ConsumeArgs,
        topic_address: &'a TopicAddress,
        group: Option<Identifier<'a>>,
    ) -> Outcome<Self> {
        let count = session.with_retries(Session::partitions)?;
        let mut reader = Self {
            session,
            args,
            window: Window::of(args),
            keys: KeyFilter::of(args),
            topic_address,
            group,
            cursors: BTreeMap::new(),
            unstored: Unstored::default(),
            reviewed: None,
            turn: 0,
            is_busy: false,
        };
        if let Some(id) = args.partition.iter().find(|id| **id >= count) {
            let last = count - 1;
            return Err(format!("--partition {id}: {topic_address} has 0 to {last}").into());
        }
        let from = args.last.map_or(args.from, Position::BeforeEnd);
        let is_wanted = |id: &u32| args.partition.is_empty() || args.partition.contains(id);
        let mut spans = Vec::new();
        for partition in (0..count)
            .filter(is_wanted)
            .filter(|_| args.group.is_none())
        {
            let (span, cursor) = reader.session.with_retries(|session| {
                let span =
                    Span::find(session, partition, from, reader.window.end, args.timestamps)?;
                Ok((span, begin(session, args, span, from)?))
            })?;
            spans.push(span);
            reader.cursors.insert(partition, cursor);
        }
        span::warn_if_empty(&spans);
        Ok(reader)
    }

    fn consumer(&self) -> Consumer<'a> {
        let kind = ConsumerKind::Group;
        self.group
            .map_or(UNGROUPED_CONSUMER, |id| Consumer { kind, id })
    }

    /// Returns this member's partitions, after it has joined the group if it was no member.
    fn ensure_membership(&mut self, group: Identifier<'_>) -> Outcome<Vec<u32>> {
        if let Some(partitions) = assignment(&mut self.session, group)? {
            return Ok(partitions);
        }
        // The answer may be that of another topic, which has taken the name. The lookup notices
        // that, and the member then keeps its position instead of repeating unstored messages.
        self.session.partitions()?;
        if let Some(partitions) = assignment(&mut self.session, group)? {
            return Ok(partitions);
        }
        // The group's offsets may have changed while this reader was no member.
        self.cursors.clear();
        self.unstored = Unstored::default();
        join(&mut self.session, group)?;
        assignment(&mut self.session, group)?.ok_or(AGAIN)
    }

    /// Follows the partitions that the group assigns, or that the topic gains and loses.
    fn review(&mut self) -> Outcome<()> {
        let partitions = match self.group {
            Some(group) => self.ensure_membership(group)?,
            None if self.args.follow && self.args.partition.is_empty() => {
                (0..self.session.partitions()?).collect()
            }
            None if self.args.follow => {
                let mut chosen = self.args.partition.clone();
                chosen.sort_unstable();
                chosen
            }
            None => return Ok(()),
        };
        self.cursors
            .retain(|id, _| partitions.binary_search(id).is_ok());
        for partition in partitions {
            if let Entry::Vacant(entry) = self.cursors.entry(partition) {
                let session = &mut self.session;
                let (until, timestamps) = (self.window.end, self.args.timestamps);
                let span = Span::find(session, partition, Position::Start, until, timestamps)?;
                let mut cursor = begin(session, self.args, span, Position::Start)?;
                if self.group.is_some() {
                    cursor.move_to(None);
                }
                entry.insert(cursor);
                // Another member may have stored later offsets meanwhile.
                self.unstored.forget(partition);
            }
        }
        Ok(())
    }

    /// The requests of the next round; `None` when all is read.
    pub(super) fn plan(&mut self) -> Outcome<Option<Vec<Planned>>> {
        if self.reviewed.is_none_or(|at| at.elapsed() >= REVIEW_PERIOD) {
            self.review()?;
            self.reviewed = Some(Instant::now());
        }
        let mut by_primary: BTreeMap<u8, Vec<u32>> = BTreeMap::new();
        let in_turn = self
            .cursors
            .range(self.turn..)
            .chain(self.cursors.range(..self.turn));
        for (&partition, _) in in_turn.filter(|(_, it)| it.next.unwrap_or(0) < it.end) {
            let (primary, _) = self.session.route(partition)?;
            by_primary.entry(primary).or_default().push(partition);
        }
        if by_primary.is_empty() && !self.args.follow {
            return Ok(None);
        } else if by_primary.is_empty() {
            std::thread::sleep(WAIT);
        }
        let requests = by_primary
            .values()
            .map(|it| it.len().div_ceil(TARGETS_MAX))
            .sum::<usize>();
        let wait = match requests {
            _ if !self.args.follow => Duration::ZERO,
            0 | 1 => WAIT,
            _ if self.is_busy => Duration::ZERO,
            requests => WAIT / requests as u32,
        };
        self.is_busy = false;
        let planned = by_primary.iter().flat_map(|(&primary, all)| {
            let parts = all.chunks(TARGETS_MAX).map(<[u32]>::to_vec);
            parts.map(move |partitions| Planned {
                primary,
                partitions,
                wait,
            })
        });
        Ok(Some(planned.collect()))
    }

    pub(super) fn fetch(&mut self, planned: &Planned, count: u32) -> Outcome<Message> {
        let target = |partition: &u32| {
            let cursor = self.cursors.get(partition)?;
            let from = cursor
                .next
                .map_or(strategy(PollingKind::Next, 0), |offset| {
                    strategy(PollingKind::Offset, offset)
                });
            Some(FetchTarget::new(
                *partition,
                from,
                REPLY_BYTES,
                cursor.incarnation,
                0,
            ))
        };
        let targets: Vec<FetchTarget> = planned.partitions.iter().filter_map(target).collect();
        // Since the plan was made, a refused store may have taken these partitions away.
        let first = targets.first().ok_or(AGAIN)?.strategy;
        let poll = PollMessages {
            consumer: self.consumer(),
            count,
            ..poll(&self.session, 0, first)
        };
        let body = Fetch::new(poll, limits(planned.wait), targets).encode();
        self.session.at(planned.primary, |link| {
            link.read(code::FETCH, Context::default(), &body)
        })
    }

    /// Hands the selected messages of a reply to `deliver`, and moves past the reply. Outside a
    /// group it hands over at most `count`; a member must not fetch more than it prints.
    pub(super) fn take<'r>(
        &mut self,
        reply: &'r Message,
        count: u64,
        mut deliver: impl FnMut(Delivery<'r>),
    ) -> Outcome<Page> {
        let fetched = Fetched::decode(reply.body())?;
        let mut page = Page::default();
        let refused = fetched.entries.iter().find(|(entry, _)| entry.status != 0);
        if let Some((entry, _)) = refused
            && self
                .session
                .may_be_of_another_topic(&Error::Status(entry.status))
        {
            page.trouble = Some(AGAIN);
            return Ok(page);
        }
        // Other members are still processing all these partitions, and this read did not wait.
        if fetched.entries.is_empty() && !self.args.follow {
            std::thread::sleep(WAIT);
        }
        let is_empty = fetched
            .entries
            .iter()
            .all(|(entry, _)| entry.messages_count == 0);
        let consumer = self.consumer();
        for (entry, records) in &fetched.entries {
            let partition = entry.partition;
            let Some(cursor) = self.cursors.get_mut(&partition) else {
                continue;
            };
            let reached = match first_offset(records) {
                // `current_offset` is 0 in a partition that never had a message, too.
                None if is_empty && entry.current_offset > 0 => Some(entry.current_offset + 1),
                first => first,
            };
            let checked = match reached {
                _ if entry.status != 0 => Err(Error::Status(entry.status)),
                Some(reached) => {
                    let reached = reached.min(cursor.end);
                    let session = &mut self.session;
                    cursor.expected.check(session, consumer, partition, reached)
                }
                None => Ok(()),
            };
            if let Err(error) = checked {
                let refusal = self.refusal(partition, error);
                page.trouble = page.trouble.take().or(Some(refusal));
                continue;
            }
            for batch in Batches::new(records, Verify::Layout) {
                let batch = batch.map_err(|error| Error::Protocol(error.to_string()))?;
                let timestamp = batch.header().base_timestamp();
                let first_origin = batch.header().origin_timestamp();
                for frame in batch.frames() {
                    let delta = u64::from(frame.header.timestamp_delta());
                    let message = Delivery {
                        partition,
                        offset: batch.offset_of(&frame),
                        timestamp,
                        origin_timestamp: first_origin.saturating_add(delta),
                        frame,
                    };
                    if (page.messages < count || self.group.is_some())
                        && message.offset < cursor.end
                        && self.window.contains(&message)
                        && self.keys.admits(&message)
                    {
                        deliver(message);
                        page.messages += 1;
                    }
                }
            }
            if entry.messages_count > 0 {
                cursor.move_to(Some(entry.next_offset));
                self.turn = partition + 1;
                self.is_busy = true;
            } else if is_empty && !self.args.follow {
                // The group has read the rest already, or retention has taken it.
                cursor.end = 0;
            }
        }
        Ok(page)
    }

    /// What the refusal of one partition means for the reader.
    fn refusal(&mut self, partition: u32, error: Error) -> Error {
        let is_followed = self.args.follow && self.args.partition.is_empty();
        match error.code() {
            Some(NOT_OWNED) => {}
            _ if is_missing_group(&error) => {}
            Some(ErrorCode::PartitionNotFound) if is_followed => {}
            _ if matches!(error, Error::Status(status::HISTORY_UNAVAILABLE)) => {
                self.session.forget_routes();
                let reading = self
                    .cursors
                    .get(&partition)
                    .map(|cursor| cursor.incarnation);
                match self.session.route(partition) {
                    // The session has followed the topic to a new name.
                    Ok((_, context)) if Some(context.incarnation) == reading => return AGAIN,
                    Ok(_) => {}
                    Err(error) => return error,
                }
                let change = format!("{} was purged or created again", self.topic_address);
                if !self.args.follow {
                    return change.into();
                }
                words::complain(format_args!("{change}; partition {partition} starts anew"));
            }
            _ => return error,
        }
        if error.code() != Some(NOT_OWNED) {
            self.unstored.forget(partition);
        }
        self.cursors.remove(&partition);
        self.reviewed = None;
        AGAIN
    }

    pub(super) fn on_delivered(&mut self, messages: impl Iterator<Item = Delivered>) {
        for message in messages {
            if let Some(cursor) = self.cursors.get(&message.partition) {
                self.unstored.push(message, cursor.incarnation);
            }
        }
    }

    /// Tells the group that the messages within the first `length` bytes of the output are read.
    pub(super) fn store(&mut self, length: u64) -> Outcome<Stored> {
        let mut outcome = Stored::All;
        for (last, incarnation) in self.unstored.take_within(length) {
            let (partition, offset) = (last.partition, last.offset);
            let consumer = self.consumer();
            let stored = self.session.with_retries(|session| {
                let (primary, mut context) = session.route(partition)?;
                context.incarnation = incarnation;
                let body = StoreConsumerOffset {
                    consumer,
                    stream: session.stream,
                    topic: session.topic,
                    partition: OptionalPartition(Some(partition)),
                    offset,
                    ack: AckLevel::Quorum,
                }
                .encode();
                session.at(primary, |link| {
                    link.replicate(Operation::StoreConsumerOffset, context, &[], &body)
                })
            });
            match stored.map_err(|error| self.refusal(partition, error)) {
                Ok(_) => continue,
                Err(error) if error.is_transient() => outcome = Stored::Refused,
                Err(error) => return Err(error),
            }
            self.unstored.forget(partition);
            words::complain(format_args!(
                "offset {offset} was not stored, because this member has lost partition \
                 {partition}; the group may read some messages again"
            ));
        }
        Ok(outcome)
    }

    /// Moves the cursors back to the end of the written messages, since those fetched beyond them
    /// are dropped.
    pub(super) fn return_to_delivered(&mut self) {
        for (partition, cursor) in &mut self.cursors {
            cursor.move_to(self.unstored.last_offset(*partition).map(|last| last + 1));
        }
    }

    /// Moves the cursors back for the second pass of `--latest`.
    pub(super) fn return_to_latest(&mut self) {
        let mut ranges = self.keys.end_search();
        for (partition, cursor) in &mut self.cursors {
            let range = ranges.remove(partition).unwrap_or_default();
            cursor.move_to(Some(range.start));
            cursor.end = range.end;
        }
    }

    pub(super) fn keep_alive(&mut self) -> Outcome<()> {
        self.session.keep_alive()
    }

    pub(super) fn recover(&mut self, error: Error, attempts: &mut Attempts) -> Outcome<()> {
        self.reviewed = None;
        // A topic that was created again lacks the group until the next check.
        let error = if is_missing_group(&error) {
            AGAIN
        } else {
            error
        };
        self.session.recover(error, attempts)
    }
}

pub(super) const fn strategy(kind: PollingKind, value: u64) -> PollingStrategy {
    PollingStrategy { kind, value }
}

pub(super) fn limits(wait: Duration) -> ReadLimits {
    ReadLimits::new(wait.as_micros() as u64, 1, REPLY_BYTES, TIMEOUT_MICROS)
}

/// Returns a request that polls one message.
pub(super) fn poll<'a>(
    session: &Session<'a>,
    partition: u32,
    strategy: PollingStrategy,
) -> PollMessages<'a> {
    PollMessages {
        consumer: UNGROUPED_CONSUMER,
        stream: session.stream,
        topic: session.topic,
        partition: OptionalPartition(Some(partition)),
        strategy,
        count: 1,
        auto_commit: false,
    }
}

fn first_offset(records: &[u8]) -> Option<u64> {
    let batch = Batches::new(records, Verify::Layout).next()?.ok()?;
    let frame = batch.frames().next()?;
    Some(batch.offset_of(&frame))
}

/// `span` begins at `from`.
fn begin(
    session: &mut Session<'_>,
    args: &ConsumeArgs,
    span: Span,
    from: Position,
) -> Outcome<Cursor> {
    Ok(Cursor {
        next: Some(span.from),
        expected: match from {
            Position::Start | Position::BeforeEnd(_) => Expected::Oldest,
            Position::End | Position::Offset(_) | Position::Time(_) => Expected::Offset(span.from),
        },
        end: if args.follow { u64::MAX } else { span.until },
        incarnation: session.route(span.partition)?.1.incarnation,
    })
}

fn membership(session: &Session<'_>, group: Identifier<'_>) -> Vec<u8> {
    let (stream, topic) = (session.stream, session.topic);
    ConsumerGroupRequest {
        stream,
        topic,
        group,
    }
    .encode()
}

fn is_missing_group(error: &Error) -> bool {
    use ErrorCode::{ConsumerGroupIdNotFound, ConsumerGroupNameNotFound};
    matches!(
        error.code(),
        Some(ConsumerGroupIdNotFound | ConsumerGroupNameNotFound)
    )
}

/// The member's partitions, ascending; `None` if the client is no member.
fn assignment(session: &mut Session<'_>, group: Identifier<'_>) -> Outcome<Option<Vec<u32>>> {
    let (code, body) = (
        ClientCode::SyncConsumerGroup.as_u32(),
        membership(session, group),
    );
    match session.at(session.leader(), |link| {
        link.read(code, Context::default(), &body)
    }) {
        Ok(reply) if reply.body().is_empty() => Ok(None),
        Err(error) if is_missing_group(&error) => Ok(None),
        reply => {
            let mut partitions = SyncReply::decode(reply?.body())?.partitions;
            partitions.sort_unstable();
            Ok(Some(partitions))
        }
    }
}

/// Creates the group if it is missing.
fn join(session: &mut Session<'_>, group: Identifier<'_>) -> Outcome<()> {
    let body = membership(session, group);
    match session.write(Operation::JoinConsumerGroup, &body) {
        Err(error) if is_missing_group(&error) => {}
        joined => return joined,
    }
    let Identifier::Named(name) = group else {
        return Err("--group: no group has this id; the name of a new one needs a letter".into());
    };
    let (stream, topic) = (session.stream, session.topic);
    let creation = CreateConsumerGroup {
        stream,
        topic,
        name,
    }
    .encode();
    match session.write(Operation::CreateConsumerGroup, &creation) {
        Err(error) if error.code() != Some(ErrorCode::ConsumerGroupNameAlreadyExists) => Err(error),
        _ => session.write(Operation::JoinConsumerGroup, &body),
    }
}
