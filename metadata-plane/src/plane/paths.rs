//! Defines the paths of the metadata plane's folder and snapshot, and the disk error that counts as
//! damage to a file. They are in one place so that the code that loads the files agrees with the
//! code that writes them.

use biplane_journal::{DiskErrorKind, DiskPath};

use super::config::OpenError;

/// `EIO`: the medium cannot read the data.
pub(super) const MEDIUM_ERROR: DiskErrorKind = DiskErrorKind::Io(Some(5));

pub(super) fn folder() -> Result<DiskPath, OpenError> {
    Ok(DiskPath::new("metadata")?)
}

pub(super) fn snapshot_path() -> Result<DiskPath, OpenError> {
    Ok(DiskPath::new("metadata/snapshot.bin")?)
}
