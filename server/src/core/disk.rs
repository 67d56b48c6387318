//! How a node uses a disk that has a rate, a delay and a queue.
//!
//! The driver runs a [`Scheduler`] for the requests of the core. The core watches the age of what
//! it has acknowledged and the disk still lacks, and holds back acknowledgements by it.

mod backlog;
mod reserve;
mod scheduler;
mod sync_rate;

pub(super) use self::backlog::Backlog;
pub(crate) use self::backlog::DiskReport;
pub(super) use self::reserve::redo_share;
pub use self::reserve::{holds_messages, reserve_floor};
pub use self::scheduler::{Job, Scheduler};
pub use self::sync_rate::SyncTotals;
