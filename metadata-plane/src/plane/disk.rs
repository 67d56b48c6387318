//! Where the plane's files are, and the error that means one of them is lost.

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
