//! The state that a replica keeps in every [role](crate::role), split into small parts.
//!
//! Each part maintains the invariants of its own fields and does not know the replica. The
//! replica's handlers combine the parts.

pub(crate) mod acknowledged;
pub(crate) mod adoption;
pub(crate) mod bypass;
pub(crate) mod commit;
pub(crate) mod in_memory;
pub(crate) mod peers;
pub(crate) mod superblock;
pub(crate) mod views;
