//! What users have stored, and how a node or a restored folder differs from that.

use std::collections::{BTreeMap, BTreeSet};

use biplane_metadata_plane::state::MetadataState;

/// The data of a cluster. Each topic has one partition.
#[derive(Clone, Debug, Default)]
pub(super) struct Contents {
    /// Topics by id, with their names.
    pub(super) topics: BTreeMap<u32, String>,
    /// Topic, offset and id of each message.
    pub(super) messages: BTreeSet<(u32, u64, u128)>,
    /// Consumer offsets by topic and consumer.
    pub(super) offsets: BTreeMap<(u32, u32), u64>,
}

pub(super) fn topics_of(state: &MetadataState) -> BTreeMap<u32, String> {
    let streams = state.streams().by_id().values();
    let topics = streams.flat_map(|stream| stream.topics().values());
    topics.map(|it| (it.id, it.name.to_string())).collect()
}

/// A payload by which a message can be found in any file.
pub(super) fn payload(id: u128) -> Vec<u8> {
    format!("<the payload of message {id:06}>").into_bytes()
}

/// What a cluster had acknowledged when it ended.
#[derive(Debug, Default)]
pub(super) struct Expected {
    pub(super) synced: Contents,
    /// The last messages, which the end itself may have taken.
    pub(super) recent: BTreeSet<(u32, u64, u128)>,
}

impl Expected {
    /// Describes the synced writes that `found` lacks, if any.
    pub(super) fn missing_in(&self, found: &Contents) -> Option<String> {
        let synced = &self.synced;
        let mut missing = Vec::new();
        if found.topics != synced.topics {
            missing.push(format!("the topics are {:?}", found.topics));
        }
        let messages = synced.messages.difference(&found.messages);
        let messages = Vec::from_iter(messages.map(|(topic, offset, _)| (topic, offset)));
        if let Some((topic, offset)) = messages.first() {
            let count = messages.len();
            missing.push(format!(
                "{count} messages are missing, from offset {offset} of topic {topic} on"
            ));
        }
        if found.offsets != synced.offsets {
            missing.push(format!("the consumer offsets are {:?}", found.offsets));
        }
        (!missing.is_empty()).then(|| missing.join(", and "))
    }

    /// Describes a message of `found` that was purged, deleted, or never sent at its offset.
    pub(super) fn surplus_in(&self, found: &Contents) -> Option<String> {
        let mut unsynced = found.messages.difference(&self.synced.messages);
        let (topic, offset, id) = unsynced.find(|message| !self.recent.contains(message))?;
        Some(format!(
            "message {id} is at offset {offset} of topic {topic}"
        ))
    }
}
