//! Runs the core against real sockets, files, threads and clocks. [`node`] contains the loop.
//!
//! Each module imports only those above it in this table.
//!
//! | Module | Contains |
//! |---|---|
//! | `os` | the async runtime, clocks, signals, file reloads, mailboxes, recycled buffers |
//! | `net` | host names, byte streams, TLS |
//! | `limits` | the rules that admit connections and requests |
//! | `threads` | the threads of shards, connections and large HTTP requests |
//! | `storage` | disk requests on real files |
//! | `observe`, `print` | logs, OTLP export, standard output |
//! | `peer` | the links to the other replicas |
//! | `queries` | what HTTP asks the loop outside the client protocol |
//! | `connection` | clients over TCP, WebSocket and QUIC |
//! | `messages` | the key of a message, and its form in JSON |
//! | `http` | REST, metrics, and the cluster page, whose scripts are served as they are |
//! | `node` | the start of ports and threads, the loop, its workers, the encryption keys |
//!
//! Every call that only Linux has is in `os::platform`, with a portable fallback.
//!
//! Beside the threads of `threads`, a node runs a pool of disk threads and two password threads. It
//! has one thread each for partition recovery, diagnostics, free disk space, the check of the
//! encryption key, signals, reloads, each log output and each exported telemetry signal. Name
//! lookups, key fetches and Web UI files use short-lived blocking threads.

// First, so that its macros hold in the other modules and in the tools.
#[macro_use]
pub(crate) mod print;

pub(crate) mod connection;
pub(crate) mod http;
pub(crate) mod limits;
pub(crate) mod messages;
pub(crate) mod net;
pub mod node;
pub(crate) mod observe;
pub(crate) mod os;
pub(crate) mod peer;
pub(crate) mod queries;
pub(crate) mod storage;
pub(crate) mod threads;
