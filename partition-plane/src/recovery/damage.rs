//! Why the files of a partition cannot be used.

use crate::scan::ScanError;

#[derive(Debug, thiserror::Error)]
pub(super) enum Damage {
    #[error(transparent)]
    Scan(#[from] ScanError),
    #[error(transparent)]
    Disk(#[from] biplane_journal::DiskError),
    #[error(transparent)]
    File(#[from] biplane_journal::ReadFileError),
    #[error("{0}")]
    Segments(String),
    #[error("prepare log: {0}")]
    Log(String),
}
