//! The integration tests of this crate, in one binary.

mod install;
mod lossy_link;
mod manifests;
mod offsets;
mod providing;
mod providing_many;
mod pulling;
mod pulling_partition;
mod reading_ahead;
mod segments;
mod sums;
mod support;
