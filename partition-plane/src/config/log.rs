//! [`Log`]: the description of a partition that the host passes to the plane when it creates,
//! reopens or updates that partition. The plane does not read the cluster's metadata, so this is
//! how it learns which partitions exist. A *log* here is a whole partition, not its prepare log.

use biplane_wire::{GroupId, View};

use super::limits::{DurabilityPolicy, TopicOptions};
use super::spec::{ConversionStage, GroupSpec};

/// The description of one partition. Apart from `has_same_disk`, it must be equal on all nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Log {
    /// The id of the partition's group, which combines its stream, topic and partition ids.
    pub group: GroupId,
    /// The topology revision that created the log, from 1. It never changes: a higher value means a
    /// new log with the same id, which deletes the files of this one.
    pub created_revision: u64,
    /// The time of creation. It distinguishes this log from one with the same id and revision in
    /// another cluster history. If it is set, the plane opens no folder that another log has
    /// written, and deletes such a folder only if it is of the same
    /// [history](crate::PartitionPlane::set_history).
    pub created_at: Option<u64>,
    /// The view in which the log starts. It determines the first primary.
    pub created_view: View,
    /// The topic's durability policy, segment size and retention. Retention runs every
    /// [`retention_ticks`](crate::Limits::retention_ticks).
    pub options: TopicOptions,
    /// Raising this number purges the log. The purge is complete once a majority of nodes has been
    /// given the change, and none of them [still waits](crate::PartitionPlane::awaits_purge_marker)
    /// to see the purge marker in the log.
    pub purge_generation: u64,
    /// Sealed segments up to this offset are deleted; 0 for none.
    pub deleted_up_to: u64,
    /// Whether messages expire on time, because a segment is also sealed when it is old or the
    /// topic reaches its size limit. Otherwise only full segments can expire.
    pub has_prompt_retention: bool,
    /// Whether retention and `deleted_up_to` also delete messages that a consumer with a stored
    /// offset has not read. [`take_skips`](crate::PartitionPlane::take_skips) reports those. A
    /// backup of Apache Iggy deletes no messages of such a log.
    pub has_strict_retention: bool,
    /// Whether the disk space for a whole segment is allocated when it begins, by an empty write at
    /// its end.
    pub is_preallocating: bool,
    /// Whether the topic's primaries are spread over the nodes, so that this log has [its own
    /// preferred primary](crate::PartitionPlane::preferred_primary).
    pub is_spread: bool,
    /// Whether the host knows that this node has lost no disk since the log was created. A node
    /// that finds no trace of the log then votes at once, without first recovering it from its
    /// peers.
    pub has_same_disk: bool,
    /// Whether a log that was created as `Replicated` converts to `Persisted`. The host sets this
    /// for good, and changes the policy in `options` once the log [is
    /// persisted](crate::PartitionPlane::is_persisted) on every node.
    pub converts: bool,
}

/// The refusal to change a durability policy of an existing log without a
/// [conversion](Log::converts). The policies decide which files its replicas keep, and how they
/// elect a primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the durability of {group} can change only by a conversion to persisted")]
#[non_exhaustive]
pub struct DurabilityChange {
    /// The log.
    pub group: GroupId,
}

impl Log {
    /// Returns a log with `has_prompt_retention` set and the other flags unset.
    pub fn new(group: GroupId, created_revision: u64, options: TopicOptions) -> Self {
        Self {
            group,
            created_revision,
            created_at: None,
            created_view: View(0),
            options,
            purge_generation: 0,
            deleted_up_to: 0,
            has_prompt_retention: true,
            has_strict_retention: false,
            is_preallocating: false,
            is_spread: false,
            has_same_disk: false,
            converts: false,
        }
    }

    /// Converts to the plane's own description. `is_new` says that the partition is being created
    /// right now.
    pub(crate) fn spec(&self, is_new: bool) -> GroupSpec {
        use DurabilityPolicy::{Persisted, Replicated};
        let options = &self.options;
        let conversion = match (options.durability, options.consumer_offset_durability) {
            (Replicated, Replicated) if self.converts => ConversionStage::Running,
            (Persisted, Replicated) if self.converts => ConversionStage::Finished,
            _ => ConversionStage::NotWanted,
        };
        GroupSpec {
            group: self.group,
            created_revision: self.created_revision,
            created_view: self.created_view,
            is_new,
            options: self.options.clone(),
            purge_generation: self.purge_generation,
            deleted_up_to: self.deleted_up_to,
            conversion,
            converted: None,
        }
    }
}
