//! A start on damaged redo files.
//!
//! A lost batch held writes of any prepare log, so the node no longer knows what it acknowledged.
//! It keeps every write that is left and recovers from its peers, as after `recover rejoin`. Only
//! nodes with peers have redo files.

use biplane_journal::{DiskOp, DiskPath, Replay};
use biplane_vsr::mutated;
use tracing::error;

use super::folder::{self, FileError, Folder};

/// If the redo files are damaged, puts their intact writes in place and renames them. Other
/// failures are left to the opening of the core, which reports them.
pub(super) fn set_aside_damaged_redo(
    folder: &mut dyn Folder,
    unique: u64,
) -> Result<(), FileError> {
    let Ok((replay, Some(damage))) = Replay::salvage(folder.view()) else {
        return Ok(());
    };
    error!(%damage, "this node recovers from its peers; the redo files are kept as *.fenced");
    if !mutated!(SalvageMarksLast) {
        super::rejoin(folder)?;
    }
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
    for redo in replay.files() {
        let (from, to) = (
            redo.clone(),
            folder::path(&format!("{redo}.{unique:016x}.fenced")),
        );
        folder::execute(folder, DiskOp::Rename { from, to })?;
        let path = redo.parent().unwrap_or_else(DiskPath::root);
        folder::execute(folder, DiskOp::SyncDir { path })?;
    }
    if mutated!(SalvageMarksLast) {
        super::rejoin(folder)?;
    }
    Ok(())
}
