//! The integration tests of this crate, in one binary.

mod catching_up;
mod checkpoints;
mod cluster;
mod cold_reads;
mod contract;
mod crowd;
mod damage;
mod dormant;
mod gap_batches;
mod hot_path;
mod layers;
mod maintenance;
mod memory;
mod model;
mod prepare_log;
mod producers;
mod property;
mod purge;
mod recovery;
mod recovery_jobs;
mod regressions;
mod replies;
mod single;
mod stragglers;
mod support;
mod transfer_faults;
