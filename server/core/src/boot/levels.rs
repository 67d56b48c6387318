//! Checks and initializes the stored feature level when a node starts. A build must not open files
//! that use features it does not know.

use std::io;

use biplane_journal::DiskView;

use super::folder::{self, FileError, Folder};
use crate::level::{FILE, Level, LevelRecord};

/// The file that an error of [`check`] names.
pub const RECORD_FILE: &str = FILE;

/// Refuses a folder that a later build has used at a feature level that this one would misread.
pub fn check(view: &dyn DiskView) -> Result<(), FileError> {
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

/// Records that the folder is new, before the node can join a cluster.
pub(super) fn record_new_folder(folder: &mut dyn Folder, nodes: u8) -> Result<(), FileError> {
    match folder.view().len(&LevelRecord::path())? {
        Some(_) => Ok(()),
        None => folder::write(folder, FILE, &LevelRecord::of_new_folder(nodes).encode()),
    }
}

/// Returns the content of [`RECORD_FILE`] for a folder in which a restore has skipped offsets. It
/// is the record with which a first start would begin, at a level that allows such jumps.
pub fn record_of_restore(nodes: u8) -> String {
    let mut record = match nodes {
        1 => LevelRecord::default(),
        _ => LevelRecord::of_new_folder(nodes),
    };
    record.level = Level::RESTORE_JUMPS;
    record.encode()
}
