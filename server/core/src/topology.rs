//! Translates committed metadata changes into inputs of the shards, in commit order (spec chapter
//! 06 section 2.2). This is how a partition is opened, updated or closed on every node. The two
//! planes do not know each other, and no message between nodes creates a group.
//!
//! The *topology* is the set of all partitions with their options.

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::options::{Durability, TopicSettings};
use biplane_metadata_plane::state::MetadataState;
use biplane_metadata_plane::state::topology::{PartitionSpec, TopologyChange};
use biplane_partition_plane::{DurabilityPolicy, Log, TopicOptions};

use super::setup::Policy;
use super::shard::Input;

/// Returns the inputs by which the shards follow one change.
pub(super) fn translate(
    change: TopologyChange,
    metadata: &MetadataPlane,
    policy: &Policy,
) -> Vec<Input> {
    let log = |spec| Box::new(log(&spec, metadata, policy));
    let update = |is_affected: &dyn Fn(&PartitionSpec) -> bool| {
        let affected = metadata.state().topology().filter(is_affected);
        affected.map(log).map(Input::Update).collect()
    };
    match change {
        TopologyChange::PartitionCreated(spec) => vec![Input::Create(log(spec))],
        // This node learns of a partition that may have been created before its boot, and so may
        // have files.
        TopologyChange::PartitionLearnt(spec) => vec![Input::OpenExisting(log(spec))],
        TopologyChange::PartitionDeleted { group, .. } => vec![Input::Close(group)],
        TopologyChange::PartitionPurged { group, .. }
        | TopologyChange::PartitionTruncated { group, .. } => update(&|spec| spec.group == group),
        TopologyChange::TopicUpdated { stream, topic, .. } => {
            update(&|spec| (spec.stream, spec.topic) == (stream, topic))
        }
        TopologyChange::GroupDeleted {
            stream,
            topic,
            group,
        } => {
            let id = u32::try_from(group).into_iter();
            id.map(|id| Input::ForgetConsumerGroup { stream, topic, id })
                .collect()
        }
        // The whole topology may have changed, as after a state transfer.
        TopologyChange::Replaced => vec![replace(metadata, policy)],
    }
}

/// Returns the input with the whole topology, for the start and after the metadata state was
/// replaced.
pub(super) fn replace(metadata: &MetadataPlane, policy: &Policy) -> Input {
    let specs = metadata.state().topology();
    Input::Replace(specs.map(|spec| log(&spec, metadata, policy)).collect())
}

/// Builds the partition plane's description of a partition.
fn log(spec: &PartitionSpec, metadata: &MetadataPlane, policy: &Policy) -> Log {
    let stream = metadata.state().streams().by_id().get(&spec.stream);
    let topic = stream.and_then(|stream| stream.topics().get(&spec.topic));
    let mut log = group_spec(spec, metadata.state(), policy.size_divisor);
    log.created_at = Some(spec.created_at);
    log.is_preallocating = spec.settings.preallocate_segments;
    // Primaries are not spread if clients reach all nodes through one load balancer
    // (`shared_address`).
    log.is_spread = policy.shared_address.is_none()
        && topic.is_some_and(|topic| topic.options.spreads_primaries());
    log.has_prompt_retention = topic.is_some_and(|topic| topic.options.has_prompt_retention());
    log.has_strict_retention = topic.is_some_and(|topic| topic.options.has_strict_retention());
    // If the partition was created after the metadata's last refill, the node has lost no disk
    // since.
    log.has_same_disk = spec.created_revision > metadata.refilled_revision();
    log
}

/// Returns all partitions, as a node that starts on `state` opens them.
pub fn group_specs(state: &MetadataState) -> Vec<Log> {
    let specs = state.topology().map(|spec| group_spec(&spec, state, 1));
    specs.collect()
}

fn group_spec(spec: &PartitionSpec, state: &MetadataState, divisor: u64) -> Log {
    let options = topic_options(&spec.settings, spec.partitions_count, divisor);
    let mut log = Log::new(spec.group, spec.created_revision, options);
    log.created_view = spec.created_view;
    log.purge_generation = spec.purge_generation;
    log.deleted_up_to = spec.deleted_up_to_offset;
    let topic = state.streams().topic_by_id(spec.stream, spec.topic);
    log.converts = topic.is_some_and(|topic| topic.options.has_conversion());
    log
}

fn topic_options(settings: &TopicSettings, partitions_count: u32, divisor: u64) -> TopicOptions {
    let policy = |durability| match durability {
        Durability::Replicated => DurabilityPolicy::Replicated,
        Durability::Persisted => DurabilityPolicy::Persisted,
    };
    TopicOptions {
        durability: policy(settings.durability),
        consumer_offset_durability: policy(settings.consumer_offset_durability),
        messages_required_to_save: settings.messages_required_to_save,
        size_of_messages_required_to_save: settings.size_of_messages_required_to_save,
        segment_size: settings.segment_size / divisor,
        message_expiry: settings.message_expiry,
        max_topic_size: match settings.max_topic_size {
            u64::MAX => u64::MAX,
            size => size / divisor,
        },
        partitions_count,
    }
}
