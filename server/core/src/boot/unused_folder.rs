//! Lets a folder that has never been in a cluster take another replica id or cluster name. The
//! first start writes both into the superblock, before the node can find out that they are wrong.

use biplane_journal::{DiskOp, Identity, SuperblockError, load_superblock};
use biplane_metadata_plane::{Config, RECOVERY_MARK};
use biplane_partition_plane::REGISTRY_FILE;

use super::folder::{self, FileError, Folder, path};

/// Removes the metadata files of an unused folder that was started as another node. The folder then
/// counts as empty, which is safe: its node was amnesic, and so has neither voted nor acknowledged.
pub(super) fn forget_identity(folder: &mut dyn Folder, config: &Config) -> Result<(), FileError> {
    let len = |name| folder.view().len(&path(name));
    let is_unused = config.replica_count > 1
        && len(RECOVERY_MARK)?.is_some()
        && len(REGISTRY_FILE)?.is_none()
        && len("metadata/snapshot.bin")?.is_none()
        && len("metadata/journal.wal")?.unwrap_or(0) == 0;
    if !is_unused {
        return Ok(());
    }
    let identity = Identity {
        cluster: config.cluster,
        replica: config.replica,
        replica_count: config.replica_count,
    };
    match load_superblock(folder.view(), &path("metadata"), &identity) {
        Err(SuperblockError::IdentityMismatch { found, .. })
            if found.replica_count == config.replica_count => {}
        // A crash may have interrupted the removal below.
        Err(SuperblockError::CopyMissing { .. }) => {}
        _ => return Ok(()),
    }
    tracing::info!("the data folder has never been in a cluster, and becomes this node's");
    // The mark may list the peers that the other node saw empty.
    folder::write(folder, RECOVERY_MARK, "")?;
    for name in [
        "journal.witness",
        "journal.wal",
        "superblock.b",
        "superblock.a",
    ] {
        let file = path(&format!("metadata/{name}"));
        folder::execute(folder, DiskOp::Remove { path: file })?;
        let path = path("metadata");
        folder::execute(folder, DiskOp::SyncDir { path })?;
    }
    Ok(())
}
