//! Limits on what the groups of a plane may do at the same time. A node has thousands of groups,
//! and one event can make all of them want the same resource.
//!
//! - `budgets`: repair, state transfers, the splitting of segments to remove gap batches, and the
//!   compaction of prepare logs.
//! - `election_limit`: elections.
//! - `deferral_budget`: deferred flushes.

pub(crate) mod budgets;
pub(crate) mod deferral_budget;
pub(crate) mod election_limit;
