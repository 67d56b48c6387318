//! Adapts the node to a disk with limited throughput and latency, so that a slow or full disk
//! neither starves urgent requests nor lets unsynced data grow without bound.
//!
//! The driver runs a [`Scheduler`] that orders the core's disk requests. The core watches the write
//! backlog, the data that it has acknowledged but not synced, and withholds acknowledgements when
//! that grows too old. It also warns of the operations that keep failing.

mod backlog;
mod failures;
mod reserve;
mod scheduler;
mod sync_rate;
pub(super) mod volatile_folder;

pub(super) use self::backlog::Backlog;
pub(crate) use self::backlog::DiskReport;
pub(super) use self::failures::DiskFailures;
pub(super) use self::reserve::redo_share;
pub use self::reserve::{holds_messages, reserve_floor};
pub use self::scheduler::{Job, Scheduler};
pub use self::sync_rate::SyncTotals;
