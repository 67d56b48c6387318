//! Runs the core against real sockets, files, threads and clocks. [`node`] holds the loop.

// First, so that its macros hold in the other modules and in the tools.
#[macro_use]
pub(crate) mod print;

pub(crate) mod connection;
pub(crate) mod http;
pub(crate) mod limits;
pub(crate) mod net;
pub mod node;
pub mod observe;
pub(crate) mod os;
pub(crate) mod peer;
pub(crate) mod queries;
pub(crate) mod storage;
pub(crate) mod threads;
