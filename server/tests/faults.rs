//! Ordinary faults that coincide, with real processes: a seeded mix of them under load, and the
//! sequences that such mixes have found. All stay within `docs/guarantees.md`, so nothing that was
//! acknowledged may be lost.

#[path = "faults/client.rs"]
mod client;
#[allow(
    dead_code,
    unused_imports,
    reason = "shared with the tests of operations"
)]
#[path = "operations/deployment.rs"]
mod deployment;
#[path = "faults/full_disks.rs"]
mod full_disks;
#[path = "faults/load.rs"]
mod load;
#[path = "faults/mix.rs"]
mod mix;
#[path = "faults/record.rs"]
mod record;
#[path = "faults/replies.rs"]
mod replies;
#[path = "faults/sequences.rs"]
mod sequences;
#[path = "faults/site.rs"]
mod site;
#[allow(dead_code, reason = "shared with the tests of the official client")]
mod support;
