//! Segments that are much larger than all that a case writes besides, so that a node's transfer
//! traffic tells whether it has copied one.

use iggy::prelude::{
    Durability, IggyByteSize, IggyMessage, MessageClient, Partitioning, TopicCreateOptions,
};

use super::workload::{RUNTIME, STREAM, call, create_topics};
use crate::support::deployment::{Deployment, success};
use crate::support::ensure;
use crate::support::sdk::named;

const TOPICS: [(&str, Durability); 2] = [
    ("replicated-ballast", Durability::Replicated),
    ("persisted-ballast", Durability::Persisted),
];
const MIB: usize = 1 << 20;
/// Messages of 1 MiB: they make a sealed segment of four and an active one of three.
const MESSAGES: usize = 7;
const SMALLEST_SEGMENT: usize = 3 * MIB;

/// A topic of each policy with one partition.
pub(crate) struct Ballast {
    /// The length of each message of a topic. Its bytes are its number.
    lengths: Vec<usize>,
}

impl Ballast {
    pub(crate) fn create(cluster: &mut Deployment) -> Self {
        let options = TopicCreateOptions {
            partitions_count: Some(1),
            segment_size: Some(IggyByteSize::from(4 * MIB as u64)),
            ..TopicCreateOptions::default()
        };
        create_topics(cluster, &TOPICS, options);
        let mut ballast = Self {
            lengths: Vec::new(),
        };
        ballast.send(cluster, &[MIB; MESSAGES]);
        ballast.wait_held(cluster);
        ballast
    }

    /// Adds a small message to each topic.
    pub(crate) fn grow(&mut self, cluster: &mut Deployment) {
        self.send(cluster, &[100]);
    }

    fn send(&mut self, cluster: &mut Deployment, lengths: &[usize]) {
        let mut application = cluster.application(cluster.running()[0]);
        for length in lengths {
            let payload = vec![self.lengths.len() as u8; *length];
            for (topic, _) in TOPICS {
                call(cluster, &mut application, "a write", async |client| {
                    let message = IggyMessage::builder().payload(payload.clone().into());
                    let (stream, topic) = (named(STREAM), named(topic));
                    let (to, mut messages) = (Partitioning::partition_id(0), [message.build()?]);
                    client
                        .send_messages(&stream, &topic, &to, &mut messages)
                        .await
                });
            }
            self.lengths.push(*length);
        }
        RUNTIME.block_on(application.close());
    }

    fn wait_held(&self, cluster: &mut Deployment) {
        for node in cluster.all() {
            let mut raw = cluster.raw(node);
            for (topic, _) in TOPICS {
                cluster.wait(&format!("node {node} to hold {topic}"), |_| {
                    let polled = raw.poll(STREAM, topic, 0, 0, 100);
                    let messages = polled.map_err(|error| error.to_string())?.messages;
                    let mut held: Vec<_> = messages.into_iter().map(|it| it.payload).collect();
                    // An attempt without an answer may have succeeded.
                    held.dedup();
                    let sent = (0..)
                        .zip(&self.lengths)
                        .map(|(byte, length)| vec![byte; *length]);
                    let count = held.len();
                    ensure(sent.eq(held), format!("{count} messages"))
                });
            }
        }
    }

    /// Every node serves all messages, and has received less than a segment by transfer since its
    /// last start.
    pub(crate) fn assert_held_and_not_copied(&self, cluster: &mut Deployment) {
        self.wait_held(cluster);
        for node in cluster.all() {
            cluster.renew_token(node);
            let metrics = cluster.wait("metrics", |it| success(it.get_as_root(node, "/metrics")?));
            let words = ["biplane_link_bytes_total{", "\"received\"", "\"transfer\""];
            let metrics = metrics.text();
            let series = metrics
                .lines()
                .filter(|line| words.iter().all(|it| line.contains(it)));
            let bytes = series.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
            let bytes = bytes.reduce(|sum, more| sum + more).expect("a series");
            println!("node {node} has received {bytes} bytes by transfer");
            assert!(
                bytes < SMALLEST_SEGMENT as f64,
                "node {node} has copied a segment"
            );
        }
    }
}
