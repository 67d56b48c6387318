//! The subcommands of `biplane` other than `serve`. A running node imports nothing from here.

pub mod bench;
pub mod config_command;
pub mod dev;
pub mod evict;
pub mod inspect;
pub mod recover;
pub mod status;
