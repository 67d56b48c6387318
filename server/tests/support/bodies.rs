//! Bodies of common requests: JSON for HTTP, and bytes for the binary protocol.

use biplane_wire::request::{CreateStream, StoreConsumerOffset};
use biplane_wire::{
    AckLevel, BatchBuilder, ClientCode, ClientId, Codec as _, Command, Consumer, ConsumerKind,
    HEADER_SIZE, Identifier, Message, Name, Operation, OptionalPartition, Options, Partitioning,
    RequestHeader, RequestNumber, SendMessages, SendMetadata,
};
use serde_json::{Value, json};

/// Changes a topic's retention, in microseconds and bytes.
pub(crate) fn retention_json(name: &str, expiry: u64, size: u64) -> Value {
    json!({
        "name": name, "compression_algorithm": "none", "message_expiry": expiry,
        "max_topic_size": size,
    })
}

/// Creates a topic whose expiry and size limit are 0. Null `options` are left out.
pub(crate) fn topic_json(name: &str, partitions: impl Into<Value>, options: Value) -> Value {
    let mut topic = retention_json(name, 0, 0);
    topic["partitions_count"] = partitions.into();
    if !options.is_null() {
        topic["options"] = options;
    }
    topic
}

pub(crate) fn named(name: &str) -> Identifier<'_> {
    Identifier::named(name).expect("a name")
}

pub(crate) fn stream_body(name: &str) -> Vec<u8> {
    let (name, options) = (Name::new(name).expect("a name"), Options::EMPTY);
    CreateStream { name, options }.encode()
}

/// Sends a batch of `count` messages.
pub(crate) fn batch_body(
    stream: &str,
    topic: &str,
    partition: u32,
    count: usize,
    batch: BatchBuilder,
) -> Vec<u8> {
    let metadata = SendMetadata {
        stream: named(stream),
        topic: named(topic),
        partitioning: Partitioning::PartitionId(partition),
        messages_count: count as u32,
    };
    SendMessages::encode(&metadata, &batch.finish().expect("a batch"))
}

/// Stores an offset of consumer 1.
pub(crate) fn store_body(stream: &str, topic: &str, partition: u32, offset: u64) -> Vec<u8> {
    let request = StoreConsumerOffset {
        consumer: Consumer {
            kind: ConsumerKind::Consumer,
            id: Identifier::Numeric(1),
        },
        stream: named(stream),
        topic: named(topic),
        partition: OptionalPartition(Some(partition)),
        offset,
        ack: AckLevel::Quorum,
    };
    request.encode()
}

/// The whole frame of a ping of `size` bytes.
pub(crate) fn ping(number: u64, size: usize) -> Vec<u8> {
    let mut header = RequestHeader::new(Command::Request);
    header.set_client(ClientId(7));
    header.set_operation(Operation::NonReplicated);
    header.set_code(ClientCode::Ping.as_u32());
    header.set_request(RequestNumber(number));
    Message::from_parts(header, &vec![0; size - HEADER_SIZE]).to_vec()
}
