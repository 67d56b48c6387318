//! What the end-to-end tests share: a cluster of real processes, a client that talks to one chosen
//! node in raw frames, planned messages that can be recognised by their id, and waiting with a
//! deadline.
//!
//! Nothing here knows how the server works inside: it sees processes, sockets and files.

pub(crate) mod background;
mod basics;
pub(crate) mod bodies;
pub(crate) mod checker;
pub(crate) mod cluster;
pub(crate) mod content;
pub(crate) mod deployment;
pub(crate) mod dev_cluster;
pub(crate) mod durability;
pub(crate) mod files;
pub(crate) mod ledger;
pub(crate) mod messages;
pub(crate) mod outages;
pub(crate) mod polled;
pub(crate) mod ports;
pub(crate) mod procedures;
pub(crate) mod producers;
pub(crate) mod proxy;
mod random;
pub(crate) mod raw_client;
pub(crate) mod raw_quic;
pub(crate) mod readback;
pub(crate) mod relay;
pub(crate) mod replacements;
pub(crate) mod sample;
pub(crate) mod sdk;
pub(crate) mod segments;
pub(crate) mod server;
pub(crate) mod shim;
pub(crate) mod tally;
pub(crate) mod ways;
pub(crate) mod web;
pub(crate) mod web_cluster;
pub(crate) mod web_tls;

pub(crate) use basics::{
    Credential, PASSWORD, TestFolder, USER, ensure, lock, show_logs, unwrapped, wait_until,
};
pub(crate) use random::Random;

/// The seed of `test`: `BIPLANE_TEST_SEED`, else a fixed one. Prints how to run it again.
pub(crate) fn seed(test: &str) -> u64 {
    let seed = sample::test_seed();
    println!(
        "seed {seed}; again with: BIPLANE_TEST_SEED={seed} cargo test --workspace --test server \
         -- --include-ignored {test}"
    );
    seed
}
