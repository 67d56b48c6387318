//! A topic's identity, options and partitions, in one form for every source and for the target.

use std::collections::BTreeMap;

use biplane_metadata_plane::options::{Compression, Durability, SEGMENT_BYTES_MAX};
use biplane_wire::{TlvField, xxh3};
use serde_json::Value;

use super::source::Partition;
use crate::core::options::{DURABILITY, RETENTION_MODE, STRICT};
use crate::tools::commands::topic::declared::{EXPIRY, SEGMENT_SIZE, SIZE_LIMIT};
use crate::tools::commands::topic::{Shape, option};
use crate::tools::commands::values::UNLIMITED;
use crate::tools::status::table::{items, number};
use crate::tools::words;

#[derive(Debug, Clone, Default)]
pub(super) struct Description {
    /// The identity of the cluster; 0 if it tells none.
    pub(super) cluster: u64,
    pub(super) stream: String,
    pub(super) name: String,
    pub(super) created_at: u64,
    pub(super) messages: u64,
    /// The explicit options and the limits in effect, as text.
    pub(super) options: BTreeMap<String, String>,
    /// Each partition with the offset after its last message. A node that is not the partition's
    /// primary may have told that offset, so it can be behind.
    pub(super) partitions: Vec<(Partition, u64)>,
}

/// A server reports the last offset, which is 0 in an empty partition too.
pub(super) fn end_of(current_offset: u64, has_messages: bool) -> u64 {
    current_offset + u64::from(has_messages || current_offset > 0)
}

impl Description {
    pub(super) fn has_strict_retention(&self) -> bool {
        let mode = self.options.get(RETENTION_MODE);
        mode.is_some_and(|mode| mode == STRICT)
    }

    /// Returns a limit as a number that is higher if the topic keeps more. Strict retention is 0.
    pub(super) fn limit(&self, key: &str) -> u64 {
        if key == RETENTION_MODE && self.has_strict_retention() {
            return 0;
        }
        let value = self.options.get(key).and_then(|it| it.parse().ok());
        // A topic stores no limit as zero too.
        value.filter(|it| *it > 0).unwrap_or(UNLIMITED)
    }

    pub(super) fn segment_size(&self) -> u64 {
        self.limit(SEGMENT_SIZE).min(SEGMENT_BYTES_MAX)
    }

    /// From a topic's record in the HTTP API.
    pub(super) fn of_record(cluster: u64, stream: &str, record: &Value) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let options = record["options"].as_object().into_iter().flatten();
        let explicit = options.filter(|(_, option)| option["explicit"] == true);
        // An updated option stays as it was sent, such as "30d".
        let limits = [EXPIRY, SIZE_LIMIT].map(|key| (key.to_owned(), record[key].to_string()));
        let partition = |it: &Value| {
            let partition = Partition {
                id: number(&it["id"]) as u32,
                incarnation: number(&it["context"]["incarnation"]),
            };
            let has_messages = number(&it["messages_count"]) > 0;
            (
                partition,
                end_of(number(&it["current_offset"]), has_messages),
            )
        };
        Self {
            cluster,
            stream: stream.to_owned(),
            name: text(&record["name"]),
            created_at: number(&record["created_at"]),
            messages: number(&record["messages_count"]),
            options: explicit
                .map(|(key, option)| (key.clone(), text(&option["value"])))
                .chain(limits)
                .collect(),
            partitions: items(&record["partitions"]).map(partition).collect(),
        }
    }

    /// Takes the options from their form in protocol 0.11 and in a backup. There, an updated option
    /// stays as it was sent, and a field of the topic has the value in effect.
    pub(super) fn with_stored_options<'a>(
        mut self,
        explicit: impl Iterator<Item = (&'a str, TlvField<'a>)>,
        (message_expiry, max_topic_size, compression): (u64, u64, u8),
    ) -> Self {
        let text = |value: TlvField<'_>| {
            let number = value.as_u64().or(value.as_u32().map(u64::from));
            (value.as_str().map(str::to_owned))
                .or(value.as_bool().map(|it| it.to_string()))
                .or(number.map(|it| it.to_string()))
        };
        let options =
            explicit.map(|(key, value)| (key.to_owned(), text(value).unwrap_or_default()));
        self.options = options.collect();
        self.options.remove("compression_algorithm");
        let is_gzip = compression == Compression::Gzip.as_u8();
        let in_effect = [
            Some(("message_expiry", message_expiry.to_string())),
            Some(("max_topic_size", max_topic_size.to_string())),
            is_gzip.then(|| ("compression_algorithm", "gzip".to_owned())),
        ];
        for (key, value) in in_effect.into_iter().flatten() {
            self.options.insert(key.to_owned(), value);
        }
        self
    }

    /// Names the topic's messages. A backup and the running cluster give the same hash, and a purge
    /// changes it.
    pub(super) fn hash(&self) -> u64 {
        let incarnation = self.partitions.first().map_or(0, |(it, _)| it.incarnation);
        let identity = [self.cluster, self.created_at, incarnation].map(u64::to_le_bytes);
        xxh3(identity.as_flattened())
    }

    /// The arguments of `topic create` for a topic with these options. It warns of the options that
    /// this release does not know.
    pub(super) fn shape(&self) -> Shape {
        let mut shape = Shape::default();
        for (key, value) in &self.options {
            // Both ends of the range stand for "no limit", which is the default.
            let limit = value.parse().ok().filter(|it| (1..u64::MAX).contains(it));
            match key.as_str() {
                "message_expiry" => shape.limits.retention = limit,
                "max_topic_size" => shape.limits.max_size = limit,
                "segment_size" => shape.segment_size = limit,
                // Every node of the target stores every partition.
                "replication_factor" => {}
                // SDKs send this value unasked. A deliberate choice has `accept_loss_on_crash`.
                DURABILITY if Durability::from_name(value) == Some(Durability::Replicated) => {}
                _ => match option(&format!("{key}={value}")) {
                    Ok(option) => shape.option.push(option),
                    Err(_) => words::complain(format_args!(
                        "the option {key}={value} is not copied, because Biplane does not have it"
                    )),
                },
            }
        }
        // A new topic would derive its segment size from a limit that the source has got later.
        if shape.limits.max_size.is_some() {
            shape.segment_size = Some(self.segment_size());
        }
        shape
    }

    /// Returns the first of these partitions that `now` lacks, or has in another incarnation.
    pub(super) fn first_replaced_in(&self, now: &Self) -> Option<u32> {
        let mut present = now.partitions.iter().map(|(partition, _)| *partition);
        let mut earlier = self.partitions.iter().map(|(partition, _)| *partition);
        let replaced = earlier.find(|partition| present.next() != Some(*partition));
        replaced.map(|partition| partition.id)
    }
}
