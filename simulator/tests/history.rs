//! Nodes with old data on cold, slow disks: the cost of an event does not grow with that data, and
//! writes go before reads. The figures are deterministic; `--nocapture` prints them.

mod archive;
mod events;
mod loads;
mod memory;

const KB: u64 = 1_000;
const MB: u64 = 1_000_000;
const MIB: u64 = 1 << 20;
