//! A log as its host describes it.

use biplane_wire::{GroupId, View};

use super::limits::TopicOptions;
use super::spec::GroupSpec;

/// One partition. Apart from `has_same_disk`, every node must be given the same.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Log {
    /// The packed stream, topic and partition.
    pub group: GroupId,
    /// The revision of the topology that created it, from 1. It never changes: a higher one is
    /// another log with the same id, and deletes the files of this one.
    pub created_revision: u64,
    /// When it was created, which tells it from a log with the same id and revision in another
    /// history. With this the plane opens no folder that another log has written, and deletes one
    /// only if it is of the same [history](crate::PartitionPlane::set_history).
    pub created_at: Option<u64>,
    /// The view in which it starts, which names its first primary.
    pub created_view: View,
    /// Durability, segment size, and retention, which runs every
    /// [`retention_ticks`](crate::Limits::retention_ticks).
    pub options: TopicOptions,
    /// Raising it purges the log. That is done once a majority has been given the change, and none
    /// of it [awaits the marker](crate::PartitionPlane::awaits_purge_marker).
    pub purge_generation: u64,
    /// Sealed segments up to this offset are deleted; 0 for none.
    pub deleted_up_to: u64,
    /// Segments also close by age and by the size limit. Otherwise only full ones expire.
    pub has_prompt_retention: bool,
    /// Space for a whole segment is reserved when it begins, by an empty write at its end.
    pub is_preallocating: bool,
    /// It belongs with [its own node](crate::PartitionPlane::preferred_primary).
    pub is_spread: bool,
    /// The host knows that this node has lost no disk since the log was created. If the node finds
    /// no trace of the log, it then votes at once, and needs no refill.
    pub has_same_disk: bool,
}

impl Log {
    /// With prompt retention, and without the claim of `has_same_disk`.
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
            is_preallocating: false,
            is_spread: false,
            has_same_disk: false,
        }
    }

    pub(crate) fn into_spec(self, is_new: bool) -> GroupSpec {
        GroupSpec {
            group: self.group,
            created_revision: self.created_revision,
            created_view: self.created_view,
            is_new,
            options: self.options,
            purge_generation: self.purge_generation,
            deleted_up_to: self.deleted_up_to,
        }
    }
}

/// Leaves out `is_new`, which the choice between `create` and `rejoin` says.
impl From<GroupSpec> for Log {
    fn from(spec: GroupSpec) -> Self {
        Self {
            created_view: spec.created_view,
            purge_generation: spec.purge_generation,
            deleted_up_to: spec.deleted_up_to,
            ..Self::new(spec.group, spec.created_revision, spec.options)
        }
    }
}
