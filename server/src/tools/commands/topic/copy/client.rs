//! The requests of protocol 0.12 that a copy makes to the partitions of one topic. Each names the
//! incarnation that the copy began with, so a purged partition refuses it.

use biplane_wire::request::{GetConsumerOffset, PollMessages};
use biplane_wire::response::{ConsumerOffset, SendConfirmations};
use biplane_wire::v12::{self, Context, DeferredPoll, PollHead, ReadLimits, code};
use biplane_wire::{
    AckLevel, ClientCode, Codec as _, Consumer, ConsumerKind, ErrorCode, Identifier, Message,
    Operation, OptionalPartition, Partitioning, PollingKind, PollingStrategy, SendMetadata,
};

use super::description::end_of;
use super::page::{Batch, Page};
use super::source::{Amount, Partition};
use crate::tools::connect::link::{Link, payload};
use crate::tools::connect::{Attempts, Cluster, Error, Outcome, Session};

/// The least size limit of a poll. The reply then has only its first message, or a few tiny ones.
const REPLY_BYTES_MIN: usize = 512;
/// A poll for a page is limited by its bytes, so its count only has to be high.
const PAGE_COUNT: u32 = 1 << 20;
/// Longer than a link waits: at this deadline a node may answer with less than it has.
const TIMEOUT_MICROS: u64 = 30_000_000;
pub(super) const AGAIN: Error = Error::Status(ErrorCode::TransientNotAccepted.as_u32());

/// Whose offset a request is about.
#[derive(Clone, Copy)]
pub(super) enum OffsetKey<'a> {
    Consumer(u32),
    Group(u32),
    /// The external offset of the group with this name.
    External(&'a str),
}

impl OffsetKey<'_> {
    /// The body of a request that reads the offset.
    pub(super) fn encode(
        self,
        (stream, topic): (Identifier<'_>, Identifier<'_>),
        partition: u32,
    ) -> Vec<u8> {
        let id = match self {
            Self::Consumer(id) | Self::Group(id) => Identifier::Numeric(id),
            Self::External(name) => Identifier::named(name).expect("the name of a group"),
        };
        let kind = match self {
            Self::Group(_) => ConsumerKind::Group,
            _ => ConsumerKind::Consumer,
        };
        let mut body = GetConsumerOffset {
            consumer: Consumer { kind, id },
            stream,
            topic,
            partition: OptionalPartition(Some(partition)),
        }
        .encode();
        if matches!(self, Self::External(_)) {
            body[0] = v12::EXTERNAL_GROUP;
        }
        body
    }

    /// A request that stores `offset`, or else deletes the stored one.
    pub(super) fn encode_write(
        self,
        topic: (Identifier<'_>, Identifier<'_>),
        partition: u32,
        offset: Option<u64>,
    ) -> (Operation, Vec<u8>) {
        let mut body = self.encode(topic, partition);
        body.extend(offset.into_iter().flat_map(u64::to_le_bytes));
        AckLevel::Quorum.write(&mut body);
        match offset {
            Some(_) => (Operation::StoreConsumerOffset, body),
            None => (Operation::DeleteConsumerOffset, body),
        }
    }
}

/// A poll that stores no offset.
pub(super) fn poll_request<'a>(
    (stream, topic): (Identifier<'a>, Identifier<'a>),
    partition: u32,
    (kind, value): (PollingKind, u64),
    count: u32,
) -> PollMessages<'a> {
    PollMessages {
        consumer: Consumer {
            kind: ConsumerKind::Consumer,
            id: Identifier::Numeric(1),
        },
        stream,
        topic,
        partition: OptionalPartition(Some(partition)),
        strategy: PollingStrategy { kind, value },
        count,
        auto_commit: false,
    }
}

/// The reply to a poll.
pub(super) struct Polled {
    pub(super) page: Page,
    /// The offset after the partition's last message.
    pub(super) end: u64,
}

pub(super) struct Client<'a> {
    pub(super) session: Session<'a>,
}

impl<'a> Client<'a> {
    /// The session connects at its first request. The topic may have been renamed by then, so it
    /// is given by its ids.
    pub(super) fn new(cluster: &'a Cluster, (stream, topic): (u32, u32)) -> Outcome<Self> {
        let ids = (Identifier::Numeric(stream), Identifier::Numeric(topic));
        Session::new(cluster, ids).map(|session| Self { session })
    }

