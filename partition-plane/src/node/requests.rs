//! What a plane knows about clients' requests, apart from the group that serves them.
//!
//! - `preconditions`: the preconditions and limits that the host attaches to a request.
//! - `refused_writes`: the latest refusals, which keep a client's sends in order.
//! - `fingerprints`: hashes of the latest writes, which distinguish a retry from a new request that
//!   reuses its number.

pub(crate) mod fingerprints;
pub(crate) mod preconditions;
pub(crate) mod refused_writes;
