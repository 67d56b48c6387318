//! The few calls that a load needs, typed.

use std::net::SocketAddr;
use std::time::Duration;

use biplane_metadata_plane::options::ACCEPT_LOSS_ON_CRASH;
use biplane_wire::request::{
    CreatePersonalAccessToken, CreateStream, CreateTopic, DeletePersonalAccessToken, LoginToken,
    PollMessages, StreamRequest,
};
use biplane_wire::response::{NodeRecord, NodeRole, PolledMessages};
use biplane_wire::v12::{Context, Fetch, FetchTarget, Fetched, GetRoute, ReadLimits, Route, code};
use biplane_wire::{
    BatchBuilder, ClientCode, Codec as _, Consumer, ConsumerKind, Cursor, DecodeError, ErrorCode,
    Identifier, Message, Name, Operation, OptionalPartition, Options, Partitioning, PollingKind,
    PollingStrategy, RequestNumber, SendMetadata, Text8, Text32, TlvBuilder, TlvKind,
};

use super::BenchError;
use super::connection::{Connection, payload};
use super::options::{DurabilityOption, Load};
use super::transport::Protocol;

/// Name of the one topic of each stream.
pub(super) const TOPIC: &str = "load";
/// Segments of topics that are kept small, in bytes.
const SEGMENT_SIZE: u64 = 64 << 20;
/// How much longer than its wait a fetch may take, in microseconds.
const FETCH_MARGIN: u64 = 10_000_000;
/// Large enough that the count of messages ends a fetch, as it ends a poll.
const FETCH_BYTES: u32 = 64 << 20;
/// Longer than any load with its warm-up, in microseconds. A killed load leaves its token behind.
const TOKEN_LIFETIME: u64 = 3 * 86_400 * 1_000_000;

/// Address of the metadata primary as the node behind `connection` sees it; `None` on a node
/// without clustering, or while there is no primary.
pub(super) fn primary(connection: &mut Connection) -> Result<Option<SocketAddr>, BenchError> {
    let reply = connection.read(ClientCode::GetClusterMetadata.as_u32(), &[])?;
    let primary = primary_in(reply.body(), connection.protocol).map_err(broken)?;
    let primary = primary.filter(|node| node.tcp != 0);
    Ok(primary.and_then(|node| crate::driver::net::hosts::first_address(node.ip.0, node.tcp).ok()))
}

fn primary_in(roster: &[u8], protocol: Protocol) -> Result<Option<NodeRecord<'_>>, DecodeError> {
    let cursor = &mut Cursor::new(roster);
    Text32::read(cursor, "cluster name")?;
    for _ in 0..u32::read(cursor, "nodes")? {
        if protocol == Protocol::V12 {
            u8::read(cursor, "replica id")?;
        }
        let node = NodeRecord::read(cursor, "node")?;
        if node.role == NodeRole::Primary {
            return Ok(Some(node));
        }
    }
    Ok(None)
}

/// Creates an access token, and returns it as credentials: such a login hashes no password.
pub(super) fn create_token(connection: &mut Connection, name: &str) -> Result<Vec<u8>, BenchError> {
    let name = Name::new(name).map_err(broken)?;
    let body = CreatePersonalAccessToken {
        name,
        expiry: TOKEN_LIFETIME,
    }
    .encode();
    let reply = connection.replicate(Operation::CreatePersonalAccessToken, &[], &body)?;
    let token = Text8::decode(payload(&reply)?).map_err(broken)?;
    let context = Text32("");
    Ok(LoginToken { token, context }.encode())
}

/// Deletes an access token.
pub(super) fn delete_token(connection: &mut Connection, name: &str) -> Result<(), BenchError> {
    let name = Name::new(name).map_err(broken)?;
    let body = DeletePersonalAccessToken { name }.encode();
    payload(&connection.replicate(Operation::DeletePersonalAccessToken, &[], &body)?).map(drop)
}

