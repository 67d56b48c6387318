//! The topic that a copy writes to: what is refused about it, and the changes to its metadata.

use std::collections::BTreeSet;

use biplane_metadata_plane::options::{ACCEPT_LOSS_ON_CRASH, REQUEST_PARTITIONS_MAX};
use biplane_wire::ErrorCode;
use serde_json::{Value, json};

use super::client::Client;
use super::description::Description;
use super::failure::{Failure, Result};
use super::live_topic::LiveTopic;
use super::positions::Positions;
use crate::core::options::{KEEP_UNREAD, RESIZE, RETENTION_MODE, STRICT};
use crate::tools::commands::topic::declared::{EXPIRY, SIZE_LIMIT};
use crate::tools::commands::topic::{Limits, Shape, change_once, ensure};
use crate::tools::commands::topic_address::TopicAddress;
use crate::tools::connect::{Cluster, Error};
use crate::tools::status::table::number;
use crate::tools::words;

/// The level from which a cluster stores external offsets.
const FEATURE_LEVEL_MIN: u64 = 2;

pub(super) fn below_feature_level() -> Failure {
    Failure::of_target(format!(
        "a copy needs feature level {FEATURE_LEVEL_MIN}; see `biplane status`"
    ))
}

/// Refuses a cluster that cannot check the condition of a send.
pub(super) fn check_cluster(cluster: &Cluster) -> Result<()> {
    let older = cluster.nodes_without(|node| node.conditional_sends);
    if !older.is_empty() {
        return Err(Failure::of_target(format!(
            "these nodes run Apache Iggy or an older release, which cannot take a copy: {}. \
             Upgrade them first",
            older.join(", ")
        )));
    }
    Ok(())
}

pub(super) struct Target<'a> {
    topic: LiveTopic<'a>,
    address: &'a TopicAddress,
}

impl<'a> Target<'a> {
    pub(super) fn find(cluster: &'a Cluster, address: &'a TopicAddress) -> Result<Option<Self>> {
        let topic = LiveTopic::find(cluster, address).map_err(Failure::Target)?;
        Ok(topic.map(|topic| Self { topic, address }))
    }

    /// Creates the topic and its stream, unless a second run has just done so. The topic
    /// gets its partitions after its groups, so that any run recognises an unfinished creation.
    pub(super) fn create(
        cluster: &'a Cluster,
        address: &'a TopicAddress,
        source: &Description,
    ) -> Result<Self> {
        let is_fixed = source.options.get(RESIZE).is_some_and(|it| it == "fixed");
        let count = if is_fixed { source.partitions.len() } else { 0 };
        let shape = Shape {
            partitions: Some(count as u32),
            ..source.shape()
        };
        ensure(cluster, address, &shape).map_err(Failure::Target)?;
        Self::find(cluster, address)?.ok_or_else(replaced)
    }

