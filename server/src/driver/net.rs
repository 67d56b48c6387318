//! What client connections, HTTP and the mesh share: addresses, byte streams and TLS.

pub(crate) mod fetch;
pub(crate) mod hosts;
pub(crate) mod listening;
pub(crate) mod origins;
pub(crate) mod refusals;
pub(crate) mod stream;
#[cfg(test)]
pub(crate) mod test_ports;
pub(crate) mod tls;
pub(crate) mod vectored;
