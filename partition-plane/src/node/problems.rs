//! The problems that groups detect, kept until the plane or its host acts on them.
//!
//! - `findings`: damage, possible losses and diverged logs.
//! - `reasons`: why a group stops the process, cannot open, or discards its data.
//! - `offset_out_of_range`: polls from beyond the end of a partition.

pub(crate) mod findings;
pub(crate) mod offset_out_of_range;
pub(crate) mod reasons;
