//! Saves what it can of the redo files when a node starts, if they are damaged or have writes for
//! folders that are missing or of another history.
//!
//! A lost record of a redo file may have had writes for any prepare log, so the node no longer
//! knows what it acknowledged. The node applies every write that is left, and recovers from its
//! peers: `rejoin` marks the folder, so that the node neither votes nor leads until it has caught
//! up. Only nodes with peers have redo files.

use biplane_journal::{DiskOp, DiskPath, Replay};
use biplane_partition_plane::offline::OwnFolders;
use biplane_partition_plane::recovery::kept_writes;
use biplane_vsr::mutated;
use tracing::{error, warn};

use super::folder::{self, FileError, Folder};
use crate::agreement::Feature;
use crate::level::LevelRecord;

/// Saves the writes that a plain replay would lose. Returns the files whose damage or absence may
/// have cost writes. Unreadable files are left to `Core::open`, which reports them.
pub(super) fn salvage_redo_files(
    folder: &mut dyn Folder,
    name_suffix: u64,
) -> Result<Vec<DiskPath>, FileError> {
    let own = OwnFolders::new(folder.view(), super::stored_history_id(folder.view()));
    let Ok((replay, damage)) = Replay::salvage(&own) else {
        return Ok(Vec::new());
    };
    // These files are truncated, but only after their last write.
    for path in replay.shortened() {
        warn!(%path, "a redo file is cut off behind its last write; nothing is lost");
    }
    let kept = kept_writes(&replay, &own)?;
    let mut lost = kept.damaged;
    for path in &lost {
        error!(%path, "kept writes are damaged or missing; this node recovers from its peers");
    }
    if kept.is_damaged {
        super::rejoin(folder)?;
    }
    // The `records` write files that say which kept writes must exist. Only a node with the feature
    // `FileRecords` keeps those files up to date.
    let level = LevelRecord::read(folder.view()).unwrap_or_default().level;
    let records = kept
        .records
        .into_iter()
        .filter(|_| Feature::FileRecords.is_of_level(level));
    for step in kept.steps.into_iter().chain(records) {
        folder::execute(folder, step)?;
    }
    if let Some(damage) = damage {
        error!(%damage, "this node recovers from its peers; the redo files are kept as *.fenced");
        quarantine(&replay, folder, name_suffix)?;
        lost.push(damage.path().clone());
    }
    Ok(lost)
}

/// Applies the intact writes of damaged redo files, and renames the files to `*.fenced`.
fn quarantine(replay: &Replay, folder: &mut dyn Folder, name_suffix: u64) -> Result<(), FileError> {
    // The node is marked first, so that a crash cannot remove the evidence of the damage and leave
    // the node trusting its logs.
    if !mutated!(RedoRemovedBeforeMark) {
        super::rejoin(folder)?;
    }
    apply(replay, folder, |from| {
        let to = folder::path(&format!("{from}.{name_suffix:016x}.fenced"));
        DiskOp::Rename { from, to }
    })?;
    if mutated!(RedoRemovedBeforeMark) {
        super::rejoin(folder)?;
    }
    Ok(())
}

/// Puts the writes of the redo files in place, and then gets rid of each file with `dispose`.
pub(super) fn apply(
    replay: &Replay,
    folder: &mut dyn Folder,
    dispose: impl Fn(DiskPath) -> DiskOp,
) -> Result<(), FileError> {
    for (path, writes) in replay.writes() {
        for (offset, data) in writes {
            let write = DiskOp::Write {
                path: path.clone(),
                offset: *offset,
                data: data.clone(),
                sync: false,
            };
            folder::execute(folder, write)?;
        }
        folder::execute(folder, DiskOp::Sync { path: path.clone() })?;
    }
    // The marker says that both redo files exist, so it is removed first.
    if let Some(marker) = replay.marker() {
        folder::remove(folder, &[marker.as_str()])?;
    }
    for redo in replay.files() {
        folder::execute(folder, dispose(redo.clone()))?;
        let path = redo.parent().unwrap_or_else(DiskPath::root);
        folder::execute(folder, DiskOp::SyncDir { path })?;
    }
    Ok(())
}
