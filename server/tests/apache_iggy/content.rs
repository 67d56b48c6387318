//! Data that no load touches, and the comparison of what two nodes serve of it.

use std::collections::BTreeMap;
use std::ops::Range;

use biplane_wire::request::{GetConsumerOffset, TopicRequest};
use biplane_wire::{ClientCode, Codec as _, ConsumerKind, OptionalPartition, xxh3};
use iggy::prelude::{
    Consumer, ConsumerGroupClient as _, ConsumerOffsetClient as _, Durability, IggyMessage,
    MessageClient as _, Partitioning, StreamClient as _, TopicCreateOptions, UserClient as _,
    UserStatus,
};

use super::site::Site;
use crate::support::deployment::Deployment;
use crate::support::raw_client::{RawClient, RawError};
use crate::support::sdk::named;
use crate::support::{bodies, durability, ensure};

pub(super) const STREAM: &str = "kept";
pub(super) const USER: (&str, &str) = ("reader", "a password");
const GROUP: &str = "readers";

/// What a node serves, by subject.
pub(super) type Served = BTreeMap<String, String>;

/// The topics of [`STREAM`], with their numbers of partitions.
pub(super) struct Content(Vec<(String, u32)>);

impl Content {
    /// Creates the stream and a user. The site has a token already.
    pub(super) fn new(site: &mut Site) -> Self {
        site.call(async |client| {
            client.create_stream(STREAM).await?;
            let user = client.create_user(USER.0, USER.1, UserStatus::Active, None);
            user.await
        });
        Self(Vec::new())
    }

    /// With a topic of each durability, whose last partition is empty.
    pub(super) fn usual(site: &mut Site) -> Self {
        let mut content = Self::new(site);
        for durability in [Durability::Replicated, Durability::Persisted] {
            let topic = durability.to_string();
            content.add_topic(site, &topic, durability, 3);
            fill(site, &topic, 0..2);
        }
        content
    }

    /// Creates a topic with a consumer group. A kill of all nodes spares most of 100 messages.
    pub(super) fn add_topic(&mut self, site: &mut Site, name: &str, kind: Durability, count: u32) {
        let options = TopicCreateOptions {
            partitions_count: Some(count),
            durability: kind,
            segment_size: Some((1_u64 << 20).into()),
            messages_required_to_save: Some(60),
            ..TopicCreateOptions::default()
        };
        let (stream, topic) = (named(STREAM), named(name));
        site.call(async |client| durability::create_topic(client, &stream, name, &options).await);
        site.call(async |client| client.create_consumer_group(&stream, &topic, GROUP).await);
        self.0.push((name.to_owned(), count));
    }

    /// Reads all at `node`, again after each error.
    pub(super) fn served_by(&self, site: &mut Site, node: usize) -> Served {
        site.wait(&format!("the content of node {node}"), |nodes| {
            self.read(nodes, node).map_err(|error| error.to_string())
        })
    }

    /// Waits until all running nodes serve the same.
    pub(super) fn agreed(&self, site: &mut Site) -> Served {
        site.wait("the same content on all nodes", |nodes| {
            let read = |node| {
                let served = self.read(nodes, node);
                served.map_err(|error| format!("node {node}: {error}"))
            };
            let running = nodes.running();
            let first = read(running[0])?;
            for &node in &running[1..] {
                compare(&first, &read(node)?).map_err(|it| format!("node {node}: {it}"))?;
            }
            Ok(first)
        })
    }

    /// Checks that `node` serves `wanted` at its first answer.
    pub(super) fn assert_at(&self, site: &mut Site, node: usize, wanted: &Served) {
        if let Err(differences) = compare(wanted, &self.served_by(site, node)) {
            panic!("node {node} is ready, but {differences}");
        }
    }

    fn read(&self, nodes: &Deployment, node: usize) -> Result<Served, RawError> {
        let text = |bytes: Vec<u8>| bytes.escape_ascii().to_string();
        let mut raw = nodes.login(node)?;
        let mut served = Served::new();
        for code in [ClientCode::GetUsers, ClientCode::GetPersonalAccessTokens] {
            served.insert(format!("{code:?}"), text(raw.read(code, &[])?));
        }
        let mut partitions = Vec::new();
        for (name, count) in &self.0 {
            let (stream, topic) = (bodies::named(STREAM), bodies::named(name));
            let body = TopicRequest { stream, topic }.encode();
            let groups = raw.read(ClientCode::GetConsumerGroups, &body)?;
            served.insert(format!("{name}, groups"), text(groups));
            partitions.extend((0..*count).map(|id| (name.as_str(), id)));
        }
        // A read at a Biplane backup waits for a heartbeat of Apache Iggy, so many wait together.
        std::thread::scope(|scope| {
            let mut readers = Vec::new();
            for share in partitions.chunks(20) {
                let mut raw = nodes.login(node)?;
                readers.push(scope.spawn(move || read_partitions(&mut raw, share)));
            }
            for reader in readers {
                served.extend(reader.join().expect("a reader")?);
            }
            Ok(served)
        })
    }
}

