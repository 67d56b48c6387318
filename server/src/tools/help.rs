//! The front page of `biplane --help`, and `biplane completions`.

mod secrets;
mod topic_path;

use std::fmt::Write as _;
use std::process::ExitCode;

use clap::{Args, Command};
use clap_complete::Shell;
use serde_json::json;

use super::terminal;
use crate::driver::print;

const INTRODUCTION: &str = "\
Replicated message streaming for the clients of Apache Iggy.

Try it:
  biplane dev                                         in one terminal
  echo hello | biplane produce shop orders --create   in another
  biplane consume shop orders";

/// The commands in the order in which people come to need them, each in one line.
const SECTIONS: [(&str, &[(&str, &str)]); 5] = [
    (
        "Send and read",
        &[
            ("dev", "Run a cluster on this machine, for development"),
            ("produce", "Send lines as messages"),
            ("consume", "Print messages"),
            (
                "topic",
                "List, create, describe, alter, copy, purge or delete topics",
            ),
            ("stream", "List or delete streams"),
            ("group", "List, describe, move or delete consumer groups"),
        ],
    ),
    (
        "Get and give access",
        &[
            (
                "login",
                "Keep the address of a cluster and a token in a profile",
            ),
            ("logout", "Delete a profile and its token"),
            ("profile", "List the profiles, or switch to another"),
            ("user", "Manage users and their rights"),
            ("token", "Manage your personal access tokens"),
        ],
    ),
    (
        "Look",
        &[
            ("status", "Show the nodes and what is wrong with them"),
            ("topics", "Show the sizes, rates and latencies of topics"),
            ("lag", "Show how far consumers are behind"),
        ],
    ),
    (
        "Operate",
        &[
            ("init", "Write the files of a new, secure cluster"),
            ("serve", "Run one node; the same as no command"),
            ("config", "Work with a configuration file"),
            ("apply", "Make topics, groups and rights match a file"),
            ("export", "Print topics, groups and rights as such a file"),
            ("drain", "Make a node hand over all that it leads"),
            ("lead", "Make one node lead everything"),
            ("may-stop", "Check that the cluster can do without a node"),
            ("refill", "Let a new node refill from Apache Iggy"),
            ("evict", "End the session of a consumer"),
            (
                "release",
                "Delete the offsets or the group that block retention",
            ),
            ("freeze", "Refuse all applications, for a final backup"),
            ("backup", "Copy a running cluster"),
            ("verify", "Check a backup or a data folder"),
            ("restore", "Make a node's data folder from a backup"),
            ("recover", "Repair a stopped node after a loss"),
        ],
    ),
    (
        "More",
        &[
            ("bench", "Put a load on a cluster and measure it"),
            ("inspect", "Print the frames of a network capture"),
            ("completions", "Print the completion script of a shell"),
        ],
    ),
];

/// Replaces clap's one list of all subcommands by [`SECTIONS`].
fn arrange(command: Command) -> Command {
    let mut text = format!("{INTRODUCTION}\n\nUsage: biplane <COMMAND> [OPTIONS]\n");
    for (heading, commands) in SECTIONS {
        let _ = writeln!(text, "\n{heading}:");
        for (name, summary) in commands {
            let _ = writeln!(text, "  {name:<13}{summary}");
        }
    }
    text.push_str(
        "\n`biplane COMMAND --help` explains a command, and `biplane -V` names the release.\n\
         Without a command, `biplane` takes the options of `serve`.",
    );
    command.help_template(text)
}

#[derive(Args)]
pub(super) struct CompletionsArgs {
    /// The shell
    shell: Shell,
    /// Print one JSON object that holds the script
    #[arg(long)]
    json: bool,
}

/// Prints the script that completes `command`.
pub(super) fn print_completions(args: &CompletionsArgs, mut command: Command) -> ExitCode {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "biplane", &mut script);
    let script = String::from_utf8_lossy(&script);
    if args.json {
        let answer = json!({ "shell": args.shell.to_string(), "script": script });
        println!("{}", terminal::json(&answer));
    } else {
        print!("{script}")
    }
    ExitCode::SUCCESS
}

/// Parses the command line. An address that cannot be used is a wrong command line, with exit code
/// 2, except for `backup`, which exits with 1 whenever it is not complete.
pub(super) fn parse(command: clap::Command) -> clap::ArgMatches {
    use clap::error::{ContextKind, ErrorKind};
    let is_backup = std::env::args_os()
        .nth(1)
        .is_some_and(|word| word == "backup");
    let matches = topic_path::parse(&arrange(command)).unwrap_or_else(|error| {
        let error = secrets::hide(error);
        // Clap itself would ignore a failure to print the help or the version.
        if !error.use_stderr() {
            print::write_output(|| error.print());
            std::process::exit(print::has_failed().into());
        }
        let flag = error.get(ContextKind::InvalidArg).map(ToString::to_string);
        let is_address = flag.is_some_and(|flag| flag.starts_with("--address"));
        if is_backup && is_address && error.kind() == ErrorKind::ValueValidation {
            let _ = error.print();
            std::process::exit(1);
        }
        error.exit()
    });
    let mut leaf = &matches;
    while let Some((_, inner)) = leaf.subcommand() {
        leaf = inner;
    }
    if !is_backup && let Some(why) = super::connect::unresolved(leaf) {
        clap::Error::raw(ErrorKind::ValueValidation, format!("{why}\n")).exit();
    }
    matches
}
