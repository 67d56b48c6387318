//! # biplane-server
//!
//! A Biplane node: a [`core`] without IO that joins the two planes, and around it the sockets,
//! files, clocks, threads, configuration and command line.
//!
//! ```text
//!  clients ─► connection ─┐          ┌──────────┐          ┌─► connection ─► clients
//!  clients ─► http ───────┼─► node ─►│   core   │─► node ──┼─► file_disk ──► files
//!  peers   ─► peer ───────┘          └──────────┘          └─► peer ───────► peers
//! ```
//!
//! Each module imports only those above it in this table. The first two are the crate
//! `biplane-server-core`. The last two are private, and their public parts are re-exported here.
//!
//! | Module | Contains |
//! |---|---|
//! | [`config`] | the configuration file and the environment as typed settings, and their rules |
//! | [`core`] | the node without IO |
//! | `driver` | sockets, files, clocks and threads around the core; its loop is [`node`] |
//! | `tools` | the subcommands of `biplane`, `serve` included; only with the feature `binary` |
//!
//! The core decides on sessions, permissions, routing, readiness and the stop, and the simulator
//! runs it too. The driver decides which connections and requests it admits. Its HTTP interface
//! decides more: it verifies bearer tokens, keeps a session for each credential that writes,
//! forwards requests to the primary, and retries writes. The simulator covers none of that.
//!
//! Invariants: only the driver's loop steps the core; a completion of the disk is never dropped;
//! sending a frame to a peer never blocks; memory for a connection is reserved before it is
//! allocated.

// The commands are the only callers of parts of the other modules. The default build has them, and
// finds what is really unused.
#![cfg_attr(
    not(feature = "binary"),
    allow(dead_code, unused_imports, unused_macros)
)]

#[macro_use]
mod driver;
#[cfg(feature = "binary")]
mod tools;

pub use biplane_server_core::{self as core, config};
pub use driver::node;
pub use driver::os::runtime;
#[cfg(feature = "binary")]
pub use tools::main;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
