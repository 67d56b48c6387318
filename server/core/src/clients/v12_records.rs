//! Converts the records in a reply, such as streams, topics and users, from the layout of protocol
//! 0.11 to that of 0.12 (spec chapter 11 section 6.10). Cached replies keep the 0.11 layout, so the
//! conversion is the last step before a reply is sent.
//!
//! A 0.12 record has two blocks of options: the *explicit* ones, which the user has set, and the
//! *derived* ones, which the server adds.

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::options::Compression;
use biplane_metadata_plane::options::Durability;
use biplane_metadata_plane::state::streams::Partition;
use biplane_wire::request::DescribeOptions;
use biplane_wire::response::{
    ClusterMetadata, StreamDetails, StreamRecord, SyncReply, TopicDetails, TopicRecord, UserRecord,
};
use biplane_wire::v12::Context;
use biplane_wire::{
    Bytes32, ClientCode, Codec as _, Counted, Cursor, DecodeError, Name, Options32, Text32,
    TlvBuilder, TlvKind, xxh3,
};

use super::options::{self, FACTOR, KEY_SOURCE, RESIZE};
use crate::setup::Policy;

/// Converts `payload`, which is the 0.11 reply to `request`. The request is a read with this code,
/// or the creation of the resource that this code reads.
pub(super) fn convert_records(
    metadata: &MetadataPlane,
    policy: &Policy,
    code: ClientCode,
    request: &[u8],
    payload: Vec<u8>,
) -> Result<Vec<u8>, DecodeError> {
    let mut bytes = Vec::new();
    let cursor = &mut Cursor::new(&payload);
    let out = &mut bytes;
    let identity = &policy.identity;
    // Most lists have no count, and an empty payload means "not found".
    while cursor.remaining() > 0 {
        match code {
            ClientCode::GetStreams => {
                put_stream(policy, &StreamRecord::read(cursor, "stream")?, out)
            }
            ClientCode::GetStream => {
                let details = StreamDetails::read(cursor, "stream")?;
                put_stream(policy, &details.stream, out);
                for topic in &details.topics {
                    put_topic(policy, topic, out);
                }
            }
            ClientCode::GetTopics => {
                let Counted(topics) = Counted::read(cursor, "topics")?;
                (topics.len() as u32).write(out);
                topics.iter().for_each(|it| put_topic(policy, it, out));
            }
            ClientCode::GetTopic => {
                put_details(metadata, policy, &TopicDetails::read(cursor, "topic")?, out)
            }
            ClientCode::GetUsers | ClientCode::GetUser => {
                UserRecord::read(cursor, "user")?.write(out);
                // A user has no derived options. Its permissions, if requested, follow.
                Bytes32(&[]).write(out);
                if code == ClientCode::GetUser {
                    out.extend(cursor.take_rest());
                }
            }
            ClientCode::GetClusterMetadata => {
                let cluster = ClusterMetadata::read(cursor, "cluster")?;
                cluster.name.write(out);
                u32::from(identity.replica_count()).write(out);
                for (member, node) in identity.roster.iter().zip(cluster.nodes.0) {
                    out.push(member.replica.0);
                    node.write(out);
                }
            }
            ClientCode::SyncConsumerGroup => {
                // The generation numbers a consumer group's assignments, as in Kafka. A client
                // takes new partitions only if it changes, and a group that is created again reuses
                // the numbers. So a hash of the assignment is sent instead.
                let mut assignment = SyncReply::read(cursor, "assignment")?;
                assignment.generation = xxh3(&payload);
                assignment.write(out);
            }
            ClientCode::DescribeOptions => {
                return describe(
                    request,
                    identity.replica_count(),
                    metadata.default_durability(),
                );
            }
            _ => return Ok(payload),
        }
    }
    Ok(bytes)
}

/// Writes a stream's 0.11 record, followed by its derived options.
fn put_stream(policy: &Policy, stream: &StreamRecord<'_>, out: &mut Vec<u8>) {
    stream.write(out);
    let source = if policy.is_encrypted {
        "server"
    } else {
        "none"
    };
    let mut derived = TlvBuilder::new();
    derived.option(KEY_SOURCE, TlvKind::STRING, source.as_bytes());
    Bytes32(derived.bytes()).write(out);
}

fn put_topic(policy: &Policy, topic: &TopicRecord<'_>, out: &mut Vec<u8>) {
    topic.id.write(out);
    topic.created_at.write(out);
    topic.partitions_count.write(out);
    topic.size.write(out);
    topic.messages_count.write(out);
    topic.name.write(out);
    Bytes32(in_effect(topic, topic.explicit_options).bytes()).write(out);
    let nodes = u32::from(policy.identity.replica_count());
    let mut derived = in_effect(topic, topic.derived_options);
    if topic.explicit_options.0.get(RESIZE).is_none() {
        derived.option(RESIZE, TlvKind::STRING, b"mutable");
    }
    derived.option(FACTOR, TlvKind::U32, &nodes.to_le_bytes());
    Bytes32(derived.bytes()).write(out);
}

fn put_details(
    metadata: &MetadataPlane,
    policy: &Policy,
    details: &TopicDetails<'_>,
    out: &mut Vec<u8>,
) {
    put_topic(policy, &details.topic, out);
    // The record names no stream, and a cached record may have outlived its topic. So the topic is
    // searched by its id and creation time.
    let streams = metadata.state().streams().by_id().values();
    let mut topics = streams.filter_map(|it| it.topics().get(&details.topic.id));
    let topic = topics.find(|it| it.created_at == details.topic.created_at);
    let nodes = policy.identity.replica_count();
    let applied = metadata.commit_min();
    for record in &details.partitions {
        record.write(out);
        let partition = topic.and_then(|it| it.partition(record.id));
        // The request context for the client's later requests. An owner generation of 0 stands for
        // the current one.
        Context::new(partition.map_or(0, Partition::incarnation), 0, applied.0).write(out);
        // The replicas of the partition, which are all nodes. The list of in-sync replicas stays
        // empty.
        out.extend([nodes].into_iter().chain(0..nodes).chain([0]));
    }
}

/// Returns the options with the values in effect. A 0.11 update stores an option as it was sent,
/// while the record's own fields have the resulting value.
fn in_effect(topic: &TopicRecord<'_>, Options32(block): Options32<'_>) -> TlvBuilder {
    let compression = if topic.compression == Compression::Gzip.as_u8() {
        Compression::Gzip
    } else {
        Compression::None
    };
    let mut out = TlvBuilder::new();
    for (key, value) in block.iter() {
        match key {
            "message_expiry" => out.option(key, TlvKind::U64, &topic.message_expiry.to_le_bytes()),
            "max_topic_size" => out.option(key, TlvKind::U64, &topic.max_topic_size.to_le_bytes()),
            "compression_algorithm" => {
                out.option(key, TlvKind::STRING, compression.as_str().as_bytes())
            }
            _ => out.option(key, value.kind, value.data),
        };
    }
    out
}

/// Builds the reply that lists the available options, with their defaults and descriptions, for the
/// kind of resource in the request's `scope`.
fn describe(
    request: &[u8],
    nodes: u8,
    default_durability: Durability,
) -> Result<Vec<u8>, DecodeError> {
    let scope = DescribeOptions::decode(request)?.scope;
    let catalog = options::describe(scope, nodes, default_durability);
    let mut out = (catalog.len() as u32).encode();
    for it in catalog {
        Name::new(it.key)?.write(&mut out);
        out.extend([it.kind.0, options::flags(it.key)]);
        Bytes32(&it.default).write(&mut out);
        Text32(it.description).write(&mut out);
    }
    Ok(out)
}
