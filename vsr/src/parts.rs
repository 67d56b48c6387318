//! The state that a replica keeps in every [role](crate::role).
//!
//! Each part guards its own fields and knows nothing of the replica, whose handlers combine them.

pub(crate) mod acknowledged;
pub(crate) mod adoption;
pub(crate) mod bypass;
pub(crate) mod commit;
pub(crate) mod in_memory;
pub(crate) mod peers;
pub(crate) mod superblock;
pub(crate) mod views;
