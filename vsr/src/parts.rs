//! The state that a replica keeps in every [role](crate::role), such as primary or backup. It is
//! split into small parts, so that each can be understood alone.
//!
//! Each part maintains the invariants of its own fields and does not know the replica. The
//! replica's handlers of inputs combine the parts.
//!
//! - `acknowledged`: how far the replica has acknowledged its log.
//! - `adoption`: the headers that a backup has adopted from a `StartView`.
//! - `bypass`: the slow backups that a primary routes prepares around.
//! - `commit`: the applied op and the commit point.
//! - `in_memory`: the extra state of a replica whose log is only in memory.
//! - `peers`: which peers are connected, and the ring.
//! - `superblock`: which views are durable.
//! - `views`: the view and the log view in memory.

pub(crate) mod acknowledged;
pub(crate) mod adoption;
pub(crate) mod bypass;
pub(crate) mod commit;
pub(crate) mod in_memory;
pub(crate) mod peers;
pub(crate) mod superblock;
pub(crate) mod views;
