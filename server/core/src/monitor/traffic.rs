//! Counts the sends and polls that this node has served, with a latency histogram, for each topic.
//! The counts are local to the node, and feed its metrics and topic listings.

use std::collections::BTreeMap;

use biplane_metadata_plane::state::streams::Streams;
use biplane_wire::GroupId;
use serde::Serialize;

/// The upper bounds of the latency buckets. One more bucket counts the slower requests.
pub const LATENCY_BOUNDS_MICROS: [u64; 8] = [
    500, 2_000, 5_000, 20_000, 50_000, 200_000, 1_000_000, 5_000_000,
];

/// The counters of successful sends, or of successful polls.
#[derive(Debug, Default, Clone, Copy, Serialize)]
pub struct Requests {
    pub requests: u64,
    pub messages: u64,
    /// The sum of their latencies.
    pub micros: u64,
    /// The number of requests in each latency bucket.
    #[serde(skip)]
    pub buckets: [u64; LATENCY_BOUNDS_MICROS.len() + 1],
}

/// The counters of one topic.
#[derive(Debug, Default, Clone, Copy, Serialize)]
pub struct TopicTraffic {
    pub send: Requests,
    pub poll: Requests,
}

/// The counters of each existing topic that has had a request, by stream id and topic id.
#[derive(Debug, Default)]
pub struct Traffic(BTreeMap<(u32, u32), TopicTraffic>);

impl Requests {
    pub(crate) fn record(&mut self, messages: u32, micros: u64) {
        self.requests += 1;
        self.messages += u64::from(messages);
        self.micros = self.micros.saturating_add(micros);
        self.buckets[LATENCY_BOUNDS_MICROS.partition_point(|bound| *bound < micros)] += 1;
    }
}

impl Traffic {
    /// Returns the counters of a partition's topic, or `None` once the topic has no partitions.
    pub(crate) fn of_partition(
        &mut self,
        streams: &Streams,
        group: GroupId,
    ) -> Option<&mut TopicTraffic> {
        let key = group.unpack()?;
        let topic = streams.topic_by_id(key.stream, key.topic)?;
        (!topic.partitions.is_empty()).then(|| self.0.entry((key.stream, key.topic)).or_default())
    }

    pub(super) fn get(&self, stream: u32, topic: u32) -> Option<&TopicTraffic> {
        self.0.get(&(stream, topic))
    }

    /// Drops a topic's counters when its last partition is deleted, because a later topic may reuse
    /// the id.
    pub(super) fn on_partition_deleted(&mut self, streams: &Streams, group: GroupId) {
        let Some(key) = group.unpack() else { return };
        let topic = streams.topic_by_id(key.stream, key.topic);
        if topic.is_none_or(|it| it.partitions.is_empty()) {
            self.0.remove(&(key.stream, key.topic));
        }
    }

    pub(super) fn check_invariants(&self, streams: &Streams) {
        for (&(stream, topic), traffic) in &self.0 {
            assert!(
                streams.topic_by_id(stream, topic).is_some(),
                "counts are forgotten with their topic"
            );
            for kind in [&traffic.send, &traffic.poll] {
                assert_eq!(
                    kind.requests,
                    kind.buckets.iter().sum::<u64>(),
                    "each request is in one bucket"
                );
            }
        }
    }
}
