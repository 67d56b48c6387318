//! The integration tests of this crate, in one binary.

mod allowance;
#[cfg(feature = "files")]
mod blocking_disk;
mod crash_points;
mod garbage;
mod golden;
mod group_commit;
mod mirrors;
mod no_room;
mod paired;
mod recovery_decisions;
mod recovery_table;
mod redo_damage;
mod references;
mod snapshot;
mod superblock_copies;
mod support;
mod wal;
mod wal_model;
mod witness;