    /// Retries an idempotent request through a failover.
    pub(super) fn with_retries<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Self) -> Outcome<T>,
    ) -> Outcome<T> {
        let mut attempts = Attempts::default();
        loop {
            match attempt(self) {
                Ok(done) => return Ok(done),
                Err(error) => self.session.recover(error, &mut attempts)?,
            }
        }
    }

    fn route(&mut self, partition: Partition) -> Outcome<(u8, Context)> {
        let (primary, mut context) = self.session.route(partition.id)?;
        context.incarnation = partition.incarnation;
        Ok((primary, context))
    }

    fn topic(&self) -> (Identifier<'a>, Identifier<'a>) {
        (self.session.stream, self.session.topic)
    }

    pub(super) fn poll(
        &mut self,
        partition: Partition,
        strategy: (PollingKind, u64),
        count: u32,
        bytes_max: usize,
    ) -> Outcome<Polled> {
        let bytes_max = bytes_max.max(REPLY_BYTES_MIN) as u32;
        let limits = ReadLimits::new(0, 1, bytes_max, TIMEOUT_MICROS);
        self.with_retries(|client| {
            let (primary, context) = client.route(partition)?;
            let poll = poll_request(client.topic(), partition.id, strategy, count);
            let body = DeferredPoll::new(poll, limits).encode();
            let reply = client.session.at(primary, |link| {
                link.read(code::POLL_DEFERRED, context, &body)
            })?;
            let head = PollHead::decode(reply.body())?;
            // An empty reply without a context means that the partition could not serve the poll.
            if head.messages_count == 0 && head.context == Context::default() {
                return Err(AGAIN);
            }
            Ok(Polled {
                page: Page::of_reply(reply, PollHead::SIZE, strategy.1)?,
                end: end_of(head.current_offset, head.messages_count > 0),
            })
        })
    }

    /// Polls for the first message at or after `offset`.
    pub(super) fn first_from(&mut self, partition: Partition, offset: u64) -> Outcome<Polled> {
        self.poll(partition, (PollingKind::Offset, offset), 1, 0)
    }

    pub(super) fn page(
        &mut self,
        partition: Partition,
        from: u64,
        amount: Amount,
    ) -> Outcome<Page> {
        let polled = match amount {
            Amount::One => self.first_from(partition, from),
            Amount::Bytes(bytes) => {
                self.poll(partition, (PollingKind::Offset, from), PAGE_COUNT, bytes)
            }
        };
        Ok(polled?.page)
    }

    /// Polls for the message that is `count` messages before the end, or else for the oldest. The
    /// node does not count the gaps in the offsets.
    pub(super) fn counted_back(&mut self, partition: Partition, count: u64) -> Outcome<Polled> {
        let count = count.try_into().unwrap_or(u32::MAX);
        self.poll(partition, (PollingKind::Last, 0), count, 0)
    }

    pub(super) fn offset(
        &mut self,
        partition: Partition,
        key: OffsetKey<'_>,
    ) -> Outcome<Option<u64>> {
        let reply = self.with_retries(|client| {
            let (primary, context) = client.route(partition)?;
            let body = key.encode(client.topic(), partition.id);
            client.session.at(primary, |link| {
                link.read(ClientCode::GetConsumerOffset.as_u32(), context, &body)
            })
        })?;
        match reply.body() {
            [] => Ok(None),
            body => Ok(Some(ConsumerOffset::decode(body)?.stored_offset)),
        }
    }

    /// One attempt to store or delete an offset. With `expected_end`, the node refuses it unless
    /// the partition's messages end there.
    pub(super) fn write_offset(
        &mut self,
        partition: Partition,
        key: OffsetKey<'_>,
        offset: Option<u64>,
        expected_end: Option<u64>,
    ) -> Outcome<()> {
        let (primary, context) = self.route(partition)?;
        let context = expected_end.map_or(context, |end| context.expecting_end(end));
        let (operation, body) = key.encode_write(self.topic(), partition.id, offset);
        let write = |link: &mut Link| link.replicate(operation, context, &[], &body);
        self.session.at(primary, write).map(drop)
    }

    /// One attempt to append a batch to a partition whose messages end at `expected_end`. Returns
    /// the offset of its first message, which is higher if the partition has skipped offsets.
    pub(super) fn send(
        &mut self,
        partition: Partition,
        expected_end: u64,
        batch: &Batch,
    ) -> Outcome<u64> {
        let (primary, context) = self.route(partition)?;
        let context = context.expecting_end(expected_end);
        let metadata = SendMetadata {
            stream: self.session.stream,
            topic: self.session.topic,
            partitioning: Partitioning::PartitionId(partition.id),
            messages_count: batch.count,
        }
        .encode();
        let prefix = [&(metadata.len() as u32).to_le_bytes(), &metadata[..]].concat();
        let reply = self.session.at(primary, |link| {
            link.replicate(Operation::SendMessages, context, &prefix, &batch.bytes)
        })?;
        base_offset(&reply)?.ok_or(AGAIN)
    }
}

fn base_offset(reply: &Message) -> Outcome<Option<u64>> {
    let SendConfirmations(confirmations) = SendConfirmations::decode(payload(reply)?)?;
    let confirmed = confirmations.first().map(|it| it.base_offset);
    Ok(confirmed.filter(|_| v12::is_committed(reply.header())))
}