fn read_partitions(raw: &mut RawClient, partitions: &[(&str, u32)]) -> Result<Served, RawError> {
    let mut served = Served::new();
    for &(name, id) in partitions {
        let request = GetConsumerOffset {
            consumer: biplane_wire::Consumer {
                kind: ConsumerKind::Group,
                id: bodies::named(GROUP),
            },
            stream: bodies::named(STREAM),
            topic: bodies::named(name),
            partition: OptionalPartition(Some(id)),
        };
        let reply = raw.read(ClientCode::GetConsumerOffset, &request.encode())?;
        // The partition and its current offset come first.
        let offsets = (raw.consumer_offset(STREAM, name, id)?, reply.get(12..));
        served.insert(format!("{name}/{id}, offsets"), format!("{offsets:?}"));
        served.insert(format!("{name}/{id}"), messages(raw, name, id)?);
    }
    Ok(served)
}

/// The number, the first offset and a hash of the messages of a partition.
fn messages(raw: &mut RawClient, topic: &str, id: u32) -> Result<String, RawError> {
    let (mut offsets, mut bytes) = (Vec::new(), Vec::new());
    loop {
        let next = offsets.last().map_or(0, |last| last + 1);
        let polled = raw.poll(STREAM, topic, id, next, 1_000)?;
        for message in &polled.messages {
            offsets.push(message.offset);
            bytes.extend(message.offset.to_le_bytes());
            bytes.extend(message.id.to_le_bytes());
            bytes.extend(&message.payload);
        }
        if polled.messages.is_empty() || offsets.last() >= Some(&polled.current_offset) {
            let (count, first, hash) = (offsets.len(), offsets.first(), xxh3(&bytes));
            return Ok(format!("{count} messages from {first:?}, {hash:x}"));
        }
    }
}

pub(super) fn compare(wanted: &Served, found: &Served) -> Result<(), String> {
    let pairs = wanted.iter().zip(found.values());
    let differing = pairs.filter(|((_, wanted), found)| wanted != found);
    let lines = differing.map(|((key, wanted), found)| format!("{key}: {found}, not {wanted}"));
    let lines = Vec::from_iter(lines);
    let shown = lines[..lines.len().min(30)].join("\n");
    ensure(
        lines.is_empty(),
        format!("{} differ:\n{shown}", lines.len()),
    )
}

/// Sends one batch of `count` messages.
pub(super) fn send(site: &mut Site, (topic, partition): (&str, u32), count: usize, bytes: usize) {
    let message = |number: usize| {
        let payload = format!("{:<bytes$}", format!("{topic}/{partition}/{number}"));
        let message = IggyMessage::builder().payload(payload.into()).build();
        message.expect("a message")
    };
    let (stream, to) = (named(STREAM), Partitioning::partition_id(partition));
    site.call(async |client| {
        let mut messages = Vec::from_iter((0..count).map(message));
        let topic = named(topic);
        client
            .send_messages(&stream, &topic, &to, &mut messages)
            .await
    });
}

/// Stores an offset of consumer 1.
pub(super) fn store(site: &mut Site, (topic, partition): (&str, u32), offset: u64) {
    let (stream, topic) = (named(STREAM), named(topic));
    let consumer = Consumer::new(1.try_into().expect("an id"));
    site.call(async |client| {
        let id = Some(partition);
        client
            .store_consumer_offset(&consumer, &stream, &topic, id, offset)
            .await
    });
}

/// Gives these partitions 100 messages, and the first one the offsets of a consumer and the group.
pub(super) fn fill(site: &mut Site, topic: &str, partitions: Range<u32>) {
    let first = partitions.start;
    for partition in partitions {
        send(site, (topic, partition), 80, 20);
        send(site, (topic, partition), 20, 20);
    }
    store(site, (topic, first), 7);
    let (stream, topic, group) = (named(STREAM), named(topic), named(GROUP));
    site.call(async |client| {
        client.join_consumer_group(&stream, &topic, &group).await?;
        let (member, id) = (Consumer::group(group.clone()), Some(first));
        client
            .store_consumer_offset(&member, &stream, &topic, id, 9)
            .await?;
        client.leave_consumer_group(&stream, &topic, &group).await
    });
}