    pub(super) fn client(&self) -> Result<Client<'a>> {
        Client::new(self.topic.cluster, self.topic.ids()).map_err(Failure::Target)
    }

    /// Returns a sentence for each limit that differs from the source's, and for each other option
    /// of the source that the topic does not have.
    pub(super) fn differences(&self, source: &Description) -> Result<BTreeSet<String>> {
        let record = self.read()?;
        let present = self.topic.description_of(&record);
        let wanted = |key| Some(source.limit(key)).filter(|it| *it != present.limit(key));
        let mode = if source.has_strict_retention() {
            STRICT
        } else {
            KEEP_UNREAD
        };
        let mut shape = Shape {
            limits: Limits {
                retention: wanted(EXPIRY),
                max_size: wanted(SIZE_LIMIT),
                retention_mode: wanted(RETENTION_MODE).map(|_| mode.to_owned()),
            },
            segment_size: Some(source.segment_size()),
            ..source.shape()
        };
        // The option only permits a weaker durability, so a target without it lacks nothing.
        shape.option.retain(|(key, _)| key != ACCEPT_LOSS_ON_CRASH);
        Ok(shape.differences(&record).into_iter().collect())
    }

    fn read(&self) -> Result<Value> {
        let record = self.topic.read().map_err(Failure::Target)?;
        record.ok_or_else(replaced)
    }

    pub(super) fn alter(&self, patch: &Value) -> Result<()> {
        let LiveTopic {
            cluster, record, ..
        } = &self.topic;
        let altered = cluster.repeat(|| cluster.change(record, "PUT", &self.topic.path(), patch));
        altered.map(drop).map_err(Failure::Target)
    }

    pub(super) fn describe(&self) -> Result<Description> {
        Ok(self.topic.description_of(&self.read()?))
    }

    /// Refuses a target whose number of partitions is not the source's, unless a copy has made it
    /// and can add the missing ones.
    pub(super) fn check_partitions(&self, has: usize, wanted: usize, group: &str) -> Result<()> {
        // Release 0.7.0 created the topic before the group, with as many as one request takes.
        let is_unfinished = has == 0 || has == REQUEST_PARTITIONS_MAX as usize;
        if has == wanted || has < wanted && (is_unfinished || self.group_names()?.contains(group)) {
            return Ok(());
        }
        Err(Failure::Mismatch(format!(
            "the target has {}, and the source {wanted}. A copy keeps each message in its \
             partition; name a new topic, and the copy creates it",
            words::counted(has as u64, "partition")
        )))
    }

    /// Adds partitions until the topic has `wanted`.
    pub(super) fn grow(&self, wanted: usize) -> Result<()> {
        loop {
            let record = self.read()?;
            let has = number(&record["partitions_count"]);
            let count = (wanted as u64)
                .saturating_sub(has)
                .min(REQUEST_PARTITIONS_MAX.into());
            if count == 0 {
                return Ok(());
            }
            let path = format!("{}/partitions", self.topic.path());
            let change = ("POST", path.as_str(), json!({ "partitions_count": count }));
            let is_done = |now: &Value| number(&now["partitions_count"]) > has;
            change_once(self.topic.cluster, self.address, &record, change, is_done)
                .map_err(Failure::Target)?;
        }
    }

    pub(super) fn group_names(&self) -> Result<BTreeSet<String>> {
        let names = self.topic.group_names().map_err(Failure::Target)?;
        names.ok_or_else(replaced)
    }

    /// A second run may have deleted the group already.
    pub(super) fn delete_group(&self, name: &str) -> Result<()> {
        let LiveTopic {
            cluster, record, ..
        } = &self.topic;
        let path = format!("{}/consumer-groups/{name}", self.topic.path());
        let deleted = cluster.delete_unless(record, &path, |error| error.has_status(404));
        deleted.map_err(Failure::Target)
    }

    pub(super) fn ensure_group(&self, name: &str) -> Result<()> {
        let cluster = self.topic.cluster;
        let (path, body) = (
            format!("{}/consumer-groups", self.topic.path()),
            json!({ "name": name }),
        );
        match cluster.repeat(|| cluster.change(&self.topic.record, "POST", &path, &body)) {
            Err(error) if error.code() == Some(ErrorCode::ConsumerGroupNameAlreadyExists) => Ok(()),
            created => created.map(drop).map_err(Failure::Target),
        }
    }

    pub(super) fn positions(&self) -> Result<Positions> {
        let positions = self.topic.positions_with(|it| it["at_start"] == true);
        positions.map_err(Failure::Target)
    }

    /// Moves a group in one partition. Returns false if it has members.
    pub(super) fn seek(&self, group: u32, partition: u32, next: u64) -> Result<bool> {
        let path = format!("{}/consumer-groups/{group}/offsets", self.topic.path());
        let body = json!({ "partition_id": partition, "next_offset": next });
        match self
            .topic
            .cluster
            .change(&self.topic.record, "PUT", &path, &body)
        {
            Err(Error::Refused { id: 409, .. }) => Ok(false),
            moved => moved.map(|_| true).map_err(Failure::Target),
        }
    }
}

pub(super) fn replaced() -> Failure {
    Failure::of_target("the topic was purged or deleted during the copy; a new run starts over")
}
