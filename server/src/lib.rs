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
//! The source has four modules: [`config`], [`core`], `driver` and `tools`. The last two are
//! private, and their public parts are re-exported here. The driver, whose loop is [`node`],
//! decides nothing: sessions, permissions, routing, readiness and the stop are the core's, which
//! the simulator runs too.
//!
//! Invariants: only the driver's loop steps the core; a completion of the disk is never dropped; a
//! frame for a peer never waits; memory taken on behalf of a connection is bounded before it is
//! taken.

pub mod config;
pub mod core;
#[macro_use]
mod driver;
mod tools;

pub use driver::net::tls;
pub use driver::node::supervised;
pub use driver::os::{runtime, signals};
pub use driver::{node, observe};
pub use tools::{
    backup, bench, cli, config_command, dev, evict, inspect, recover, restore, serve, status,
    verify,
};
#[doc(hidden)]
pub use tools::{commands, config_path, deadline, freeze, help, may_stop, steer};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
