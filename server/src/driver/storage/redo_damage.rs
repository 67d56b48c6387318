//! A start on damaged redo files.
//!
//! A lost batch held writes of any prepare log, so the node no longer knows what it acknowledged.
//! It keeps every write that is left and recovers from its peers, as after `recover rejoin`. Only
//! nodes with peers have redo files.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;

use biplane_journal::{Chunk, Replay};
use biplane_metadata_plane::RECOVERY_MARK;
use biplane_partition_plane::REGISTRY_FILE;
use tracing::error;

use crate::driver::storage::file_disk::{DataFolder, FolderError};
use crate::driver::storage::markers;

/// If the redo files are damaged, puts their intact writes in place and renames them. Every step
/// may be repeated after a crash. Other failures are left to the core, which reports them.
pub(crate) fn set_aside(folder: &DataFolder, unique: u64) -> Result<(), FolderError> {
    let Ok((replay, Some(damage))) = Replay::salvage(&folder.view()) else {
        return Ok(());
    };
    error!(%damage, "this node recovers from its peers; the redo files are kept as *.fenced");
    markers::write(folder, RECOVERY_MARK, "")?;
    markers::remove(folder, REGISTRY_FILE)?;
    markers::remove(folder, markers::CLEAN_STOP)?;
    for (log, writes) in replay.writes() {
        let path = folder.path().join(log.as_str());
        let write = || -> io::Result<()> {
            let file = File::options().write(true).open(&path)?;
            for (offset, data) in writes {
                let bytes: Vec<&[u8]> = data.iter().flat_map(Chunk::slices).collect();
                file.write_all_at(&bytes.concat(), *offset)?;
            }
            file.sync_all()
        };
        write().map_err(|source| FolderError::Unusable { path, source })?;
    }
    for redo in replay.files() {
        let path = folder.path().join(redo.as_str());
        let kept = folder.path().join(format!("{redo}.{unique:016x}.fenced"));
        let renamed = fs::rename(&path, kept).and_then(|()| markers::sync_parent(&path));
        renamed.map_err(|source| FolderError::Unusable { path, source })?;
    }
    Ok(())
}
