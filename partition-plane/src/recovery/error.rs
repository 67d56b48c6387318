//! The error type of recovery. It separates damaged data, which may be quarantined, from problems
//! of the environment, after which the files must stay untouched.

use biplane_journal::{DiskError, OpenError, ReadFileError};

use super::prepare_log::LogError;
use super::scan::is_medium_error;

/// Why the files of a partition cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreadable {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    File(#[from] ReadFileError),
    #[error("segment {start} does not continue the one before it")]
    OutOfPlace { start: u64 },
    #[error("prepare log: {0}")]
    Log(#[from] LogError),
}

impl Unreadable {
    /// Whether the data itself is bad, as opposed to a permission, a mount or a limit of the
    /// process.
    pub(super) fn is_damage(&self) -> bool {
        match self {
            Self::Disk(error)
            | Self::File(ReadFileError::Disk(error))
            | Self::Log(LogError::Open(OpenError::Disk(error))) => is_medium_error(error),
            _ => true,
        }
    }
}