/// Prepares `connection` for requests to a partition: in protocol 0.12 they name its incarnation.
pub(super) fn route(
    connection: &mut Connection,
    stream: &str,
    partition: u32,
) -> Result<(), BenchError> {
    if connection.protocol == Protocol::V12 {
        let named = |name| Identifier::named(name).map_err(broken);
        let body = GetRoute::new(named(stream)?, named(TOPIC)?, partition).encode();
        let reply = connection.read(code::GET_PARTITION_ROUTE, &body)?;
        let route = Route::decode(reply.body()).map_err(broken)?;
        connection.context = Context::new(route.incarnation, 0, route.metadata_op);
    }
    Ok(())
}

/// Creates a stream with the one topic that `load` uses.
pub(super) fn create(
    connection: &mut Connection,
    stream: &str,
    load: &Load,
) -> Result<(), BenchError> {
    create_stream(connection, stream)?;
    let mut options = TlvBuilder::new();
    if let Some(megabytes) = load.args.topic_max {
        let bytes = u64::from(megabytes) * 1_000_000;
        options.option("max_topic_size", TlvKind::U64, &bytes.to_le_bytes());
        // Retention deletes only whole segments.
        options.option("segment_size", TlvKind::U64, &SEGMENT_SIZE.to_le_bytes());
    }
    let mut create = |options| create_topic(connection, stream, TOPIC, load.partitions(), options);
    let mut with_durability = options.clone();
    match load.args.durability {
        DurabilityOption::Persisted => {
            with_durability.option("durability", TlvKind::STRING, b"persisted")
        }
        DurabilityOption::Replicated => {
            with_durability.option(ACCEPT_LOSS_ON_CRASH, TlvKind::BOOL, &[1])
        }
    };
    match create(&with_durability) {
        // A server that does not know the opt-out creates `replicated` topics by default.
        Err(BenchError::Status(status))
            if status == ErrorCode::UnsupportedOptionKey.as_u32()
                && load.args.durability == DurabilityOption::Replicated =>
        {
            create(&options)
        }
        created => created,
    }
}

/// Creates a stream.
pub(super) fn create_stream(connection: &mut Connection, name: &str) -> Result<(), BenchError> {
    let body = CreateStream {
        name: Name::new(name).map_err(broken)?,
        options: Options::EMPTY,
    }
    .encode();
    payload(&connection.replicate(Operation::CreateStream, &[], &body)?).map(drop)
}

/// Creates a topic.
pub(super) fn create_topic(
    connection: &mut Connection,
    stream: &str,
    topic: &str,
    partitions: u32,
    options: &TlvBuilder,
) -> Result<(), BenchError> {
    let body = CreateTopic {
        stream: Identifier::named(stream).map_err(broken)?,
        partitions,
        name: Name::new(topic).map_err(broken)?,
        options: Options::parse(options.bytes()).map_err(broken)?,
    }
    .encode();
    payload(&connection.replicate(Operation::CreateTopic, &[], &body)?).map(drop)
}

/// Deletes a stream with all that is in it.
pub(super) fn delete(connection: &mut Connection, stream: &str) -> Result<(), BenchError> {
    let body = StreamRequest {
        stream: Identifier::named(stream).map_err(broken)?,
    }
    .encode();
    payload(&connection.replicate(Operation::DeleteStream, &[], &body)?)?;
    Ok(())
}

/// Where a producer's batches go: the encoded metadata that precedes each of them.
#[derive(Debug)]
pub(super) struct Destination(Vec<u8>);

impl Destination {
    /// A partition, with `count` messages in each request.
    pub(super) fn new(stream: &str, partition: u32, count: u32) -> Result<Self, BenchError> {
        let metadata = SendMetadata {
            stream: Identifier::named(stream).map_err(broken)?,
            topic: Identifier::named(TOPIC).map_err(broken)?,
            partitioning: Partitioning::PartitionId(partition),
            messages_count: count,
        }
        .encode();
        let length = u32::try_from(metadata.len()).unwrap_or(u32::MAX);
        Ok(Self([&length.to_le_bytes(), metadata.as_slice()].concat()))
    }
}

