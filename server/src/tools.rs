//! The subcommands of `biplane` other than `serve`. A running node imports nothing from here.

mod archive;
pub mod backup;
pub mod bench;
pub mod config_command;
pub mod dev;
pub mod evict;
mod files;
pub mod inspect;
mod progress;
pub mod recover;
pub mod restore;
mod source;
pub mod status;
pub mod verify;
mod words;
