//! What retention will delete from a restored node. Messages keep their timestamps, so an old
//! backup may have outlived the expiry of its topics.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use biplane_metadata_plane::state::MetadataState;
use biplane_partition_plane::offline::Contents;
use biplane_partition_plane::{ConsumerKey, Log};
use serde_json::{Value, json};

use super::segmentation::SegmentRecord;
use super::segments::Folder;
use crate::config::Config;
use crate::driver::os::clock;
use crate::tools::files::FileError;
use crate::tools::words;

/// The messages that have expired by the first pass of retention.
pub(super) struct ExpiryForecast {
    /// The time of the first retention pass of a node that starts now, in microseconds since the
    /// epoch.
    first_pass_at: u64,
    is_cleaner_enabled: bool,
    /// By the names of stream and topic.
    topics: BTreeMap<(String, String), Counts>,
}

#[derive(Default)]
struct Counts {
    all: u64,
    expired: u64,
    /// The expired messages that no later message in their segment and no consumer offset in their
    /// partition keeps, by the consumer groups that hold messages of that partition.
    unpinned: BTreeMap<BTreeSet<ConsumerKey>, u64>,
}

impl Counts {
    /// Returns the expired messages that retention deletes at once. A group that has an offset in
    /// one partition keeps those in which it has none.
    fn due(&self) -> u64 {
        let groups = self.unpinned.keys().flatten().copied().collect();
        self.unpinned.get(&groups).copied().unwrap_or(0)
    }
}

impl ExpiryForecast {
    pub(super) fn new(config: &Config) -> Self {
        let cleaner = &config.data_maintenance.messages;
        let interval = u64::try_from(cleaner.interval.0.as_micros()).unwrap_or(u64::MAX);
        Self {
            first_pass_at: clock::wall_micros().saturating_add(interval),
            is_cleaner_enabled: cleaner.cleaner_enabled,
            topics: BTreeMap::new(),
        }
    }

    /// Counts one partition. Of its messages it reads only those around the time of the expiry.
    pub(super) fn add(
        &mut self,
        state: &MetadataState,
        spec: &Log,
        (folder, segments): (&Folder, &[SegmentRecord]),
        contents: &Contents,
    ) -> Result<(), FileError> {
        let streams = state.streams();
        let stream = spec
            .group
            .unpack()
            .and_then(|key| streams.by_id().get(&key.stream));
        let Some((stream, (topic, _))) = stream.zip(streams.partition(spec.group)) else {
            return Ok(());
        };
        let cutoff = match spec.options.message_expiry {
            0 => 0,
            expiry => self.first_pass_at.saturating_sub(expiry),
        };
        let names = (stream.name.to_string(), topic.name.to_string());
        let counts = self.topics.entry(names).or_default();
        let holding = contents
            .offsets
            .iter()
            .filter(|_| !topic.options.has_strict_retention())
            .filter_map(|(key, offset)| Some((key.holds_from(*offset)?, key.owner())));
        let unread_from = holding.clone().min().map_or(u64::MAX, |(first, _)| first);
        let groups = holding
            .map(|(_, owner)| owner)
            .filter(|owner| matches!(owner, ConsumerKey::Group(_)));
        let unpinned = counts.unpinned.entry(groups.collect()).or_default();
        let expired = segments.partition_point(|segment| segment.max_timestamp < cutoff);
        for (index, segment) in segments.iter().enumerate() {
            let may_go = index + 1 < segments.len() || topic.options.has_prompt_retention();
            let is_due = may_go && index < expired && segment.next <= unread_from;
            counts.all += segment.messages();
            counts.expired += if index < expired {
                segment.messages()
            } else {
                0
            };
            *unpinned += if is_due { segment.messages() } else { 0 };
        }
        if let Some(segment) = segments.get(expired).filter(|_| cutoff > 0) {
            let entry = folder.last_entry(segment, |entry| entry.timestamp < cutoff)?;
            let mut young_from = entry.offset;
            folder.replay(segment, entry, &mut |header, _| {
                young_from = header.base_offset;
                if header.base_timestamp < cutoff {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            })?;
            counts.expired += young_from - segment.start;
        }
        Ok(())
    }

    fn expired_topics(&self) -> impl Iterator<Item = (&(String, String), &Counts)> {
        self.topics.iter().filter(|(_, counts)| counts.expired > 0)
    }

    pub(super) fn to_json(&self) -> Value {
        let rows = self.expired_topics().map(|((stream, topic), counts)| {
            json!({
                "stream": stream, "topic": topic,
                "messages": counts.all, "expired": counts.expired, "due": counts.due(),
            })
        });
        rows.collect()
    }

    /// Names the topics with expired messages, and how to keep those.
    pub(super) fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for ((stream, topic), counts) in self.expired_topics() {
            let (all, expired, due) = (counts.all, counts.expired, counts.due());
            lines.push(format!(
                "expired: stream {stream:?}, topic {topic:?}: {expired} of {}; retention deletes \
                 {due} at once",
                words::messages(all)
            ));
        }
        if lines.is_empty() {
            return lines;
        }
        let hold = if self.is_cleaner_enabled {
            "To keep them, start every node with \
                 IGGY_DATA_MAINTENANCE_MESSAGES_CLEANER_ENABLED=false"
        } else {
            "Retention is off here, so they stay if it is off on every node"
        };
        lines.push(format!(
            "{hold}. Run `biplane topic alter STREAM TOPIC --retention forever`, or name a longer \
             time, before you turn it on again."
        ));
        lines
    }
}
