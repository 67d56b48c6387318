//! `biplane config path`: the data folder that a node would take, for scripts.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{ArgMatches, Args, Command, FromArgMatches as _};
use serde_json::json;

use super::terminal::{self, Format};
use crate::config::{Config, ConfigError, Variables};
use crate::driver::node::advice;

const NAME: &str = "path";

#[derive(Args)]
struct PathArgs {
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

/// Adds the subcommand to `biplane config`.
pub fn complete(config: Command) -> Command {
    let path = PathArgs::augment_args(Command::new(NAME));
    config.subcommand(path.about("Print the data folder that `serve` takes without --data"))
}

/// Runs the subcommand of `biplane config`, if it is this one.
pub fn run(config: &ArgMatches) -> Option<ExitCode> {
    let args = PathArgs::from_arg_matches(config.subcommand_matches(NAME)?);
    Some(match show(&args.unwrap_or_else(|error| error.exit())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!(
                "biplane: {error}. What to do: {}",
                advice::of_config(&error)
            );
            ExitCode::FAILURE
        }
    })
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
