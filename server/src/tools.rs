//! The command line of `biplane` and its subcommands. A running node imports nothing from here.
//!
//! `main.rs` dispatches the subcommands. They reach a cluster through `connect`. `store` keeps a
//! backup's files in a folder or a bucket, and `archive` defines their format.

mod archive;
pub mod backup;
pub mod bench;
pub mod cli;
#[doc(hidden)]
pub mod commands;
pub mod config_command;
#[doc(hidden)]
pub mod config_path;
mod connect;
#[doc(hidden)]
pub mod deadline;
pub mod dev;
pub mod evict;
mod files;
#[doc(hidden)]
pub mod freeze;
#[doc(hidden)]
pub mod help;
#[doc(hidden)]
pub mod init;
pub mod inspect;
#[doc(hidden)]
pub mod may_stop;
mod names;
mod progress;
pub mod recover;
pub mod restore;
pub mod serve;
mod source;
pub mod status;
#[doc(hidden)]
pub mod steer;
mod store;
mod terminal;
pub mod verify;
mod words;
