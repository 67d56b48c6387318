//! A topic of a running cluster, as the HTTP API shows it. Source and target both can be one.

use std::collections::BTreeSet;

use serde_json::Value;

use super::description::Description;
use super::positions::{Group, Owner, Positions};
use crate::tools::commands::topic_address::{FAILOVER_TIMEOUT, TopicAddress};
use crate::tools::connect::{Cluster, Error, Outcome};
use crate::tools::status::table::{items, number};
use crate::tools::status::usage;

pub(super) struct LiveTopic<'a> {
    pub(super) cluster: &'a Cluster,
    stream_name: String,
    /// Requests use the ids, so that a rename does not disturb the copy.
    stream_id: u64,
    /// The record that was first read. Its `created_at` tells the topic from a later one.
    pub(super) record: Value,
}

/// Reads a record through a failover. Returns `None` if it does not exist.
fn read(cluster: &Cluster, path: &str) -> Outcome<Option<Value>> {
    let whole = || {
        let record = cluster.read(path)?;
        // A node reads the incarnations separately, and leaves them out if the topic has changed.
        if items(&record["partitions"]).any(|it| number(&it["context"]["incarnation"]) == 0) {
            return Err(Error::Stale("a partition has no incarnation".to_owned()));
        }
        Ok(record)
    };
    match cluster.with_retries(FAILOVER_TIMEOUT, whole) {
        Err(error) if error.has_status(404) || error.is_missing_topic() => Ok(None),
        record => record.map(Some),
    }
}

impl<'a> LiveTopic<'a> {
    pub(super) fn find(cluster: &'a Cluster, address: &TopicAddress) -> Outcome<Option<Self>> {
        let Some(stream) = read(cluster, &format!("/streams/{}", address.stream.segment()))? else {
            return Ok(None);
        };
        let stream_id = number(&stream["id"]);
        let path = format!("/streams/{stream_id}/topics/{}", address.topic.segment());
        Ok(read(cluster, &path)?.map(|record| Self {
            cluster,
            stream_name: stream["name"].as_str().unwrap_or_default().to_owned(),
            stream_id,
            record,
        }))
    }

    pub(super) fn ids(&self) -> (u32, u32) {
        (self.stream_id as u32, number(&self.record["id"]) as u32)
    }

    pub(super) fn path(&self) -> String {
        format!("/streams/{}/topics/{}", self.stream_id, self.record["id"])
    }

    /// The topic's present record; `None` once it is deleted.
    pub(super) fn read(&self) -> Outcome<Option<Value>> {
        let record = read(self.cluster, &self.path())?;
        Ok(record.filter(|it| it["created_at"] == self.record["created_at"]))
    }

    pub(super) fn description_of(&self, record: &Value) -> Description {
        let identity = self.cluster.list().identity.clone().unwrap_or_default();
        let identity = u64::from_str_radix(&identity, 16).unwrap_or(0);
        Description::of_record(identity, &self.stream_name, record)
    }

    /// Returns `None` once the topic is deleted.
    pub(super) fn group_names(&self) -> Outcome<Option<BTreeSet<String>>> {
        let groups = read(self.cluster, &format!("{}/consumer-groups", self.path()))?;
        let name = |group: &Value| group["name"].as_str().unwrap_or_default().to_owned();
        Ok(groups.map(|groups| items(&groups).map(name).collect()))
    }

    /// The positions of a source. A node of 0.7.0 does not tell a group that was moved to the start
    /// from one that has never read, so each is taken to be at the start, which loses no message.
    pub(super) fn positions(&self) -> Outcome<Positions> {
        self.positions_with(|it| {
            let may_be_at_start = it["at_start"].is_null() && it["external_offset"].is_null();
            it["at_start"] == true || may_be_at_start || number(&it["held_bytes"]) > 0
        })
    }

    /// `is_at_start` tells by a group's row for a partition whether it has position 0 there,
    /// although it has no offset.
    pub(super) fn positions_with(&self, is_at_start: fn(&Value) -> bool) -> Outcome<Positions> {
        let (stream, topic) = (self.stream_id.to_string(), self.record["id"].to_string());
        let reader = usage::Reader::new(self.cluster, Some(&stream), Some(&topic));
        let figures = self.cluster.with_retries(FAILOVER_TIMEOUT, || {
            let figures = reader.consumers(true)?;
            // New partitions are unknown until a node has opened them.
            let is_whole = figures.check_complete();
            is_whole.map_err(|why| Error::Stale(why.to_string()))?;
            Ok(figures)
        })?;
        let mut positions = Positions::default();
        for row in &figures.rows {
            let name = row["consumer"].as_str().unwrap_or_default();
            let id = number(&row["id"]) as u32;
            let owner = if row["kind"] == "group" {
                let has_members = number(&row["members"]) > 0;
                positions.add_group(name, Group { id, has_members });
                Owner::Group(name.to_owned())
            } else {
                Owner::Consumer(id)
            };
            for it in items(&row["partitions"]) {
                let partition = number(&it["partition"]) as u32;
                let start = is_at_start(it).then_some(0);
                if let Some(next) = it["stored_offset"].as_u64().map(|last| last + 1).or(start) {
                    positions.add(partition, owner.clone(), next);
                }
                if let Some(next) = it["external_offset"].as_u64() {
                    positions.add(partition, Owner::External(name.to_owned()), next);
                }
            }
        }
        Ok(positions)
    }
}
