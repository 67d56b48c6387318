//! How a node uses a disk that has a rate, a delay and a queue.
//!
//! The driver runs a [`Scheduler`] for the requests of the core. The core watches the age of what
//! it has acknowledged and the disk still lacks, and holds back acknowledgements by it.

mod backlog;
mod scheduler;

use biplane_journal::DiskPath;

pub(super) use self::backlog::Backlog;
pub(crate) use self::backlog::DiskReport;
pub use self::scheduler::{Job, Scheduler};

/// Whether a file is a segment, an index, a prepare log, the tail log or staged by a transfer.
/// A driver keeps these out of the space that it has reserved for a full disk.
#[must_use]
pub fn holds_messages(path: &DiskPath) -> bool {
    let path = path.as_str();
    let marks = [".log", ".index", "/prepares-", ".staging", ".tail"];
    path.starts_with("streams/") && marks.iter().any(|mark| path.contains(mark))
}
