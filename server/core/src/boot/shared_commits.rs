//! Applies the commits that a crash of a node without peers has left in its redo files.
//!
//! The partition plane plans the work. A folder that cannot take its commits does not keep the node
//! from starting: they are saved, and its partition applies them when it opens. If the disk has no
//! space to save them either, the redo files stay, and the running node finishes the work.

use biplane_journal::{DiskOp, DiskPath};
use biplane_partition_plane::{CommitReplay, FolderReplay};
use tracing::{error, info, warn};

use super::folder::{self, FileError, Folder};
use crate::Setup;

/// From this many partitions on, a sync of the whole file system is quicker than their own syncs.
const SHARED_SYNC_PARTITIONS_MIN: usize = 32;

/// Applies the commits and removes the redo files, or leaves that work in `setup`. Returns the
/// files whose damage may have cost acknowledged writes.
pub(super) fn replay(
    folder: &mut dyn Folder,
    setup: &mut Setup,
) -> Result<Vec<DiskPath>, FileError> {
    let stopped_cleanly = folder::read(folder, super::CLEAN_STOP)?.is_some();
    let Some(replay) = CommitReplay::read(folder.view(), stopped_cleanly)? else {
        return Ok(Vec::new());
    };
    for path in &replay.damaged {
        if replay.is_incomplete {
            error!(%path, "no redo file is intact: recent messages and offsets may be lost");
        } else {
            warn!(%path, "a redo file is damaged or missing; the other one has all its writes");
        }
    }
    if !replay.folders.is_empty() {
        info!(
            partitions = replay.folders.len(),
            "replaying the redo files"
        );
    }
    match apply_or_keep(&replay, folder) {
        Err(error) if setup.overwrites_in_place && replay.can_be_taken_over() => {
            warn!(%error, "the redo files stay until their writes can be stored");
            setup.unfinished_replay = Some(replay);
            return Ok(Vec::new());
        }
        stored => stored?,
    }
    for step in replay.removal {
        folder::execute(folder, step)?;
    }
    let lost = replay.damaged.into_iter();
    Ok(lost.filter(|_| replay.is_incomplete).collect())
}

fn apply_or_keep(replay: &CommitReplay, folder: &mut dyn Folder) -> Result<(), FileError> {
    let mut written = Vec::new();
    for partition in &replay.folders {
        match partition.apply() {
            Some((writes, syncs)) if try_all(writes, folder) => written.push((partition, syncs)),
            _ => keep(partition, folder)?,
        }
    }
    // One sync of the file system makes those of the single files quick. They are still needed,
    // because only they report a failure everywhere.
    if written.len() >= SHARED_SYNC_PARTITIONS_MIN {
        let _ = folder.sync_all();
    }
    for (partition, syncs) in written {
        if !try_all(&syncs, folder) {
            keep(partition, folder)?;
        }
    }
    Ok(())
}

/// Creates the folder of the redo files, and returns whether it exists.
pub(super) fn create_folder(folder: &mut dyn Folder) -> bool {
    let path = folder::path(CommitReplay::FOLDER);
    let result = folder::execute(folder, DiskOp::CreateDirs { path });
    let log = |error: &FileError| warn!(%error, "partitions will not share their syncs");
    result.inspect_err(log).is_ok()
}

/// Runs operations until one fails, and returns whether all have succeeded.
fn try_all(ops: &[DiskOp], folder: &mut dyn Folder) -> bool {
    let result = ops
        .iter()
        .try_for_each(|op| folder::execute(folder, op.clone()));
    let log = |error: &FileError| warn!(%error, "cannot apply a write of the redo files");
    result.inspect_err(log).is_ok()
}

fn keep(partition: &FolderReplay, folder: &mut dyn Folder) -> Result<(), FileError> {
    for step in partition.keep() {
        folder::execute(folder, step)?;
    }
    if partition.has_writes() {
        let folder = &partition.folder;
        warn!(%folder, "writes of the redo files are saved in kept-writes/");
    }
    Ok(())
}
