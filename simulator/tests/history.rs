//! Nodes that hold old data on cold, slow disks: an event costs what it concerns, and writes go
//! before reads. The figures have no noise; `--nocapture` prints them.

mod archive;
mod events;
mod loads;
mod memory;

const KB: u64 = 1_000;
const MB: u64 = 1_000_000;
const MIB: u64 = 1 << 20;
