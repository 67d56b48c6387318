//! How groups use the node's disk, and how the node slows down when the disk falls behind.
//!
//! - `queues`: the ids of the disk queues of each group.
//! - `io_sequence`: runs a list of disk operations in order, with retries.
//! - `write_backlog`: the acknowledged data that is not yet written or synced.
//! - `rule`: the disk rule, which decides from the age of that data whether the disk keeps up.
//! - `producer_throttle`: slows producers to the rate of the disk.
//! - `backup_throttle`: slows backups that would take the space that compression needs.
//! - `state`: what groups consult: the free space, whether the disk keeps up, and the backlog.

pub(crate) mod backup_throttle;
pub(crate) mod io_sequence;
pub(crate) mod producer_throttle;
pub(crate) mod queues;
pub(crate) mod rule;
pub(crate) mod state;
pub(crate) mod write_backlog;
