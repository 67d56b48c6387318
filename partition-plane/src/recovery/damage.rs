//! Why the files of a partition cannot be used.

use crate::recovery::scan::ScanError;

#[derive(Debug, thiserror::Error)]
pub(super) enum Damage {
    #[error(transparent)]
    Scan(#[from] ScanError),
    #[error(transparent)]
    Disk(#[from] biplane_journal::DiskError),
    #[error(transparent)]
    File(#[from] biplane_journal::ReadFileError),
    #[error("segment {start} is damaged at byte {end}")]
    Segment { start: u64, end: u64 },
    #[error("segment {start} is empty, not the last")]
    EmptySegment { start: u64 },
    #[error("no segment continues before {start}")]
    Gap { start: u64 },
    #[error("segment {start} lost synced data")]
    LostSyncedData { start: u64 },
    #[error("prepare log: {0}")]
    Log(#[from] super::prepare_log::LogError),
}
