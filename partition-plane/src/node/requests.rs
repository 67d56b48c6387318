//! What a plane knows about clients' requests, apart from the group that serves them.
//!
//! - `preconditions`: the preconditions and limits that the host attaches to a request.
//! - `refused_writes`: the latest refusals. A send that follows a refused one is refused too, so
//!   that a client's sends stay in order.
//! - `fingerprints`: hashes of the latest writes, which distinguish a retry from a new request that
//!   reuses its number.

pub(crate) mod fingerprints;
pub(crate) mod preconditions;
pub(crate) mod refused_writes;
