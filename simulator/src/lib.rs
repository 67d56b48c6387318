//! A whole cluster in one thread: the crates that ship, driven by a hostile virtual world.
//!
//! ```text
//!   seed, profile ──► options ──► world ──► verdict, counters, trace hash
//!                                   │
//!         ┌───────────┬─────────────┼───────────┬─────────────┐
//!      network      disks        clocks   process faults   clients
//!         └───────────┴──────┬──────┴───────────┘             │
//!               node 0 … node R-1: the server's core          │
//!                           │ causes and effects              │ calls and answers
//!                           └──────────► oracles ◄────────────┘
//! ```
//!
//! A run is a pure function of the commit, the seed and the profile. It has two phases: in the
//! first everything that was drawn may go wrong and oracles watch every step; then all is
//! healed and the cluster must finish its work and converge.
//!
//! **What this crate does not do.** It has no rule of the protocol of its own: what a node does
//! is decided by the server's node core, which [`planes`] drives.
//! Oracles restate claims of the protocol documents, never the code.
//!
//! **Invariants.** Oracles, logs and counters draw nothing; turning them on or off leaves the
//! trace hash equal. Iteration over maps is ordered. No clock, file, thread or socket is used
//! inside a run.
#![forbid(unsafe_code)]

mod bare;
mod boundary_bugs;
mod bugs;
pub mod bundle;
mod cipher;
pub mod cli;
mod client;
pub mod coverage;
pub mod disk;
mod fault_atlas;
mod faults;
mod frames;
pub mod history;
mod knobs;
mod linear;
pub mod machine;
pub mod mutations;
mod network;
pub mod options;
mod oracle;
pub mod overrides;
mod partitions;
pub mod plan;
pub mod planes;
pub mod play;
pub mod prng;
mod queue;
pub mod report;
mod requests;
mod sdks;
pub mod shrink;
mod tape;
pub mod time;
mod v12;
mod verdict;
mod wire;
mod workload;
mod world;

pub use options::{Options, Profile};
pub use prng::Streams;
pub use world::{Outcome, Verdict, World};

/// Runs one seed of a profile to its verdict, with settings made by hand.
///
/// # Errors
///
/// A setting that does not exist or does not fit.
pub fn run(
    seed: u64,
    profile: Profile,
    settings: &[String],
    keep_log: bool,
) -> Result<Outcome, String> {
    run_from(Streams::new(seed), seed, profile, settings, keep_log)
}

/// The same with every draw written down ([`Outcome::recording`]).
///
/// # Errors
///
/// A setting that does not exist or does not fit.
pub fn record(
    seed: u64,
    profile: Profile,
    settings: &[String],
    keep_log: bool,
) -> Result<Outcome, String> {
    run_from(Streams::recorded(seed), seed, profile, settings, keep_log)
}

/// Runs with draws from streams that may be those of an earlier run.
///
/// # Errors
///
/// A setting that does not exist or does not fit.
pub(crate) fn run_from(
    streams: Streams,
    seed: u64,
    profile: Profile,
    settings: &[String],
    keep_log: bool,
) -> Result<Outcome, String> {
    let mut options = Options::drawn_from(&streams, seed, profile);
    for setting in settings {
        overrides::apply(&mut options, setting)?;
    }
    bugs::check_compiled_in(&options)?;
    report::quiet_panics();
    Ok(World::drawing_from(streams, options, keep_log).run())
}

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
