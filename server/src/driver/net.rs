//! What client connections, HTTP and the mesh share: addresses, byte streams and TLS.

pub(crate) mod fetch;
pub(crate) mod hosts;
pub(crate) mod refusals;
pub(crate) mod stream;
pub mod tls;
pub(crate) mod vectored;
