//! Decides which purges and creations could lose messages while a node runs Apache Iggy.
//!
//! Apache Iggy ignores purge markers, and purges whatever it holds when it learns of the purge. If
//! that is late, it deletes messages that were sent after the answer. So a purge is safe only if
//! the node that commits it is the sole such node, and also leads the partitions.
//!
//! As the metadata primary, it starts a new partition in the metadata's view. A replica that still
//! runs a deleted partition of that id in a higher view then imposes its old log on the new one.

use std::collections::BTreeSet;

use biplane_metadata_plane::state::topology::TopologyChange;
use biplane_vsr::ReplicaSet;
use biplane_wire::{ErrorCode, GroupId, Identifier, Operation};

use crate::Core;

/// Why a purge is refused, and the way out.
pub(crate) const PURGE_REFUSAL: &str = "A purge could delete later messages while a node runs \
    Apache Iggy; replace that node with Biplane first, or use a new topic";
const CREATION_REFUSAL: &str = "A new partition could take the id and the log of a deleted one \
    while Apache Iggy leads; stop that node until a Biplane node leads, and repeat the request";

/// The partitions that were deleted beside Apache Iggy since this node started, and whose ids are
/// still free.
#[derive(Default)]
pub(super) struct DeletedPartitions(BTreeSet<GroupId>);

impl DeletedPartitions {
    pub(super) fn on_topology_change(&mut self, change: &TopologyChange, iggy_nodes: ReplicaSet) {
        match change {
            _ if iggy_nodes.is_empty() => self.0.clear(),
            TopologyChange::PartitionDeleted { group, .. } => _ = self.0.insert(*group),
            TopologyChange::PartitionCreated(spec) | TopologyChange::PartitionLearnt(spec) => {
                self.0.remove(&spec.group);
            }
            _ => {}
        }
    }
}

impl Core {
    /// Returns why a purge, or a creation of a topic or of partitions, must not reach the metadata
    /// primary. `topic` is `None` for an operation on the stream.
    ///
    /// # Errors
    /// `TransientNotAccepted` while the primary of a partition to purge is not known.
    pub fn refusal_beside_iggy(
        &self,
        operation: Operation,
        stream: &Identifier<'_>,
        topic: Option<&Identifier<'_>>,
    ) -> Result<Option<&'static str>, ErrorCode> {
        let (iggy_nodes, primary) = (self.agreement.iggy_nodes(), self.metadata.primary());
        let stream = self.metadata.state().streams().stream(stream);
        let Some(stream) = stream.filter(|_| !iggy_nodes.is_empty()) else {
            return Ok(None);
        };
        let topic = match topic.map(|topic| stream.topic(topic)) {
            Some(None) => return Ok(None),
            topic => topic.flatten().map(|topic| topic.id),
        };
        if !matches!(operation, Operation::PurgeStream | Operation::PurgeTopic) {
            let deleted = self.agreement.deleted_partitions.0.iter();
            let may_reuse = deleted.filter_map(|group| group.unpack()).any(|it| {
                // A new topic may get any free id.
                let is_free = !stream.topics().contains_key(&it.topic);
                it.stream == stream.id && topic.map_or(is_free, |topic| topic == it.topic)
            });
            return Ok((may_reuse && iggy_nodes.contains(primary)).then_some(CREATION_REFUSAL));
        }
        if !iggy_nodes.without(primary).is_empty() {
            return Ok(Some(PURGE_REFUSAL));
        }
        let topics = stream.topics().values();
        let purged = topics.filter(|it| topic.is_none_or(|topic| topic == it.id));
        for group in purged.flat_map(|it| crate::clients::partitions_of_topic(stream.id, it)) {
            let route = self.partition_plane(group).and_then(|it| it.route(group));
            if route.ok_or(ErrorCode::TransientNotAccepted)?.1 != primary {
                return Ok(Some(PURGE_REFUSAL));
            }
        }
        Ok(None)
    }
}
