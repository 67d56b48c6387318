//! The topology: which partitions exist, and with which settings. The types here tell the partition
//! plane how a committed metadata op changes it.
//!
//! There is no replicated message that creates a partition group: every replica derives its
//! groups from the metadata it has applied (protocol specification, chapter 05, section 10).

use biplane_wire::{GroupId, View};

use super::MetadataState;
use super::streams::{Partition, Topic};
use crate::options::TopicSettings;

/// Everything that a node needs to open one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionSpec {
    /// The id of the partition's consensus group.
    pub group: GroupId,
    /// Stream id.
    pub stream: u32,
    /// Topic id.
    pub topic: u32,
    /// Partition id.
    pub partition: u32,
    /// The partition's incarnation. A folder or group with another value belongs to an earlier
    /// partition with the same ids.
    pub created_revision: u64,
    /// The view in which the group starts, as the metadata primary chose it at the creation.
    pub created_view: View,
    /// Timestamp of creation, microseconds.
    pub created_at: u64,
    /// Messages below this offset must be deleted; 0 means none.
    pub deleted_up_to_offset: u64,
    /// Purges committed so far.
    pub purge_generation: u64,
    /// Options of the topic, with defaults for those not stored.
    pub settings: TopicSettings,
    /// The topic's current partition count. They share the topic's size limit.
    pub partitions_count: u32,
}

/// One consequence of a committed operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TopologyChange {
    /// A partition exists from now on.
    PartitionCreated(PartitionSpec),
    /// Replaces [`TopologyChange::PartitionCreated`] if the creation may precede this node's boot.
    /// The partition may then already have messages, also in files on this node.
    PartitionLearnt(PartitionSpec),
    /// A partition is gone, with its data and its consumer offsets.
    PartitionDeleted {
        /// The id of the partition's consensus group.
        group: GroupId,
        /// Incarnation that is gone.
        created_revision: u64,
    },
    /// All messages and consumer offsets of a partition are to be dropped.
    PartitionPurged {
        /// The id of the partition's consensus group.
        group: GroupId,
        /// Incarnation.
        created_revision: u64,
        /// Purges committed so far.
        purge_generation: u64,
    },
    /// Messages below an offset are to be deleted.
    PartitionTruncated {
        /// The id of the partition's consensus group.
        group: GroupId,
        /// Incarnation.
        created_revision: u64,
        /// The first offset to keep. It never decreases within a purge generation.
        up_to_offset: u64,
    },
    /// The options or the partition count of a topic have changed. This affects its remaining
    /// partitions.
    TopicUpdated {
        /// Stream id.
        stream: u32,
        /// Topic id.
        topic: u32,
        /// All options from now on.
        settings: TopicSettings,
        /// Partitions of the topic from now on.
        partitions_count: u32,
    },
    /// A consumer group is gone; its stored offsets are to be dropped.
    GroupDeleted {
        /// Stream id.
        stream: u32,
        /// Topic id.
        topic: u32,
        /// The id of the consumer group.
        group: u64,
    },
    /// The whole topology may have changed, for example by a state transfer. The host must compare
    /// its partitions with [`MetadataState::topology`].
    Replaced,
}

impl TopologyChange {
    /// Turns `PartitionCreated` into `PartitionLearnt`, unless the op is known to be newer than
    /// this node's boot.
    #[must_use]
    pub(crate) fn learnt_unless_new(self, is_new: bool) -> Self {
        match self {
            Self::PartitionCreated(spec) if !is_new => Self::PartitionLearnt(spec),
            change => change,
        }
    }
}

/// Returns the specification of one partition, or `None` if its ids do not fit into a group id.
pub(super) fn partition_spec(
    stream: u32,
    topic: &Topic,
    partition: &Partition,
) -> Option<PartitionSpec> {
    Some(PartitionSpec {
        group: GroupId::partition(stream, topic.id, partition.id)?,
        stream,
        topic: topic.id,
        partition: partition.id,
        created_revision: partition.created_revision,
        created_view: View(partition.created_view),
        created_at: partition.created_at,
        deleted_up_to_offset: partition.deleted_up_to_offset,
        purge_generation: partition.purge_generation,
        settings: topic.settings(),
        partitions_count: u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX),
    })
}

/// Returns a `PartitionDeleted` change for each of these partitions.
pub(super) fn deletions(
    stream: u32,
    topic: u32,
    partitions: &[Partition],
) -> impl Iterator<Item = TopologyChange> {
    partitions.iter().filter_map(move |partition| {
        Some(TopologyChange::PartitionDeleted {
            group: GroupId::partition(stream, topic, partition.id)?,
            created_revision: partition.created_revision,
        })
    })
}

impl MetadataState {
    /// Every partition, ascending by stream, topic and partition id.
    pub fn topology(&self) -> impl Iterator<Item = PartitionSpec> + '_ {
        self.streams.by_id().values().flat_map(|stream| {
            stream.topics().values().flat_map(|topic| {
                topic
                    .partitions
                    .iter()
                    .filter_map(|partition| partition_spec(stream.id, topic, partition))
            })
        })
    }
}
