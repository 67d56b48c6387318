//! The command line of `biplane` and its subcommands. A running node imports nothing from here.
//!
//! `cli` declares and runs the subcommands. They reach a cluster through `connect`. `store` keeps
//! a backup's files in a folder or a bucket, and `archive` defines their format.

mod archive;
mod backup;
mod bench;
mod cli;
mod commands;
mod config_command;
mod config_path;
mod connect;
mod deadline;
mod dev;
mod evict;
mod files;
mod freeze;
mod help;
mod init;
mod inspect;
mod may_stop;
mod names;
mod progress;
mod recover;
mod refill;
mod restore;
mod serve;
mod source;
mod status;
mod steer;
mod store;
mod terminal;
mod verify;
mod words;

pub use cli::main;
