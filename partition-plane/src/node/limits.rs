//! Limits on what the groups of a plane may do at the same time. A node has thousands of groups,
//! and one event can make all of them want the same resource.
//!
//! - `budgets`: repair, state transfers, and two kinds of file rewrite: splitting a segment into
//!   several to remove its gap batches, and compacting a prepare log to drop its old records.
//! - `election_limit`: elections.
//! - `deferral_budget`: deferred flushes.
//! - `space_claims`: the disk space for segments that are written plain and then compressed.
//! - `transfer_memory`: the buffers of state transfers.

pub(crate) mod budgets;
pub(crate) mod deferral_budget;
pub(crate) mod election_limit;
pub(crate) mod space_claims;
pub(crate) mod transfer_memory;
