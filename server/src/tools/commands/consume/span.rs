//! Which offsets of a partition `--from`, `--last` and `--until` mean.

use std::ops::Range;
use std::time::Duration;

use biplane_wire::v12::{Context, DeferredPoll, PollHead, code};
use biplane_wire::{Batches, Codec as _, PollingKind, PollingStrategy, Verify};

use super::reader::{AGAIN, limits, poll, strategy};
use super::stored;
use crate::tools::commands::values::{Position, Timestamps};
use crate::tools::commands::{copied, distance};
use crate::tools::connect::{Error, Outcome, Session};
use crate::tools::words;

const BACKWARD: &str = "--from lies after --until, so no message is in that range";

#[derive(Clone, Copy)]
pub(super) struct Span {
    pub(super) partition: u32,
    pub(super) from: u64,
    /// One past the offset of the last message that is wanted.
    pub(super) until: u64,
    /// One past the offset of the partition's last message.
    end: u64,
}

impl Span {
    /// In `from`, [`Position::BeforeEnd`] counts back from `until`.
    pub(super) fn find(
        session: &mut Session<'_>,
        partition: u32,
        from: Position,
        until: Option<Position>,
        timestamps: Option<Timestamps>,
    ) -> Outcome<Self> {
        let mut probe = Probe::open(session, partition)?;
        let end = probe.end;
        let until = probe
            .offset_of(until.unwrap_or(Position::End), end, timestamps)?
            .min(end);
        Ok(Self {
            partition,
            from: probe.offset_of(from, until, timestamps)?,
            until,
            end,
        })
    }
}

/// The offset of the partition's oldest message, or its end if it has none.
pub(super) fn oldest_offset(session: &mut Session<'_>, partition: u32) -> Outcome<u64> {
    Probe::open(session, partition)?.first(strategy(PollingKind::Offset, 0), 1)
}

/// The offset of the first message whose origin timestamp is at least `micros`, or else the
/// partition's end.
pub(in crate::tools::commands) fn offset_by_origin(
    session: &mut Session<'_>,
    partition: u32,
    micros: u64,
) -> Outcome<u64> {
    Probe::open(session, partition)?.by_origin(micros)
}

/// Refuses a `--from` after `--until`, where that is evident without asking the server.
pub(super) fn check_order(from: Position, until: Option<Position>) -> Outcome<()> {
    match (from, until) {
        (Position::Offset(from), Some(Position::Offset(until)))
        | (Position::Time(from), Some(Position::Time(until)))
            if from > until =>
        {
            Err(format!("{BACKWARD}; swap them").into())
        }
        _ => Ok(()),
    }
}

/// Says why nothing is printed, if the range is the reason.
pub(super) fn warn_if_empty(spans: &[Span]) {
    let Some(longest) = spans.iter().max_by_key(|span| span.end) else {
        return;
    };
    let is_backward = |span: &Span| span.from.min(span.end) > span.until;
    if longest.from > longest.end {
        words::complain(format_args!(
            "--from {} is an offset beyond the end, which is {}",
            longest.from, longest.end
        ));
    } else if spans.iter().all(|span| span.from >= span.until) && spans.iter().any(is_backward) {
        words::complain(BACKWARD);
    }
}

/// A message in the reply to a probe.
struct Seen {
    offset: u64,
    timestamp: u64,
    origin_timestamp: u64,
}

/// Polls one partition to learn where its messages are.
struct Probe<'s, 'a> {
    session: &'s mut Session<'a>,
    partition: u32,
    end: u64,
}

impl<'s, 'a> Probe<'s, 'a> {
    fn open(session: &'s mut Session<'a>, partition: u32) -> Outcome<Self> {
        let mut probe = Self {
            session,
            partition,
            end: 0,
        };
        let (head, last) = probe.peek(strategy(PollingKind::Last, 0), 1)?;
        // `current_offset` is 0 both in an empty partition and in one with a single message.
        if !last.is_empty() || head.current_offset > 0 {
            probe.end = head.current_offset + 1;
        }
        Ok(probe)
    }

