//! Routes, polls and fetches (chapter 11 sections 6.4 to 6.7).

use std::collections::BTreeSet;

use super::Context;
use crate::codec::{read_many, write_length};
use crate::request::PollMessages;
use crate::{
    Codec, Consumer, Counted, Cursor, DecodeError, Identifier, PollingKind, PollingStrategy,
};

const SECOND: u64 = 1_000_000;
/// A poll head, a batch header and a frame header.
const BYTES_MIN: u32 = 344;
const TARGETS_MAX: u32 = 1000;

fn require(holds: bool, field: &'static str, value: impl Into<u64>) -> Result<(), DecodeError> {
    let value = value.into();
    holds
        .then_some(())
        .ok_or(DecodeError::Undefined { field, value })
}

record! {
    /// GetPartitionRoute (105).
    #[derive(Copy)]
    pub struct GetRoute<'a> {
        /// The stream.
        stream: Identifier<'a>,
        /// The topic.
        topic: Identifier<'a>,
        /// The partition.
        partition: u32,
    }
}

record! {
    /// The reply to [`GetRoute`].
    #[derive(Copy)]
    pub struct Route {
        /// For the [`Context`] of requests.
        incarnation: u64,
        /// Likewise.
        metadata_op: u64,
        /// The view of the partition's group.
        view: u32,
        /// The number of partitions of the topic.
        partitions_count: u32,
        /// The replica that leads this view.
        primary: u8,
    }
}

record! {
    /// What precedes the records in the reply to a poll.
    #[derive(Copy)]
    pub struct PollHead {
        /// The partition.
        partition: u32,
        /// Its last committed offset.
        current_offset: u64,
        /// Messages in the records.
        messages_count: u32,
        /// What served the read.
        context: Context,
    }
}

impl PollHead {
    /// Its length in bytes.
    pub const SIZE: usize = 40;
}

record! {
    /// When a waiting read is answered, and with how much.
    #[derive(Copy)]
    pub struct ReadLimits {
        /// The longest wait for messages.
        wait_micros: u64,
        /// Messages that end the wait.
        min_count: u32,
        /// The size limit of the reply; its first message may exceed it.
        max_bytes: u32,
        /// When the client gives up.
        timeout_micros: u64,
    }
}

impl ReadLimits {
    fn check(&self, count: u32, margin: u64) -> Result<(), DecodeError> {
        let (wait, timeout) = (self.wait_micros, self.timeout_micros);
        require(wait <= 600 * SECOND, "wait", wait)?;
        require(
            (1..=count).contains(&self.min_count),
            "min count",
            self.min_count,
        )?;
        require(self.max_bytes >= BYTES_MIN, "max bytes", self.max_bytes)?;
        require(
            (wait + margin..=630 * SECOND).contains(&timeout),
            "timeout",
            timeout,
        )
    }
}

/// PollMessagesDeferred (106). Its reply is a [`PollHead`] and records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeferredPoll<'a> {
    /// What to read.
    pub poll: PollMessages<'a>,
    /// `max_bytes` counts the head too.
    pub limits: ReadLimits,
}

impl<'a> DeferredPoll<'a> {
    /// From its fields, in order.
    #[must_use]
    pub const fn new(poll: PollMessages<'a>, limits: ReadLimits) -> Self {
        Self { poll, limits }
    }
}

impl<'a> Codec<'a> for DeferredPoll<'a> {
    fn read(cursor: &mut Cursor<'a>, field: &'static str) -> Result<Self, DecodeError> {
        let poll = PollMessages::read(cursor, field)?;
        let limits = ReadLimits::read(cursor, field)?;
        cursor.finish(field)?;
        limits.check(poll.count, if limits.wait_micros == 0 { 1 } else { SECOND })?;
        Ok(Self { poll, limits })
    }

    fn write(&self, out: &mut Vec<u8>) {
        self.poll.write(out);
        self.limits.write(out);
    }
}

record! {
    /// One partition of a [`Fetch`].
    #[derive(Copy)]
    pub struct FetchTarget {
        /// The partition.
        partition: u32,
        /// An offset, or Next.
        strategy: PollingStrategy,
        /// The size limit of the records fetched for this target.
        max_bytes: u32,
        /// As in a [`Context`].
        incarnation: u64,
        /// As in a [`Context`].
        owner_generation: u64,
    }
}