/// A batch of `count` messages with this payload.
pub(super) fn batch(payload: &[u8], count: u32, origin: u64) -> Result<Vec<u8>, BenchError> {
    let mut builder = BatchBuilder::new();
    for _ in 0..count {
        builder.push(0, origin, payload, &[]).map_err(broken)?;
    }
    builder.finish().map_err(broken)
}

/// Sends a batch and waits until it is committed.
pub(super) fn send(
    connection: &mut Connection,
    destination: &Destination,
    batch: &[u8],
) -> Result<(), BenchError> {
    let asked = post(connection, destination, batch)?;
    connection.wait_for_reply(asked).map(drop)
}

/// Sends a batch, and leaves the reply to the caller.
pub(super) fn post(
    connection: &mut Connection,
    destination: &Destination,
    batch: &[u8],
) -> Result<RequestNumber, BenchError> {
    connection.post(Operation::SendMessages, &destination.0, batch)
}

/// The reads of one consumer.
#[derive(Debug)]
pub(super) struct Reader<'a>(PollMessages<'a>);

impl<'a> Reader<'a> {
    /// A reader of a partition that takes at most `count` messages at a time.
    pub(super) fn new(stream: &'a str, partition: u32, count: u32) -> Result<Self, BenchError> {
        Ok(Self(PollMessages {
            consumer: Consumer {
                kind: ConsumerKind::Consumer,
                id: Identifier::Numeric(1),
            },
            stream: Identifier::named(stream).map_err(broken)?,
            topic: Identifier::named(TOPIC).map_err(broken)?,
            partition: OptionalPartition(Some(partition)),
            strategy: PollingStrategy {
                kind: PollingKind::Offset,
                value: 0,
            },
            count,
            auto_commit: false,
        }))
    }

    /// Polls from `offset` on.
    pub(super) fn poll(
        &mut self,
        connection: &mut Connection,
        offset: u64,
    ) -> Result<Message, BenchError> {
        self.0.strategy.value = offset;
        connection.read(ClientCode::PollMessages.as_u32(), &self.0.encode())
    }

    /// Reads from `offset` on as the official consumer of the protocol does. Only 0.12 can `wait`.
    pub(super) fn read(
        &mut self,
        connection: &mut Connection,
        offset: u64,
        wait: Duration,
    ) -> Result<Message, BenchError> {
        if connection.protocol == Protocol::V11 {
            return self.poll(connection, offset);
        }
        self.0.strategy.value = offset;
        let wait = wait.as_micros() as u64;
        let partition = self.0.partition.0.unwrap_or(0);
        let limits = ReadLimits::new(wait, 1, FETCH_BYTES, wait + FETCH_MARGIN);
        let incarnation = connection.context.incarnation;
        let target = FetchTarget::new(partition, self.0.strategy, FETCH_BYTES, incarnation, 0);
        let body = Fetch::new(self.0, limits, vec![target]).encode();
        let reply = connection.read(code::FETCH, &body)?;
        // The target's status is in the body, and the caller needs it to decide on a retry.
        polled(&reply, Protocol::V12)?;
        Ok(reply)
    }
}

/// The messages of a reply to [`Reader::read`].
pub(super) fn polled(
    reply: &Message,
    protocol: Protocol,
) -> Result<PolledMessages<'_>, BenchError> {
    if protocol == Protocol::V11 {
        return PolledMessages::decode(reply.body()).map_err(broken);
    }
    let mut fetched = Fetched::decode(reply.body()).map_err(broken)?;
    let (entry, records) = fetched.entries.pop().unwrap_or_default();
    if entry.status != 0 {
        return Err(BenchError::Status(entry.status));
    }
    Ok(PolledMessages {
        partition: entry.partition,
        current_offset: entry.current_offset,
        messages_count: entry.messages_count,
        records,
    })
}

fn broken(error: impl std::fmt::Display) -> BenchError {
    BenchError::Protocol(error.to_string())
}
