//! A client with a connection to each node, which enters every reply in the record. Each call is
//! one attempt at one node; after a failure the next call goes to the next node.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use biplane_wire::request::{
    CreateTopic, GetConsumerOffset, PollMessages, StoreConsumerOffset, TopicRequest,
};
use biplane_wire::response::SendConfirmations;
use biplane_wire::{
    AckLevel, ClientCode, Codec as _, Consumer, ConsumerKind, ErrorCode, Identifier, Name,
    Operation, OptionalPartition, Options, PollingKind, PollingStrategy, TlvBuilder, TlvKind,
};

use super::record::{self, NEXT_COUNT, Record, Source, TopicPartition};
use crate::support::Credential;
use crate::support::bodies::{named, stream_body};
use crate::support::deployment::Deployment;
use crate::support::polled::{Fields, RawMessage, RawPolled};
use crate::support::raw_client::{RawClient, RawError, send_body};

pub(crate) const STREAM: &str = "faults";
/// Status of a request whose outcome is not known.
pub(crate) const UNKNOWN: u32 = 57;
/// Status of a request that was not executed.
pub(crate) const REFUSED: u32 = 58;
/// The consumer of polls with auto-commit. It stores no offset otherwise.
const AUTO_CONSUMER: u32 = 1_000_000;
const POLL_COUNT: u32 = 500;

pub(crate) struct Client {
    record: Arc<Record>,
    addresses: Vec<SocketAddr>,
    credential: Credential,
    /// For one answer.
    limit: Duration,
    connections: Vec<Option<(RawClient, u64)>>,
    /// The node of the next call.
    pub(crate) node: usize,
}

fn consumer(id: u32) -> Consumer<'static> {
    Consumer {
        kind: ConsumerKind::Consumer,
        id: Identifier::Numeric(id),
    }
}

/// The body of a request that sends the message of this id.
pub(crate) fn message_body(place: TopicPartition, id: u64) -> Vec<u8> {
    let payload = record::payload(id);
    send_body(STREAM, place.topic, place.partition, id.into(), &payload)
}

impl Client {
    pub(crate) fn new(cluster: &Deployment, record: &Arc<Record>, limit: Duration) -> Self {
        Self {
            record: Arc::clone(record),
            addresses: cluster.addresses(),
            credential: cluster.credential.clone(),
            limit,
            connections: cluster.all().map(|_| None).collect(),
            node: 0,
        }
    }

    /// Chooses the node of the next call.
    pub(crate) fn at(&mut self, node: usize) -> &mut Self {
        self.node = node;
        self
    }

    fn call<T>(
        &mut self,
        call: impl FnOnce(&mut RawClient, Source, &Record) -> Result<T, RawError>,
    ) -> Result<T, RawError> {
        let (node, era) = (self.node, self.record.era());
        self.node = (node + 1) % self.addresses.len();
        let mut raw = match self.connections[node].take() {
            Some((raw, since)) if since == era => raw,
            _ => RawClient::login_within(self.addresses[node], &self.credential, self.limit)?,
        };
        raw.next_request();
        let result = call(&mut raw, Source { node, era }, &self.record);
        match &result {
            Ok(_) => self.node = node,
            Err(RawError::Status(_) | RawError::Rejected(_)) => {}
            Err(RawError::Io(_) | RawError::Evicted(_)) => return result,
            Err(RawError::Broken(what)) => self.record.violate(format!("node {node}: {what}")),
        }
        self.connections[node] = Some((raw, era));
        result
    }

    /// A metadata write. The error `done` says that an earlier attempt has succeeded.
    fn change(
        &mut self,
        operation: Operation,
        body: &[u8],
        done: Option<ErrorCode>,
    ) -> Result<(), RawError> {
        self.call(|raw, _, _| match raw.write(operation, body) {
            Err(RawError::Rejected(code) | RawError::Status(code))
                if done.is_some_and(|done| done.as_u32() == code) =>
            {
                Ok(())
            }
            other => other.map(drop),
        })
    }

    pub(crate) fn create_stream(&mut self) -> Result<(), RawError> {
        let done = ErrorCode::StreamNameAlreadyExists;
        self.change(Operation::CreateStream, &stream_body(STREAM), Some(done))
    }

    /// Creates a topic with the policy of its name.
    pub(crate) fn create_topic(&mut self, topic: &str, segment_size: u64) -> Result<(), RawError> {
        let mut options = TlvBuilder::new();
        for key in ["durability", "consumer_offset_durability"] {
            options.option(key, TlvKind::STRING, topic.as_bytes());
        }
        if topic == "replicated" {
            options.option("accept_loss_on_crash", TlvKind::BOOL, &[1]);
        }
        options.option("segment_size", TlvKind::U64, &segment_size.to_le_bytes());
        let places = self.record.places();
        let request = CreateTopic {
            stream: named(STREAM),
            partitions: places.iter().filter(|it| it.topic == topic).count() as u32,
            name: Name::new(topic).expect("a name"),
            options: Options::parse(options.bytes()).expect("options"),
        };
        let done = ErrorCode::TopicNameAlreadyExists;
        self.change(Operation::CreateTopic, &request.encode(), Some(done))
    }

    pub(crate) fn purge_topic(&mut self, topic: &str) -> Result<(), RawError> {
        let (stream, topic) = (named(STREAM), named(topic));
        let body = TopicRequest { stream, topic }.encode();
        self.change(Operation::PurgeTopic, &body, None)
    }