    /// Polls once for `count` messages. Returns the reply's header, and the messages that fit into
    /// the reply.
    fn peek(&mut self, at: PollingStrategy, count: u64) -> Outcome<(PollHead, Vec<Seen>)> {
        let (primary, context) = self.session.route(self.partition)?;
        let mut request = poll(self.session, self.partition, at);
        request.count = count.try_into().unwrap_or(u32::MAX);
        let body = DeferredPoll::new(request, limits(Duration::ZERO)).encode();
        let reply = self.session.at(primary, |link| {
            link.read(code::POLL_DEFERRED, context, &body)
        })?;
        let parts = reply.body().split_at_checked(PollHead::SIZE);
        let (head, records) = parts.unwrap_or_default();
        let mut seen = Vec::new();
        for batch in Batches::new(records, Verify::Layout) {
            let batch = batch.map_err(|error| Error::Protocol(error.to_string()))?;
            let first_origin = batch.header().origin_timestamp();
            seen.extend(batch.frames().map(|frame| Seen {
                offset: batch.offset_of(&frame),
                timestamp: batch.header().base_timestamp(),
                origin_timestamp:
                    first_origin.saturating_add(frame.header.timestamp_delta().into()),
            }));
        }
        Ok((PollHead::decode(head)?, seen))
    }

    /// Returns the first offset that this poll finds, or else the end of the partition.
    fn first(&mut self, at: PollingStrategy, count: u64) -> Outcome<u64> {
        let (_, seen) = self.peek(at, count)?;
        Ok(seen.first().map_or(self.end, |it| self.end.min(it.offset)))
    }

    /// A node has no index of origin timestamps, so the command reads the messages.
    fn by_origin(&mut self, micros: u64) -> Outcome<u64> {
        let mut next = 0;
        while next < self.end {
            let (head, seen) = self.peek(strategy(PollingKind::Offset, next), self.end - next)?;
            if let Some(found) = seen.iter().find(|it| it.origin_timestamp >= micros) {
                return Ok(self.end.min(found.offset));
            }
            next = match seen.last() {
                Some(last) => last.offset + 1,
                // A reply without a context means that the partition could not serve the poll.
                None if head.context == Context::default() => return Err(AGAIN),
                None => break,
            };
            // The search can outlast the lease of a group's member.
            self.session.keep_alive()?;
        }
        Ok(self.end)
    }

    fn by_time(&mut self, micros: u64, timestamps: Option<Timestamps>) -> Outcome<u64> {
        if timestamps == Some(Timestamps::Origin) {
            return self.by_origin(micros);
        }
        let (_, seen) = self.peek(strategy(PollingKind::Timestamp, micros), 1)?;
        let Some(found) = seen.first().filter(|it| it.offset < self.end) else {
            return Ok(self.end);
        };
        if timestamps.is_none() {
            // A running copy extends the record before each batch, so it is read after the search.
            let record = stored::external_offset(self.session, copied::GROUP, self.partition)?;
            copied::check_search(self.partition, found.offset, record)?;
            let times = (found.timestamp, found.origin_timestamp);
            copied::check_import(
                self.partition,
                micros,
                times,
                self.session.created_at(),
                || Ok(self.first(strategy(PollingKind::Offset, 0), 1)? == found.offset),
            )?;
        }
        Ok(found.offset)
    }

    fn offset_of(
        &mut self,
        position: Position,
        until: u64,
        timestamps: Option<Timestamps>,
    ) -> Outcome<u64> {
        match position {
            Position::Start => Ok(0),
            Position::End => Ok(self.end),
            Position::Offset(offset) => Ok(offset),
            Position::Time(micros) => self.by_time(micros, timestamps),
            Position::BeforeEnd(count) => self.before(until, count),
        }
    }

    /// The offset `count` messages before `until`. Offsets can have gaps after a crash, so this is
    /// not always `until - count`.
    fn before(&mut self, until: u64, count: u64) -> Outcome<u64> {
        if count == 0 || count >= until {
            return Ok(until.saturating_sub(count));
        }
        if until == self.end {
            let first = self.first(strategy(PollingKind::Last, 0), count)?;
            return Ok(first.min(until - count));
        }
        // A node counts back only from the end, so the command reads the messages to count them.
        let mut from = until;
        let mut missing = count;
        while missing > 0 && from > 0 {
            let back = -i64::try_from(missing).unwrap_or(i64::MAX);
            let earlier = distance::move_by(from, back, self.end, |offset| {
                self.first(strategy(PollingKind::Offset, offset), 1)
            })?;
            missing = missing.saturating_sub(self.count_within(earlier..from)?);
            from = earlier;
        }
        Ok(from)
    }

    fn count_within(&mut self, mut range: Range<u64>) -> Outcome<u64> {
        let mut count = 0;
        while !range.is_empty() {
            let at = strategy(PollingKind::Offset, range.start);
            let (_, seen) = self.peek(at, range.end - range.start)?;
            count += seen.partition_point(|it| it.offset < range.end) as u64;
            range.start = seen.last().map_or(range.end, |last| last.offset + 1);
        }
        Ok(count)
    }
}
