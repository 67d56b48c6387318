//! Topics beside the workload whose messages expire at once, so that only a consumer holds them.

use iggy::prelude::{
    Consumer, ConsumerOffsetClient, Durability, IggyByteSize, IggyDuration, IggyExpiry,
    IggyMessage, MessageClient, Partitioning, TopicCreateOptions,
};

use super::workload::{RUNTIME, STREAM, call, create_topics};
use crate::support::deployment::Deployment;
use crate::support::ensure;
use crate::support::sdk::named;

/// Set it before the nodes start.
pub(super) const CLEANER: (&str, &str) = ("IGGY_DATA_MAINTENANCE_MESSAGES_INTERVAL", "200ms");
const TOPICS: [(&str, Durability); 2] = [
    ("replicated-expiring", Durability::Replicated),
    ("persisted-expiring", Durability::Persisted),
];
/// Each message fills a segment.
const MESSAGE_BYTES: usize = 1 << 20;
const SIZE_LIMIT: u64 = 1 << 30;

pub(super) struct Expiring {
    /// The bytes of a message are its number.
    sent: u8,
}

impl Expiring {
    pub(super) fn create(cluster: &mut Deployment) -> Self {
        let options = TopicCreateOptions {
            partitions_count: Some(1),
            segment_size: Some(IggyByteSize::from(MESSAGE_BYTES as u64)),
            // Long enough for the first offset to be stored.
            message_expiry: Some(IggyExpiry::ExpireDuration(IggyDuration::new_from_secs(8))),
            max_topic_size: Some(SIZE_LIMIT.into()),
            ..TopicCreateOptions::default()
        };
        create_topics(cluster, &TOPICS, options);
        let mut expiring = Self { sent: 0 };
        expiring.advance(cluster);
        expiring
    }

    /// Sends two messages to each topic, of which the consumer reads the first.
    pub(super) fn advance(&mut self, cluster: &mut Deployment) {
        let node = cluster.running()[0];
        let mut application = cluster.application(node);
        let stream = named(STREAM);
        for (topic, _) in TOPICS {
            for number in self.sent..self.sent + 2 {
                call(cluster, &mut application, "a write", async |client| {
                    let payload = vec![number; MESSAGE_BYTES].into();
                    let mut messages = [IggyMessage::builder().payload(payload).build()?];
                    let to = Partitioning::partition_id(0);
                    client
                        .send_messages(&stream, &named(topic), &to, &mut messages)
                        .await
                });
            }
            let offset = cluster.wait("the message to read", |cluster| {
                let held = held(cluster, node, topic)?;
                let read = held.iter().rfind(|(_, number)| *number == self.sent);
                read.map(|(offset, _)| *offset).ok_or(format!("{held:?}"))
            });
            call(cluster, &mut application, "an offset", async |client| {
                let consumer = Consumer::default();
                client
                    .store_consumer_offset(&consumer, &stream, &named(topic), Some(0), offset)
                    .await
            });
        }
        self.sent += 2;
        RUNTIME.block_on(application.close());
    }

    /// Every node has the unread message, and none from before the last one that was read.
    pub(super) fn wait_only_unread(&self, cluster: &mut Deployment) {
        for node in cluster.all() {
            for (topic, _) in TOPICS {
                cluster.wait(&format!("retention in {topic} at node {node}"), |cluster| {
                    let held = held(cluster, node, topic)?;
                    let has_unread = held.iter().any(|(_, number)| *number == self.sent - 1);
                    let has_old = held.iter().any(|(_, number)| *number < self.sent - 2);
                    ensure(has_unread && !has_old, format!("{held:?}"))
                });
            }
        }
    }
}

/// The offset and the number of each message.
fn held(cluster: &Deployment, node: usize, topic: &str) -> Result<Vec<(u64, u8)>, String> {
    let mut raw = cluster.login(node).map_err(|error| error.to_string())?;
    let mut held: Vec<(u64, u8)> = Vec::new();
    loop {
        let next = held.last().map_or(0, |(offset, _)| offset + 1);
        let polled = raw.poll(STREAM, topic, 0, next, 100);
        let messages = polled.map_err(|error| error.to_string())?.messages;
        if messages.is_empty() {
            return Ok(held);
        }
        held.extend(
            messages
                .iter()
                .map(|message| (message.offset, message.payload[0])),
        );
    }
}