    pub(crate) fn delete_topic(&mut self, topic: &str) -> Result<(), RawError> {
        let (stream, topic) = (named(STREAM), named(topic));
        let body = TopicRequest { stream, topic }.encode();
        let done = ErrorCode::TopicIdNotFound;
        self.change(Operation::DeleteTopic, &body, Some(done))
    }

    /// Sends a new message of so many bytes, and repeats it once if its outcome is not known. Then
    /// the node has applied all earlier stores, and is asked for the offset of consumer `witness`.
    pub(crate) fn send(
        &mut self,
        place: TopicPartition,
        length: u64,
        witness: Option<u32>,
    ) -> Result<(), RawError> {
        self.call(|raw, source, record| {
            let (at, id) = ((place, source), record.new_id(place, length));
            let stored = record.facts(place, |facts| facts.stored());
            let body = message_body(place, id);
            let reply = match raw.write(Operation::SendMessages, &body) {
                Err(RawError::Status(UNKNOWN)) => raw.write(Operation::SendMessages, &body),
                refusal @ Err(RawError::Status(REFUSED)) => {
                    record.on_refused(at, id);
                    refusal
                }
                other => other,
            };
            let confirmed = SendConfirmations::decode(&reply?);
            let confirmed = confirmed.map_err(|error| RawError::Broken(error.to_string()))?;
            record.on_confirmed(at, id, confirmed.0.first().map(|it| it.base_offset));
            if let Some(witness) = witness {
                let offset = stored_offset(raw, place, witness)?;
                record.on_offset(at, (witness, offset), stored.get(&witness).copied());
            }
            Ok(())
        })
    }

    /// Stores an offset that `choose` takes from the end of the messages that are known.
    pub(crate) fn store(
        &mut self,
        place: TopicPartition,
        id: u32,
        choose: impl FnOnce(u64) -> Option<u64>,
    ) -> Result<(), RawError> {
        self.call(|raw, source, record| {
            let Some(offset) = choose(record.end(place)) else {
                return Ok(());
            };
            let request = StoreConsumerOffset {
                consumer: consumer(id),
                stream: named(STREAM),
                topic: named(place.topic),
                partition: OptionalPartition(Some(place.partition)),
                offset,
                ack: AckLevel::Quorum,
            };
            record.begin_store(place, (id, offset));
            let result = raw.write(Operation::StoreConsumerOffset, &request.encode());
            let is_late =
                matches!(&result, Err(RawError::Io(it)) if it.kind() == ErrorKind::WouldBlock);
            record.end_store((place, source), (id, offset), (result.is_ok(), is_late));
            result.map(drop)
        })
    }

    pub(crate) fn offset(
        &mut self,
        place: TopicPartition,
        id: u32,
    ) -> Result<Option<u64>, RawError> {
        self.call(|raw, source, record| {
            let offset = stored_offset(raw, place, id)?;
            record.on_offset((place, source), (id, offset), None);
            Ok(offset)
        })
    }

    /// Reads the messages from offset `from` on; the offset after them.
    pub(crate) fn read(&mut self, place: TopicPartition, mut from: u64) -> Result<u64, RawError> {
        self.call(|raw, source, record| {
            let mut next = from;
            loop {
                let polled = raw.poll(STREAM, place.topic, place.partition, next, POLL_COUNT)?;
                let messages = &polled.messages;
                let known = messages
                    .partition_point(|message| record.outages.precedes(message.offset, from));
                record.on_polled((place, source), from, &messages[known..]);
                if let Some(last) = messages[known..].last() {
                    // The record has reported an offset that has no position.
                    from = record
                        .outages
                        .position(last.offset)
                        .map_or(from, |it| it + 1);
                }
                match messages.last() {
                    Some(last) if last.offset < polled.current_offset => next = last.offset + 1,
                    _ => return Ok(from),
                }
            }
        })
    }

    /// Polls the next messages with auto-commit.
    pub(crate) fn next(&mut self, place: TopicPartition) -> Result<Vec<RawMessage>, RawError> {
        let request = PollMessages {
            consumer: consumer(AUTO_CONSUMER),
            stream: named(STREAM),
            topic: named(place.topic),
            partition: OptionalPartition(Some(place.partition)),
            strategy: PollingStrategy {
                kind: PollingKind::Next,
                value: 0,
            },
            count: NEXT_COUNT,
            auto_commit: true,
        };
        self.call(|raw, source, record| {
            let reply = raw.read(ClientCode::PollMessages, &request.encode());
            if matches!(reply, Err(RawError::Io(_))) {
                record.on_next((place, source), None);
            }
            let polled = RawPolled::decode(&reply?).map_err(RawError::Broken)?;
            record.on_next((place, source), Some(&polled.messages));
            Ok(polled.messages)
        })
    }
}

fn stored_offset(
    raw: &mut RawClient,
    place: TopicPartition,
    id: u32,
) -> Result<Option<u64>, RawError> {
    let request = GetConsumerOffset {
        consumer: consumer(id),
        stream: named(STREAM),
        topic: named(place.topic),
        partition: OptionalPartition(Some(place.partition)),
    };
    let reply = raw.read(ClientCode::GetConsumerOffset, &request.encode())?;
    // The partition and its current offset come first.
    let stored = reply.get(12..).map(|rest| Fields(rest).u64());
    stored.transpose().map_err(RawError::Broken)
}
