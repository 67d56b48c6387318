//! Whether retention would delete messages as soon as a group has lost its offset.

use serde_json::Value;

use super::{Group, Move};
use crate::driver::os::clock;
use crate::driver::os::runtime::block_on;
use crate::tools::connect::{Cluster, Outcome};
use crate::tools::status::table::{items, number};
use crate::tools::status::usage::Reader;

/// A message that expires within this time is gone before the group's members can start.
const IMMINENT_MICROS: u64 = 5_000_000;

/// The consumers of a topic, and the messages that their offsets protect from retention.
pub(super) struct RetentionCheck<'a> {
    cluster: &'a Cluster,
    group: &'a Group,
    /// A row of `biplane lag` for each consumer and group.
    consumers: Vec<Value>,
    expiry_micros: Option<u64>,
}

impl<'a> RetentionCheck<'a> {
    /// Reads fresh figures, since the seek's prompt may have waited for a long time.
    pub(super) fn read(cluster: &'a Cluster, group: &'a Group) -> Outcome<Self> {
        let topic = cluster.read(&group.topic_path)?;
        let stream_id = group.stream_id.to_string();
        let topic_id = topic["id"].to_string();
        let reader = Reader::new(cluster, Some(&stream_id), Some(&topic_id));
        let list = format!("consumers?partitions={}", u32::MAX);
        let figures =
            cluster.at_current_node(|node| block_on(reader.figures_of(node, &list))?.exact())?;
        Ok(Self {
            cluster,
            group,
            consumers: figures.rows,
            expiry_micros: topic["message_expiry"]
                .as_u64()
                .filter(|micros| *micros > 0),
        })
    }

    /// Whether this partition has messages that only the group's offset protects from retention.
    pub(super) fn would_delete(&self, step: &Move) -> Outcome<bool> {
        if step.from == 0 || step.from >= step.end_offset {
            return Ok(false);
        }
        let mut own_bytes = 0;
        let mut other_bytes = 0;
        for consumer in &self.consumers {
            let mut group_rows = items(&consumer["partitions"]);
            let Some(group_row) = group_rows.find(|row| row["partition"] == step.partition) else {
                continue;
            };
            let retained_bytes = number(&group_row["held_bytes"]);
            let stored = group_row["stored_offset"].as_u64();
            if consumer["kind"] == "group" && consumer["id"] == self.group.id {
                own_bytes = retained_bytes;
            } else if stored.is_some_and(|offset| offset < step.from) {
                return Ok(false);
            } else {
                other_bytes = other_bytes.max(retained_bytes);
            }
        }
        match own_bytes {
            0 => self.is_about_to_expire(step.partition),
            _ => Ok(own_bytes > other_bytes),
        }
    }

    /// Checks the newest message, because a segment stays until all of it has expired.
    fn is_about_to_expire(&self, partition: u64) -> Outcome<bool> {
        let Some(expiry) = self.expiry_micros else {
            return Ok(false);
        };
        let path = &self.group.topic_path;
        let target = format!("{path}/messages?partition_id={partition}&kind=last&count=1");
        let newest = self.cluster.read(&target)?["messages"][0]["header"]["timestamp"].as_u64();
        let soon = clock::wall_micros() + IMMINENT_MICROS;
        Ok(newest.is_some_and(|stored_at| stored_at.saturating_add(expiry) <= soon))
    }
}
