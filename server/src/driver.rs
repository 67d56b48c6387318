//! Runs the core against real sockets, files, threads and clocks. [`node`] holds the loop.

pub(crate) mod connection;
pub(crate) mod encryption;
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
