//! The part of a node report about the conversion of topics to `persisted`.

use serde::{Deserialize, Serialize};

/// How far a node has come with conversions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::agreement) struct ConversionStatus {
    /// Whether the node is ready, and accepts writes.
    pub(in crate::agreement) is_ready: bool,
    /// Whether its disk has the space and the inodes for more files.
    pub(in crate::agreement) has_room: bool,
    /// Whether it has announced the automatic conversion for long enough.
    pub(in crate::agreement) is_due: bool,
    /// The first converting topics, by id.
    pub(in crate::agreement) topics: Vec<TopicProgress>,
}

/// How far a node has come with one topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::agreement) struct TopicProgress {
    pub(in crate::agreement) stream: u32,
    pub(in crate::agreement) topic: u32,
    /// The topology revision that created the topic's newest partition. Nodes that agree on it and
    /// on `partitions` speak of the same partitions.
    pub(in crate::agreement) revision: u64,
    pub(in crate::agreement) partitions: usize,
    pub(in crate::agreement) converted: usize,
}
