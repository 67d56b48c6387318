//! Many partitions on one machine: what it costs to create them, to hold them, to stop and start
//! the cluster, and to have nothing to do.
//!
//! A few streams by default, so that it takes seconds. For the figures, with a build that is
//! optimised:
//!
//! ```text
//! BIPLANE_SCALE_STREAMS=10000 BIPLANE_TEST_PROGRAM=$PWD/target/release/biplane \
//!     scripts/test-thorough scale:: --nocapture
//! ```

mod figures;
mod process;
mod topology;
