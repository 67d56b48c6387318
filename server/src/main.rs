//! The `biplane` binary: the command line, and nothing else.

use std::io::Write as _;
use std::process::ExitCode;

use biplane_server::cli::{Cli, Command};
use biplane_server::{
    backup, bench, config_command, dev, evict, inspect, recover, restore, serve, status, verify,
};
use clap::{CommandFactory as _, FromArgMatches as _};

/// The C library's allocator keeps what a burst of load has freed; the node tells this one to
/// return it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const _: () = assert!(
    !biplane_vsr::mutation::COMPILED_IN || cfg!(debug_assertions),
    "deliberate bugs must not be compiled into a release binary"
);

fn main() -> ExitCode {
    // `Command` is a public, exhaustive enum, so later subcommands are added beside it.
    let matches = Cli::command()
        .mut_subcommand("bench", bench::with_cert_file)
        .subcommand(recover::command())
        .subcommands([
            backup::command(),
            restore::command(),
            verify::command(),
            evict::command(),
        ])
        .get_matches();
    match matches.subcommand() {
        Some((recover::NAME, matches)) => return recover::run(matches),
        Some((backup::NAME, matches)) => return backup::run(matches),
        Some((restore::NAME, matches)) => return restore::run(matches),
        Some((verify::NAME, matches)) => return verify::run(matches),
        Some((evict::NAME, matches)) => return evict::run(matches),
        _ => {}
    }
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    match cli.command {
        None => serve::run(&cli.serve),
        Some(Command::Dev(args)) => outcome(dev::run(&args)),
        Some(Command::Serve(args)) => serve::run(&args),
        Some(Command::Config(command)) => config_command::run(&command),
        Some(Command::Inspect(args)) => inspect::run(&args),
        Some(Command::Status(args)) => status::run(&args),
        Some(Command::Bench(command)) => {
            let (_, matches) = matches.subcommand().expect("it was read from one");
            outcome(bench::run_with(*command, matches))
        }
    }
}

fn outcome<E: std::fmt::Display>(result: Result<(), E>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "biplane: {error}");
            ExitCode::FAILURE
        }
    }
}
