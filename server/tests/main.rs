//! The integration tests of this crate, in one binary.

mod agreement;
mod answers;
mod backup;
mod beliefs;
mod boot_failures;
mod catch_up;
mod crash;
mod damage;
mod deploy;
mod disks;
mod faults;
mod gaps;
mod http;
mod inspect;
mod limits;
mod mesh;
mod metadata_damage;
mod official_client;
mod operations;
mod recover_command;
mod references;
mod scale;
mod secrets;
mod support;
mod tidy;
mod whole_machine;
