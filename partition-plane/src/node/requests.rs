//! What a plane knows about clients' requests, apart from the group that serves them.
//!
//! - `preconditions`: what the host attaches to a request: how long it may wait, what must be true
//!   for it to run, and how large its reply may be.
//! - `refused_writes`: the latest writes that the plane has refused. A send that the client issued
//!   behind one of them is refused too, or it would be stored ahead of that write's retry.
//! - `fingerprints`: hashes of the latest writes, which distinguish a retry from a new request that
//!   reuses its number.

pub(crate) mod fingerprints;
pub(crate) mod preconditions;
pub(crate) mod refused_writes;
