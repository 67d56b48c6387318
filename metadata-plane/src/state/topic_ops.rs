//! Applies the operations that create, update and delete topics and partitions. Each also returns
//! the topology changes that the partition plane must make (protocol specification, chapter 05,
//! section 4.3).
//!
//! The primary has added *assignments* to each creation: an index and a number for each new
//! partition, and their first view. For a new topic it has also added the *derived* options, the
//! defaults of the keys that the client did not set.

use std::collections::BTreeSet;

use biplane_wire::request::{
    Assignment, Assignments, CreatePartitionsWithAssignments, CreateTopicWithAssignments,
    PartitionsRequest, TopicRequest, UpdateTopic,
};
use biplane_wire::{ErrorCode, GroupId};

use super::assignment::assign_eager;
use super::ids::lowest_free;
use super::streams::{Partition, Topic};
use super::topology::{TopologyChange, deletions, partition_spec};
use super::{Applied, MetadataState, replies};
use crate::options::{OptionsMap, TopicFieldOptions, check_value_widths};

/// Returns the ids of new partitions, which the assignments give relative to `base`. Refuses an id
/// that is too large or occurs twice.
fn partition_ids(assignments: &[Assignment], base: u32) -> Result<Vec<u32>, ErrorCode> {
    let mut seen = BTreeSet::new();
    let mut ids = Vec::new();
    for assignment in assignments {
        let id = base
            .checked_add(assignment.partition_id())
            .ok_or(ErrorCode::InvalidPartitionsCount)?;
        if id >= GroupId::PARTITION_COUNT_MAX {
            return Err(ErrorCode::PartitionIdSpaceExhausted);
        }
        if !seen.insert(id) {
            return Err(ErrorCode::InvalidPartitionsCount);
        }
        ids.push(id);
    }
    Ok(ids)
}

/// Adds partitions to a topic, ascending by id whatever their order in the body.
fn add_partitions(
    topic: &mut Topic,
    ids: &[u32],
    assignments: &Assignments<'_>,
    (created_at, created_revision): (u64, u64),
) {
    for (&id, assignment) in ids.iter().zip(assignments.entries) {
        topic.partitions.push(Partition {
            id,
            consensus_group_id: assignment.consensus_group_id(),
            created_at,
            created_revision,
            deleted_up_to_offset: 0,
            purge_generation: 0,
            created_view: assignments.created_view.0,
        });
    }
    topic.partitions.sort_by_key(|partition| partition.id);
}

/// Reassigns all partitions in every consumer group of the topic. The assignment is eager, as in
/// Kafka: it takes effect at once, without revocations.
fn reassign(topic: &mut Topic) {
    let all = topic.partition_ids();
    for group in topic.groups.values_mut() {
        assign_eager(group, &all);
    }
}

/// Returns a `PartitionCreated` change for each of these partitions.
fn created(stream: u32, topic: &Topic, ids: &[u32]) -> Vec<TopologyChange> {
    ids.iter()
        .filter_map(|id| topic.partition(*id))
        .filter_map(|partition| partition_spec(stream, topic, partition))
        .map(TopologyChange::PartitionCreated)
        .collect()
}

/// Returns the change that gives the topic's partitions their new options and partition count.
fn updated(stream: u32, topic: &Topic) -> TopologyChange {
    let partitions_count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
    let settings = topic.settings();
    TopologyChange::TopicUpdated {
        stream,
        topic: topic.id,
        settings,
        partitions_count,
    }
}

impl MetadataState {
    pub(super) fn create_topic(
        &mut self,
        body: &CreateTopicWithAssignments<'_>,
        now: u64,
    ) -> Result<Applied, ErrorCode> {
        let request = &body.request;
        let stream = self.streams.stream_mut(&request.stream)?;
        if stream.topic_names.contains_key(request.name.as_str()) {
            return Err(ErrorCode::TopicNameAlreadyExists);
        }
        let id = lowest_free(&stream.topics);
        if id >= GroupId::TOPIC_COUNT_MAX {
            return Err(ErrorCode::TooManyTopics);
        }
        let ids = partition_ids(body.assignments.entries, 0)?;
        // An option value of a fixed-width kind must have that width.
        check_value_widths(&request.options)?;
        check_value_widths(&body.derived)?;
        let (options, topic_fields) = OptionsMap::for_new_topic(&request.options, &body.derived);
        // All checks have passed, so the state may change from here on.
        let created_revision = self.streams.raise_revision();
        let stream = self.streams.stream_mut(&request.stream)?;
        let mut topic = Topic {
            id,
            name: request.name.as_str().to_owned(),
            created_at: now,
            message_expiry: topic_fields.message_expiry,
            compression: topic_fields.compression,
            max_topic_size: topic_fields.max_topic_size,
            options,
            partitions: Vec::new(),
            groups: Default::default(),
            group_names: Default::default(),
            next_group_id: 0,
        };
        add_partitions(&mut topic, &ids, &body.assignments, (now, created_revision));
        let mut payload = Vec::new();
        replies::put_new_topic(&mut payload, &topic);
        let topology = created(stream.id, &topic, &topic.partition_ids());
        stream.insert_topic(topic);
        Ok(Applied {
            rejection: None,
            payload,
            topology,
        })
    }

