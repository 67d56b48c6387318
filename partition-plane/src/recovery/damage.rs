//! Why the files of a partition cannot be used.

#[derive(Debug, thiserror::Error)]
pub(super) enum Unreadable {
    #[error(transparent)]
    Disk(#[from] biplane_journal::DiskError),
    #[error(transparent)]
    File(#[from] biplane_journal::ReadFileError),
    #[error("segment {start} does not continue the one before it")]
    OutOfPlace { start: u64 },
    #[error("prepare log: {0}")]
    Log(#[from] super::prepare_log::LogError),
}
