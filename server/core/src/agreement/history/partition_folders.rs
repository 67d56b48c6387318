//! Tells the shards what they need to distinguish this cluster's partition folders from those of
//! another history, as on a disk that was reused.
//!
//! Each partition folder names the history that owns it, so the shards need this node's history id.
//! Once after each start they also *sweep*: they remove or quarantine the folders for which the
//! metadata has no partition.

use biplane_metadata_plane::MetadataPlane;
use biplane_partition_plane::History;

use crate::shard::Input;

#[derive(Debug, Default)]
pub(super) struct PartitionFolders {
    /// The history id that the shards were last given.
    announced_id: Option<u64>,
    is_swept: bool,
}

impl PartitionFolders {
    /// Returns the input that gives the shards `history`, if its id has changed.
    pub(super) fn announce(&mut self, history: History) -> Option<Input> {
        let is_new = std::mem::replace(&mut self.announced_id, history.id) != history.id;
        is_new.then_some(Input::History(history))
    }

    /// Returns the input that starts the sweep, when it is due. The input has the topology
    /// revision. The sweep waits until a quorum has brought the metadata past everything that this
    /// node applied before its start. Until then, a folder may only seem to have no partition.
    pub(super) fn sweep(&mut self, metadata: &MetadataPlane) -> Option<Input> {
        let is_due = !self.is_swept
            && metadata.past_revision().is_some()
            && metadata.is_topology_settled()
            && metadata.unready().is_none();
        self.is_swept |= is_due;
        is_due.then(|| Input::RemoveUnknownFolders(metadata.state().streams().revision()))
    }
}