    pub(super) fn update_topic(&mut self, body: &UpdateTopic<'_>) -> Result<Applied, ErrorCode> {
        let stream = self.streams.stream_mut(&body.stream)?;
        let id = stream
            .topic_id(&body.topic)
            .ok_or(ErrorCode::TopicIdNotFound)?;
        if stream
            .topic_names
            .get(body.name.as_str())
            .is_some_and(|owner| *owner != id)
        {
            return Err(ErrorCode::TopicNameAlreadyExists);
        }
        check_value_widths(&body.options)?;
        let stream_id = stream.id;
        let topic = stream
            .topics
            .get_mut(&id)
            .ok_or(ErrorCode::TopicIdNotFound)?;
        // Partitions need a change only if an option that they use differs, and not for a rename.
        let effective_options = |topic: &Topic| {
            let options = &topic.options;
            (
                topic.settings(),
                options.has_prompt_retention(),
                options.has_strict_retention(),
                options.has_conversion(),
            )
        };
        let before = effective_options(topic);
        let old = std::mem::replace(&mut topic.name, body.name.as_str().to_owned());
        let mut topic_fields = TopicFieldOptions {
            compression: topic.compression,
            message_expiry: topic.message_expiry,
            max_topic_size: topic.max_topic_size,
        };
        // A zero, which asks for the default, leaves the field as it is.
        topic_fields.overlay(body.options.iter(), false);
        topic.compression = topic_fields.compression;
        topic.message_expiry = topic_fields.message_expiry;
        topic.max_topic_size = topic_fields.max_topic_size;
        // The client has set these options, so they are stored as explicit ones.
        topic.options.overlay(&body.options, true);
        let mut topology = Vec::new();
        if effective_options(topic) != before {
            topology.push(updated(stream_id, topic));
        }
        stream.topic_names.remove(&old);
        stream.topic_names.insert(body.name.as_str().to_owned(), id);
        Ok(Applied::with_topology(topology))
    }

    pub(super) fn delete_topic(&mut self, body: &TopicRequest<'_>) -> Result<Applied, ErrorCode> {
        let stream = self.streams.stream_mut(&body.stream)?;
        let id = stream
            .topic_id(&body.topic)
            .ok_or(ErrorCode::TopicIdNotFound)?;
        let topic = stream
            .topics
            .remove(&id)
            .ok_or(ErrorCode::TopicIdNotFound)?;
        stream.topic_names.remove(&topic.name);
        let stream = stream.id;
        // Remove the topic's consumer groups from the index of group memberships.
        self.forget_memberships(stream, &topic);
        self.streams.raise_revision();
        let topology = deletions(stream, id, &topic.partitions).collect();
        Ok(Applied::with_topology(topology))
    }

    pub(super) fn create_partitions(
        &mut self,
        body: &CreatePartitionsWithAssignments<'_>,
        now: u64,
    ) -> Result<Applied, ErrorCode> {
        let target = &body.request;
        let (_, topic) = self.streams.topic_mut(&target.stream, &target.topic)?;
        let base = match topic.partitions.last() {
            Some(last) => last
                .id
                .checked_add(1)
                .ok_or(ErrorCode::InvalidPartitionsCount)?,
            None => 0,
        };
        let ids = partition_ids(body.assignments.entries, base)?;
        let created_revision = self.streams.raise_revision();
        let (stream, topic) = self.streams.topic_mut(&target.stream, &target.topic)?;
        add_partitions(topic, &ids, &body.assignments, (now, created_revision));
        reassign(topic);
        let mut topology = created(stream, topic, &ids);
        topology.push(updated(stream, topic));
        Ok(Applied::with_topology(topology))
    }

    pub(super) fn delete_partitions(
        &mut self,
        body: &PartitionsRequest<'_>,
    ) -> Result<Applied, ErrorCode> {
        let (stream, topic) = self.streams.topic_mut(&body.stream, &body.topic)?;
        let count = usize::try_from(body.count).map_err(|_| ErrorCode::InvalidPartitionsCount)?;
        let left = topic
            .partitions
            .len()
            .checked_sub(count)
            .ok_or(ErrorCode::InvalidPartitionsCount)?;
        if count == 0 {
            return Ok(Applied::default());
        }
        let removed = topic.partitions.split_off(left);
        reassign(topic);
        let mut topology: Vec<_> = deletions(stream, topic.id, &removed).collect();
        topology.push(updated(stream, topic));
        self.streams.raise_revision();
        Ok(Applied::with_topology(topology))
    }
}
