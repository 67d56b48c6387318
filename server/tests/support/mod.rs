//! What the end-to-end tests share: a cluster of real processes, a client that talks to one chosen
//! node in raw frames, planned messages that can be recognised by their id, and waiting with a
//! deadline.
//!
//! Nothing here knows how the server works inside: it sees processes, sockets and files.

mod basics;
pub(crate) mod cluster;
pub(crate) mod content;
pub(crate) mod deployment;
pub(crate) mod dev_cluster;
pub(crate) mod ledger;
pub(crate) mod machine;
pub(crate) mod messages;
pub(crate) mod outages;
pub(crate) mod polled;
pub(crate) mod ports;
pub(crate) mod procedures;
pub(crate) mod producers;
pub(crate) mod proxy;
pub(crate) mod raw_client;
pub(crate) mod raw_quic;
pub(crate) mod sdk;
pub(crate) mod server;
pub(crate) mod shim;
pub(crate) mod ways;
pub(crate) mod web;
pub(crate) mod web_cluster;
pub(crate) mod web_tls;

pub(crate) use basics::{Credential, PASSWORD, TestFolder, USER, show_logs, wait_until};

/// The seed of `test`: `BIPLANE_TEST_SEED`, else a fixed one. Prints how to run it again.
pub(crate) fn seed(test: &str) -> u64 {
    let asked = std::env::var("BIPLANE_TEST_SEED");
    let seed = asked.map_or(1, |text| {
        text.parse().expect("BIPLANE_TEST_SEED is a number")
    });
    println!("seed {seed}; again with: BIPLANE_TEST_SEED={seed} cargo test --test server {test}");
    seed
}

/// A small seeded generator (splitmix64).
#[derive(Debug, Clone)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ mixed >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ mixed >> 31
    }

    /// A number in `low..=high`.
    pub(crate) fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.next() % (high - low + 1)
    }

    /// True once in `times`.
    pub(crate) fn one_in(&mut self, times: u64) -> bool {
        self.next().is_multiple_of(times)
    }

    pub(crate) fn bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(length + 8);
        while bytes.len() < length {
            bytes.extend_from_slice(&self.next().to_le_bytes());
        }
        bytes.truncate(length);
        bytes
    }
}
