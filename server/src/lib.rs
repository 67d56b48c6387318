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
//! [`node`] is the driver. It decides nothing: sessions, permissions, routing, readiness and the
//! stop are the core's, which the simulator runs too.
//!
//! Invariants: only the driver's loop steps the core; a completion of the disk is never dropped; a
//! frame for a peer never waits; memory taken on behalf of a connection is bounded before it is
//! taken.

// First, so that its macros hold in all other modules.
#[macro_use]
mod print;

mod advice;
pub mod cli;
mod clock;
pub mod config;
mod connection;
pub mod core;
mod diagnostics;
mod encryption;
mod fetch;
mod file_disk;
mod force_lead;
mod hosts;
mod http;
mod limits;
mod mailbox;
mod markers;
pub mod node;
mod notify;
pub mod observe;
mod passwords;
mod peer;
mod question;
mod quic;
mod recycler;
mod redo_damage;
mod refusals;
mod report;
pub mod runtime;
pub mod serve;
pub mod signals;
mod stream;
pub mod supervised;
mod threads;
pub mod tls;
mod tools;
mod vectored;

pub use tools::{
    backup, bench, config_command, dev, evict, inspect, recover, restore, status, verify,
};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
