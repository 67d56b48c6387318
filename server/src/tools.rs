//! The command line of `biplane` and its subcommands. A running node imports nothing from here.

mod archive;
pub mod backup;
pub mod bench;
pub mod cli;
pub mod config_command;
mod credentials;
#[doc(hidden)]
pub mod deadline;
pub mod dev;
pub mod evict;
mod files;
pub mod inspect;
#[doc(hidden)]
pub mod may_stop;
mod progress;
pub mod recover;
pub mod restore;
pub mod serve;
mod source;
pub mod status;
#[doc(hidden)]
pub mod steer;
mod store;
pub mod verify;
mod words;
