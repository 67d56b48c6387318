//! Ordinary faults that coincide, with real processes: a seeded mix of them under load, and the
//! sequences that such mixes have found. All stay within `docs/guarantees.md`, so nothing that was
//! acknowledged may be lost.

mod client;
pub(crate) mod full_disks;
mod load;
mod mix;
mod record;
mod replies;
mod sequences;
mod site;
