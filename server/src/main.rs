//! The `biplane` binary: the command line, and nothing else.

use std::process::ExitCode;

use biplane_server::cli::{Cli, Command};
use biplane_server::{bench, config_command, dev, evict, inspect, recover, serve, status};
use clap::{CommandFactory as _, FromArgMatches as _};

const _: () = assert!(
    !biplane_vsr::mutation::COMPILED_IN || cfg!(debug_assertions),
    "deliberate bugs must not be compiled into a release binary"
);

fn main() -> ExitCode {
    // `Command` is a public, exhaustive enum, so later subcommands are added beside it.
    let matches = Cli::command()
        .subcommand(recover::command())
        .subcommand(evict::command())
        .get_matches();
    if let Some(matches) = matches.subcommand_matches(recover::NAME) {
        return recover::run(matches);
    }
    if let Some(matches) = matches.subcommand_matches(evict::NAME) {
        return evict::run(matches);
    }
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    match cli.command {
        None => serve::run(&cli.serve),
        Some(Command::Dev(args)) => outcome(dev::run(&args)),
        Some(Command::Serve(args)) => serve::run(&args),
        Some(Command::Config(command)) => config_command::run(&command),
        Some(Command::Inspect(args)) => inspect::run(&args),
        Some(Command::Status(args)) => status::run(&args),
        Some(Command::Bench(command)) => outcome(bench::run(*command)),
    }
}

fn outcome<E: std::fmt::Display>(result: Result<(), E>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("biplane: {error}");
            ExitCode::FAILURE
        }
    }
}