/// FetchMessages (109): one waiting read of several partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fetch<'a> {
    /// Who reads.
    pub consumer: Consumer<'a>,
    /// The stream.
    pub stream: Identifier<'a>,
    /// The topic.
    pub topic: Identifier<'a>,
    /// For all targets together; `max_bytes` counts records only.
    pub limits: ReadLimits,
    /// Messages of all targets together.
    pub count: u32,
    /// Whether offsets are stored as messages are read.
    pub auto_commit: bool,
    /// 1 to 1,000 distinct partitions.
    pub targets: Vec<FetchTarget>,
}

impl<'a> Fetch<'a> {
    /// Reads as `poll` does, from `targets` in place of its partition and strategy.
    #[must_use]
    pub fn new(poll: PollMessages<'a>, limits: ReadLimits, targets: Vec<FetchTarget>) -> Self {
        Self {
            consumer: poll.consumer,
            stream: poll.stream,
            topic: poll.topic,
            limits,
            count: poll.count,
            auto_commit: poll.auto_commit,
            targets,
        }
    }
}

impl<'a> Codec<'a> for Fetch<'a> {
    fn read(cursor: &mut Cursor<'a>, field: &'static str) -> Result<Self, DecodeError> {
        let consumer = Consumer::read(cursor, "consumer")?;
        let stream = Identifier::read(cursor, "stream")?;
        let topic = Identifier::read(cursor, "topic")?;
        let (wait, timeout) = (u64::read(cursor, "wait")?, u64::read(cursor, "timeout")?);
        let (min_count, count) = (u32::read(cursor, "min count")?, u32::read(cursor, "count")?);
        let limits = ReadLimits::new(wait, min_count, u32::read(cursor, "max bytes")?, timeout);
        limits.check(count, SECOND)?;
        let auto_commit = bool::read(cursor, "auto commit")?;
        let length = u32::read(cursor, "targets")?;
        require((1..=TARGETS_MAX).contains(&length), "targets", length)?;
        let targets: Vec<FetchTarget> = read_many(cursor, length, "target")?;
        cursor.finish(field)?;
        let mut seen = BTreeSet::new();
        for it in &targets {
            let (kind, bytes) = (it.strategy.kind, it.max_bytes);
            require(
                seen.insert(it.partition),
                "repeated partition",
                it.partition,
            )?;
            require(
                matches!(kind, PollingKind::Offset | PollingKind::Next),
                "strategy",
                kind as u8,
            )?;
            require(
                (BYTES_MIN..=limits.max_bytes).contains(&bytes),
                "max bytes",
                bytes,
            )?;
        }
        Ok(Self {
            consumer,
            stream,
            topic,
            limits,
            count,
            auto_commit,
            targets,
        })
    }

    fn write(&self, out: &mut Vec<u8>) {
        self.consumer.write(out);
        self.stream.write(out);
        self.topic.write(out);
        self.limits.wait_micros.write(out);
        self.limits.timeout_micros.write(out);
        self.limits.min_count.write(out);
        self.count.write(out);
        self.limits.max_bytes.write(out);
        self.auto_commit.write(out);
        write_length(self.targets.len(), out);
        self.targets.write(out);
    }
}

record! {
    /// What a [`Fetch`] found in one partition.
    #[derive(Copy, Default)]
    pub struct FetchEntry {
        /// The partition.
        partition: u32,
        /// 0, or an error code and then there are no records.
        status: u32,
        /// Its last committed offset.
        current_offset: u64,
        /// Messages in the records.
        messages_count: u32,
        /// What served the read.
        context: Context,
        /// Where the next read starts.
        next_offset: u64,
        /// Bytes of its records.
        records_len: u32,
    }
}

/// The reply to a [`Fetch`]: counted entries, then the records of each.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Fetched<'a> {
    /// Each entry with its records.
    pub entries: Vec<(FetchEntry, &'a [u8])>,
}

impl<'a> Codec<'a> for Fetched<'a> {
    fn read(cursor: &mut Cursor<'a>, field: &'static str) -> Result<Self, DecodeError> {
        let mut entries = Vec::new();
        for it in Counted::<FetchEntry>::read(cursor, field)?.0 {
            require(it.status == 0 || it.records_len == 0, "status", it.status)?;
            entries.push((it, cursor.bytes(it.records_len as usize, "records")?));
        }
        cursor.finish(field)?;
        Ok(Self { entries })
    }

    fn write(&self, out: &mut Vec<u8>) {
        write_length(self.entries.len(), out);
        self.entries.iter().for_each(|(entry, _)| entry.write(out));
        self.entries
            .iter()
            .for_each(|(_, records)| out.extend_from_slice(records));
    }
}
