//! A read-only view of both planes for status reports and log lines. Also formats groups and
//! statuses for those.

use biplane_metadata_plane::MetadataPlane;
use biplane_vsr::Status;
use biplane_wire::{GroupId, ReplicaId};

use crate::shards::{Partitions, Shards};

/// Both planes at one moment.
#[derive(Clone, Copy)]
pub struct Planes<'a> {
    pub(crate) metadata: &'a MetadataPlane,
    /// The partition planes of all shards, seen as one.
    pub(crate) partitions: Partitions<'a>,
}

/// Formats a group as `stream/topic/partition`, by name, or by number if the metadata does not know
/// the group.
pub(super) fn group_name(metadata: &MetadataPlane, group: GroupId) -> String {
    let streams = metadata.state().streams();
    let named = group.unpack().and_then(|key| {
        let stream = streams.by_id().get(&key.stream)?;
        let topic = stream.topics().get(&key.topic)?;
        Some(format!("{}/{}/{}", stream.name, topic.name, key.partition))
    });
    named.unwrap_or_else(|| group_number(group))
}

impl<'a> Planes<'a> {
    /// Returns the view, or `None` while a shard is lent to another thread.
    pub(crate) fn of(metadata: &'a MetadataPlane, shards: &'a Shards) -> Option<Self> {
        Some(Self {
            metadata,
            partitions: shards.partitions()?,
        })
    }

    pub(super) fn group_name(self, group: GroupId) -> String {
        group_name(self.metadata, group)
    }
}

/// Returns the metadata primary, or `None` during a view change and while this node hears no
/// quorum.
pub fn metadata_leader(metadata: &MetadataPlane) -> Option<ReplicaId> {
    let status = metadata.replica().status();
    (status.status == Status::Normal && !metadata.is_cut_off()).then_some(status.primary)
}

/// Formats a group as `metadata`, or as `stream/topic/partition` by number.
pub fn group_number(group: GroupId) -> String {
    match group.unpack() {
        Some(key) => format!("{}/{}/{}", key.stream, key.topic, key.partition),
        None => group.to_string(),
    }
}

pub(super) const fn status_name(status: Status) -> &'static str {
    match status {
        Status::Normal => "normal",
        Status::ViewChange => "view_change",
        Status::Recovering => "recovering",
    }
}
