//! Adapts the node to a disk with limited throughput and latency, so that a slow or full disk
//! neither starves urgent requests nor lets unsynced data grow without bound.
//!
//! The driver runs a [`Scheduler`] that orders the core's disk requests. The core watches the age
//! of the data that it has acknowledged but not synced, and withholds acknowledgements when that
//! grows too old.
//!
//! `Backlog` tracks that data, and `DiskReport` shows it to operators. `SyncTotals` counts the
//! syncs since the start. `reserve` divides the disk's reserve among the kinds of files:
//! `holds_messages` recognises those that may use only a part, `reserve_floor` is what a file must
//! leave free, and `redo_share` limits the writes that only the redo files have.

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
