//! What the partition planes need in order to tell their own folders from others.

use biplane_metadata_plane::MetadataPlane;
use biplane_partition_plane::History;

use crate::core::shard::Input;

#[derive(Debug, Default)]
pub(super) struct PartitionFolders {
    announced_id: Option<u64>,
    is_swept: bool,
}

impl PartitionFolders {
    /// The history, if the planes have yet to hear of it.
    pub(super) fn announce(&mut self, history: History) -> Option<Input> {
        let is_new = std::mem::replace(&mut self.announced_id, history.id) != history.id;
        is_new.then_some(Input::History(history))
    }

    /// The one sweep of a process. Until a quorum has brought the metadata past all that this node
    /// applied before its start, a folder may only seem unknown.
    pub(super) fn sweep(&mut self, metadata: &MetadataPlane) -> Option<Input> {
        let is_due = !self.is_swept
            && metadata.past_revision().is_some()
            && metadata.is_topology_settled()
            && metadata.unready().is_none();
        self.is_swept |= is_due;
        is_due.then(|| Input::Sweep(metadata.state().streams().revision()))
    }
}
