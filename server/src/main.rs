//! The `biplane` binary: the command line, and nothing else.

use std::io::Write as _;
use std::process::ExitCode;

use biplane_server::cli::Cli;
use biplane_server::{
    backup, bench, commands, config_command, config_path, deadline, dev, evict, exit_code, freeze,
    help, init, inspect, may_stop, recover, restore, serve, status, steer, verify,
};
use clap::{ArgMatches, Command, CommandFactory as _, FromArgMatches};

/// The C library's allocator keeps what a burst of load has freed; the node tells this one to
/// return it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const _: () = assert!(
    !biplane_vsr::mutation::COMPILED_IN || cfg!(debug_assertions),
    "deliberate bugs must not be compiled into a release binary"
);

fn main() -> ExitCode {
    exit_code(run())
}

fn run() -> ExitCode {
    let matches = help::parse(command_line());
    deadline::enforce(&matches);
    if let Some(code) = status::usage::run(&matches).or_else(|| commands::run(&matches)) {
        return code;
    }
    let (name, matches) = matches.subcommand().unwrap_or(("serve", &matches));
    match name {
        "serve" => serve::run(&arguments(matches)),
        "dev" => outcome(dev::run(&arguments(matches))),
        "config" => {
            config_path::run(matches).unwrap_or_else(|| config_command::run_matches(matches))
        }
        "bench" => outcome(bench::run_matches(matches)),
        "inspect" => inspect::run(&arguments(matches)),
        "status" => status::run_matches(matches),
        help::COMPLETIONS => help::print_completions(matches, command_line()),
        init::NAME => init::run(matches),
        recover::NAME => recover::run(matches),
        backup::NAME => backup::run(matches),
        restore::NAME => restore::run(matches),
        verify::NAME => verify::run(matches),
        evict::NAME => evict::run(matches),
        freeze::NAME => freeze::run(matches),
        may_stop::NAME => may_stop::run(matches),
        steer::DRAIN | steer::LEAD => steer::run(name, matches),
        _ => unreachable!("the subcommand {name} is declared but not run"),
    }
}

/// [`Cli`] is a released type that cannot grow, so it declares only a part of the command line.
fn command_line() -> Command {
    Cli::command()
        .mut_subcommand("bench", bench::complete)
        .mut_subcommand("config", config_command::complete)
        .mut_subcommand("config", config_path::complete)
        .mut_subcommand("status", status::complete)
        .subcommands(commands::all())
        .subcommand(help::completions())
        .subcommands([
            init::command(),
            recover::command(),
            backup::command(),
            restore::command(),
            verify::command(),
            evict::command(),
            freeze::command(),
            may_stop::command(),
        ])
        .subcommands(steer::commands())
        .subcommands(status::usage::commands())
        .mut_subcommands(deadline::offer)
}

fn arguments<T: FromArgMatches>(matches: &ArgMatches) -> T {
    T::from_arg_matches(matches).unwrap_or_else(|error| error.exit())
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
