//! Translates committed metadata into inputs of the shard, in commit order (chapter 06 section
//! 2.2). The two planes do not know each other.

use biplane_metadata_plane::MetadataPlane;
use biplane_metadata_plane::options::{Durability, TopicSettings};
use biplane_metadata_plane::state::MetadataState;
use biplane_metadata_plane::state::topology::{PartitionSpec, TopologyChange};
use biplane_partition_plane::{self as plane, DurabilityPolicy, GroupSpec, TopicOptions};

use super::setup::Policy;
use super::shard::{Input, Partition};

pub(super) fn translate(
    change: TopologyChange,
    metadata: &MetadataPlane,
    policy: &Policy,
) -> Vec<Input> {
    let update = |is_affected: &dyn Fn(&PartitionSpec) -> bool| {
        let mut inputs = Vec::new();
        for spec in metadata.state().topology().filter(is_affected) {
            let partition = partition(&spec, false, metadata, policy);
            if partition.has_prompt_retention {
                inputs.push(Input::PromptRetention(spec.group));
            }
            inputs.push(Input::Plane(plane::Input::UpdateGroup(partition.spec)));
        }
        inputs
    };
    let open = |spec, is_new| vec![Input::Open(partition(&spec, is_new, metadata, policy))];
    match change {
        TopologyChange::PartitionCreated(spec) => open(spec, true),
        TopologyChange::PartitionLearnt(spec) => open(spec, false),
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
        TopologyChange::Replaced => vec![replace(metadata, policy)],
    }
}

/// The whole topology: at the start, and after the state was replaced.
pub(super) fn replace(metadata: &MetadataPlane, policy: &Policy) -> Input {
    let specs = metadata.state().topology();
    let specs = specs.map(|spec| partition(&spec, false, metadata, policy));
    Input::Replace(specs.collect(), metadata.refilled_revision())
}

fn partition(
    spec: &PartitionSpec,
    is_new: bool,
    metadata: &MetadataPlane,
    policy: &Policy,
) -> Partition {
    let stream = metadata.state().streams().by_id().get(&spec.stream);
    let topic = stream.and_then(|it| it.topics().get(&spec.topic));
    Partition {
        spec: group_spec(spec, is_new, policy.size_divisor),
        is_preallocating: spec.settings.preallocate_segments,
        is_spread: policy.front.is_none()
            && topic.is_some_and(|topic| topic.options.spreads_primaries()),
        has_prompt_retention: topic.is_some_and(|topic| topic.options.has_prompt_retention()),
    }
}

/// All partitions, as a node that starts on `state` opens them.
pub(crate) fn group_specs(state: &MetadataState) -> Vec<GroupSpec> {
    let specs = state.topology().map(|spec| group_spec(&spec, false, 1));
    specs.collect()
}

/// `is_new`: the node applies the creating operation right now, and ran before it was made.
fn group_spec(spec: &PartitionSpec, is_new: bool, divisor: u64) -> GroupSpec {
    GroupSpec {
        group: spec.group,
        created_revision: spec.created_revision,
        created_view: spec.created_view,
        is_new,
        options: topic_options(&spec.settings, spec.partitions_count, divisor),
        purge_generation: spec.purge_generation,
        deleted_up_to: spec.deleted_up_to_offset,
    }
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
