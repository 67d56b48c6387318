//! The error type for the recovery of a partition's folder at startup. It separates damaged data,
//! which may be quarantined, from problems of the environment, after which the files must stay
//! untouched.

use biplane_journal::{DiskError, OpenError, ReadFileError};

use super::prepare_log::LogError;
use super::scan::is_medium_error;

/// Why the files of a partition cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreadable {
    /// A read from the disk has failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A file cannot be read as a whole.
    #[error(transparent)]
    File(#[from] ReadFileError),
    /// Two neighbouring segments do not fit together at the offset `start`.
    #[error("segment {start} does not continue the one before it")]
    OutOfPlace { start: u64 },
    /// The prepare log cannot be opened.
    #[error("prepare log: {0}")]
    Log(#[from] LogError),
}

impl Unreadable {
    /// Whether the data itself is bad, as opposed to a problem with a permission, a mount or a
    /// limit of the process. A failed read counts only if it is a medium error.
    pub(super) fn is_damage(&self) -> bool {
        match self {
            Self::Disk(error)
            | Self::File(ReadFileError::Disk(error))
            | Self::Log(LogError::Open(OpenError::Disk(error))) => is_medium_error(error),
            _ => true,
        }
    }
}
