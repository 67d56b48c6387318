//! Checks and initializes the stored feature level when a node starts. A build must not open files
//! that use features it does not know, and must not trust a record that an older build has left
//! stale.

use std::io;

use biplane_journal::DiskView;

use super::folder::{self, FileError, Folder};
use super::formats::{LEVELS_MARKER, RUNTIME};
use crate::core::checked_json;
use crate::core::level::{FILE, Level, LevelRecord};
use crate::core::progress_counters::{self, ProgressCounters};

/// The file that an error of [`check`] names.
pub(crate) const RECORD_FILE: &str = FILE;

/// The level that a folder with compressed segments needs.
pub(crate) const COMPRESSION: u8 = Level::COMPRESSION.0;

/// The level that a folder needs in which a restore has skipped offsets.
pub(crate) const RESTORE_JUMPS: u8 = Level::RESTORE_JUMPS.0;

/// Refuses a folder that a later build has used at a feature level that this one would misread.
pub(crate) fn check(view: &dyn DiskView) -> Result<(), FileError> {
    let stored = LevelRecord::read(view).unwrap_or_default().level;
    if stored <= Level::HIGHEST_KNOWN {
        return Ok(());
    }
    let text = format!(
        "the folder is at feature level {stored}, and this build knows only level {}: start the \
         newer build again",
        Level::HIGHEST_KNOWN
    );
    Err(FileError {
        path: LevelRecord::path(),
        source: io::Error::new(io::ErrorKind::InvalidData, text),
    })
}

/// Drops the level record and the peers' progress counters if release 0.2.0 has run since this
/// build. That release does not update them, and nodes may have joined, or changed builds or disks.
/// The level is not lost, because level 1 is also stored in `roster.jumps`, the file that 0.2.0
/// uses. A record of a higher level is kept, as the level never falls.
pub(super) fn drop_stale_records(folder: &mut dyn Folder) -> Result<(), FileError> {
    // At its start, a release removes the files of the runtime folder that it does not know. So
    // this empty file is missing if a build without feature levels has run since this one.
    let marker = format!("{RUNTIME}/{LEVELS_MARKER}");
    if folder::read(folder, &marker)?.is_some() {
        return Ok(());
    }
    if LevelRecord::read(folder.view()).is_some_and(|record| record.level <= Level::FIRST) {
        let mut stale = ProgressCounters::read(folder.view());
        stale.record_use_by_older_build();
        folder::write(
            folder,
            progress_counters::FILE,
            &checked_json::encode(&stale),
        )?;
        folder::remove(folder, &[FILE])?;
    }
    Ok(())
}

/// Records that the folder is new, before the node can join a cluster.
pub(super) fn record_new_folder(folder: &mut dyn Folder, nodes: u8) -> Result<(), FileError> {
    match folder.view().len(&LevelRecord::path())? {
        Some(_) => Ok(()),
        None => folder::write(folder, FILE, &LevelRecord::of_new_folder(nodes).encode()),
    }
}

/// Returns the content of [`RECORD_FILE`] for a restored folder that needs `level`. It is the
/// record with which a first start would begin, at a level that older builds refuse.
pub(crate) fn record_of_restore(nodes: u8, level: u8) -> String {
    let mut record = match nodes {
        1 => LevelRecord::default(),
        _ => LevelRecord::of_new_folder(nodes),
    };
    record.level = Level(level);
    record.encode()
}

/// Whether builds that read no compressed segments refuse the folder.
pub(crate) fn allows_compression(view: &dyn DiskView) -> bool {
    LevelRecord::read(view).unwrap_or_default().level >= Level::COMPRESSION
}

/// Whether the folder's cluster has left the first level, after which no release without feature
/// levels uses the folder.
pub(crate) fn is_above_first(view: &dyn DiskView) -> bool {
    LevelRecord::read(view).unwrap_or_default().level > Level::FIRST
}
