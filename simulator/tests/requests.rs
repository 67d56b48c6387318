//! The requests that scripts send, and what their polls return.

use biplane_simulator::machine::{Call, PollCall, PollFrom, Reader};
use biplane_wire::request::{CreateTopic, DeleteConsumerOffset, StoreConsumerOffset, UpdateTopic};
use biplane_wire::response::PolledMessages;
use biplane_wire::{
    AckLevel, BatchBuilder, Codec as _, Consumer, ConsumerKind, GroupId, Identifier, Name,
    OptionalPartition, Options, Partitioning, SendMessages, SendMetadata, TlvBuilder, TlvKind,
    Verify,
};

/// Creates a topic whose messages and offsets have this durability.
pub(crate) fn create_topic(
    stream: u32,
    name: &str,
    partitions: u32,
    durability: &str,
    segment_size: &str,
) -> Vec<u8> {
    let mut options = TlvBuilder::default();
    for (key, value) in [
        ("durability", durability),
        ("accept_loss_on_crash", "true"),
        ("consumer_offset_durability", durability),
        ("segment_size", segment_size),
    ] {
        options.option(key, TlvKind::STRING, value.as_bytes());
    }
    let create = CreateTopic {
        stream: Identifier::Numeric(stream),
        partitions,
        name: Name::new(name).expect("a name"),
        options: Options::parse(options.bytes()).expect("options"),
    };
    create.encode()
}

/// Sets an option of the first topic, whose name is `a`.
pub(crate) fn update_topic(key: &str, kind: TlvKind, value: &[u8]) -> Vec<u8> {
    let mut options = TlvBuilder::default();
    options.option(key, kind, value);
    let update = UpdateTopic {
        stream: Identifier::Numeric(0),
        topic: Identifier::Numeric(0),
        name: Name::new("a").expect("a name"),
        options: Options::parse(options.bytes()).expect("options"),
    };
    update.encode()
}

/// Sends one message.
pub(crate) fn send(
    stream: u32,
    topic: u32,
    partitioning: Partitioning<'_>,
    id: u128,
    payload: &[u8],
) -> Vec<u8> {
    let mut batch = BatchBuilder::new();
    batch.push(id, 1, payload, &[]).expect("a batch");
    let metadata = SendMetadata {
        stream: Identifier::Numeric(stream),
        topic: Identifier::Numeric(topic),
        partitioning,
        messages_count: 1,
    };
    SendMessages::encode(&metadata, &batch.finish().expect("a batch"))
}

pub(crate) fn store_offset(
    partition: GroupId,
    kind: ConsumerKind,
    id: u32,
    offset: u64,
) -> Vec<u8> {
    let (key, id) = (
        partition.unpack().expect("a partition"),
        Identifier::Numeric(id),
    );
    let store = StoreConsumerOffset {
        consumer: Consumer { kind, id },
        stream: Identifier::Numeric(key.stream),
        topic: Identifier::Numeric(key.topic),
        partition: OptionalPartition(Some(key.partition)),
        offset,
        ack: AckLevel::Quorum,
    };
    store.encode()
}

pub(crate) fn delete_offset(partition: GroupId, consumer: u32) -> Vec<u8> {
    let key = partition.unpack().expect("a partition");
    let (kind, id) = (ConsumerKind::Consumer, Identifier::Numeric(consumer));
    let delete = DeleteConsumerOffset {
        consumer: Consumer { kind, id },
        stream: Identifier::Numeric(key.stream),
        topic: Identifier::Numeric(key.topic),
        partition: OptionalPartition(Some(key.partition)),
        ack: AckLevel::Quorum,
    };
    delete.encode()
}

/// A poll of a plain consumer. One from [`PollFrom::Next`] stores its offset.
pub(crate) fn poll(
    group: GroupId,
    reader: Reader,
    consumer: u32,
    from: PollFrom,
    count: u32,
) -> Call {
    let query = PollCall {
        consumer,
        as_group: false,
        from,
        count,
        auto_commit: from == PollFrom::Next,
        primary_only: false,
    };
    Call::Poll {
        group,
        reader,
        query,
    }
}

/// Offsets and ids of the messages in the answer to a poll.
pub(crate) fn polled(body: &[u8]) -> Vec<(u64, u128)> {
    let mut messages = Vec::new();
    let polled = PolledMessages::decode(body).expect("messages");
    for batch in polled.batches(Verify::Checksums) {
        let batch = batch.expect("damaged messages are never served");
        let frames = batch.frames();
        messages.extend(frames.map(|it| (batch.offset_of(&it), it.header.id())));
    }
    messages
}
