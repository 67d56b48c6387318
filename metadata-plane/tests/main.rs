//! The integration tests of this crate, in one binary.

mod apply_codes;
mod apply_model;
mod behaviour;
mod captured;
mod conversions;
mod damage;
mod durability;
mod exactly_once;
mod first_boot;
mod forwarding;
mod grants;
mod incarnations;
mod plane_cluster;
mod plane_files;
mod plane_single;
mod preflight;
mod reads;
mod recovery;
mod retries;
mod snapshot;
mod support;
mod topic_durability;
mod vectors;
