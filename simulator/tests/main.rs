//! The integration tests of this crate, in one binary.

mod coincidences;
mod compression;
mod damage;
mod first_boot;
mod history;
mod marks;
mod mixups;
mod mutations;
mod network;
mod plays;
mod replays;
mod requests;
#[path = "../../server/tests/support/sample.rs"]
mod sample;
mod seeds;
mod site;
mod stage;
mod sweep;
mod transfer_steps;
mod transfers;
mod upkeep;

/// The C library's allocator maps and clears the memory of every large buffer anew.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
