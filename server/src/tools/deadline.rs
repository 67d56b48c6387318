//! `--timeout` for the commands that ask a cluster: one deadline for the whole process, so that no
//! wait can escape it.

use std::time::Duration;

use clap::{Arg, ArgMatches, Command};

use super::words;
use crate::config::ConfigDuration;

const ID: &str = "deadline";

pub(super) fn parse_timeout(text: &str) -> Result<Duration, String> {
    match ConfigDuration::parse(text)?.0 {
        Duration::ZERO => Err("must be above zero".to_owned()),
        timeout => Ok(timeout),
    }
}

/// Adds the flag to each subcommand that connects and has no `--timeout` of its own.
pub fn offer(command: Command) -> Command {
    let command = command.mut_subcommands(offer);
    let has = |flag| {
        command
            .get_arguments()
            .any(|it| it.get_long() == Some(flag))
    };
    if !has("address") || !has("token") || has("timeout") {
        return command;
    }
    let timeout = Arg::new(ID)
        .long("timeout")
        .value_name("TIMEOUT")
        .value_parser(parse_timeout)
        .conflicts_with_all(has("watch").then_some("watch"))
        .help("Exit with code 1 unless done within this time, such as 10s");
    command.arg(timeout)
}

/// Ends the process at the deadline, if the subcommand was given one.
pub fn enforce(matches: &ArgMatches) {
    let nested = std::iter::successors(Some(matches), |it| Some(it.subcommand()?.1));
    if let Some(matches) = nested.last()
        && let Ok(Some(&timeout)) = matches.try_get_one::<Duration>(ID)
    {
        std::thread::spawn(move || {
            std::thread::sleep(timeout);
            words::complain(format_args!(
                "not done within --timeout {timeout:?}; a requested change may still happen"
            ));
            std::process::exit(1);
        });
    }
}
