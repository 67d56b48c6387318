//! The integration tests of this crate, in one binary.

mod budget;
mod ingest;
mod lossy_link;
mod new_group;
mod partition;
mod serving;
mod sessions;
mod support;
