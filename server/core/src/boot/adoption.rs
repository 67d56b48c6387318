//! Makes a stopped node take partition folders of another cluster history for its own.

use biplane_journal::{DiskOp, Replay};
use biplane_partition_plane::Log;
use biplane_partition_plane::offline::{OwnFolders, forget_logs};
use biplane_partition_plane::recovery::NodeIdentity;

use super::folder::{self, FileError, Folder};
use super::{remove_folder_owner, salvage, stored_history_id, sync_after_unclean_stop};

/// Adopts the folders of these partitions, each given with its path. The owner files go last, so
/// after an interruption the node still refuses the folders, and the call can be repeated.
///
/// # Errors
/// The disk fails, or the redo files are damaged.
pub fn adopt(
    folder: &mut dyn Folder,
    node: NodeIdentity,
    partitions: &[(Log, String)],
) -> Result<(), FileError> {
    sync_after_unclean_stop(folder)?;
    if node.replica_count > 1 {
        // A later replay would write the node's earlier ops into the adopted logs.
        let own = OwnFolders::new(folder.view(), stored_history_id(folder.view()));
        let replay = Replay::read(&own).map_err(|error| FileError {
            path: error.path().clone(),
            source: std::io::Error::other(error),
        })?;
        salvage::salvage_redo_files(folder, 0)?;
        salvage::apply(&replay, folder, |path| DiskOp::Remove { path })?;
        let logs = partitions
            .iter()
            .map(|(it, _)| (it.group, it.created_revision));
        for step in forget_logs(node, &Vec::from_iter(logs), folder.view()) {
            folder::execute(folder, step)?;
        }
    }
    let mut directories = partitions.iter();
    directories.try_for_each(|(_, directory)| remove_folder_owner(folder, directory))
}
