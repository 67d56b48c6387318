//! `biplane config path`: the data folder that a node would take, for scripts.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use serde_json::json;

use super::terminal::{self, Format};
use crate::config::{Config, ConfigError, Variables};
use crate::driver::node::advice;

#[derive(Args)]
pub(super) struct PathArgs {
    /// The configuration file, as for `serve`
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Print nothing unless the file, a variable or `.env` sets the folder; with --json, the
    /// path is then null
    #[arg(long)]
    if_set: bool,
    #[command(flatten)]
    format: Format,
}

pub(super) fn run(args: &PathArgs) -> ExitCode {
    match show(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!(
                "biplane: {error}. What to do: {}",
                advice::of_config(&error)
            );
            ExitCode::FAILURE
        }
    }
}

fn show(args: &PathArgs) -> Result<(), ConfigError> {
    let variables = Variables::of_process()?;
    let file = args.config.as_deref();
    let config = Config::for_keys(|key| key == "path", file, &variables)?;
    let is_shown = !args.if_set || Config::is_set("path", file, &variables)?;
    let path = is_shown.then_some(&config.path);
    if args.format.json {
        println!("{}", terminal::json(&json!({ "path": path })));
    } else if let Some(path) = path {
        println!("{path}");
    }
    Ok(())
}
