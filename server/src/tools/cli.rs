//! The command line of `biplane`: its subcommands, and the function that runs each.

use std::fmt::Display;
use std::io::Write as _;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use super::bench::options::BenchCommand;
use super::commands::{
    apply, consume, group, login, produce, profile, release, stream, token, topic, user,
};
use super::status::usage;
use super::words::exit_code;
use super::{
    backup, bench, config_command, deadline, dev, evict, files, freeze, help, init, inspect,
    may_stop, recover, refill, restore, serve, status, steer, verify,
};
use crate::driver::print;

/// Replicated message streaming, compatible with Apache Iggy clients and replicas.
#[derive(Parser)]
#[command(name = "biplane", version, about, max_term_width = 100)]
#[command(args_conflicts_with_subcommands = true)]
struct Cli {
    /// What to do; to run one node where nothing is said.
    #[command(subcommand)]
    command: Option<Command>,
    /// The arguments of `serve`, without the word.
    #[command(flatten)]
    serve: serve::ServeArgs,
}

// The comment of a variant is its help. A new one also needs a line in `help::SECTIONS`.
#[derive(Subcommand)]
enum Command {
    /// Run a whole cluster on this machine's loopback, for development
    Dev(dev::options::DevArgs),
    /// Run one node; the same as no subcommand
    Serve(serve::ServeArgs),
    /// Print the frames of a capture, one line each
    Inspect(inspect::InspectArgs),
    /// Put a load on a running cluster and measure it
    #[command(subcommand)]
    Bench(BenchCommand),
    /// Check a configuration file, or print an example of one
    #[command(subcommand)]
    Config(config_command::ConfigCommand),
    /// Show the nodes of a cluster: roles, views, lag, links, disks. Exit code 0: all is well;
    /// 1: no answer or no login; 2: a node or link is down or slow, or a node is not ready; 3: no
    /// metadata primary
    Status(status::StatusArgs),
    /// Send each line of standard input or a file as a message. Exit code 0: all is acknowledged
    Produce(produce::ProduceArgs),
    /// Print the messages of a topic, one a line
    Consume(consume::ConsumeArgs),
    /// List, create, describe, alter, copy, purge or delete topics
    #[command(subcommand)]
    Topic(topic::TopicCommand),
    /// List, create, describe, move or delete consumer groups
    #[command(subcommand)]
    Group(group::GroupCommand),
    /// Manage users and their rights
    #[command(subcommand)]
    User(user::UserCommand),
    /// Manage your personal access tokens, which have all your rights
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Keep the address of a cluster and a token in a profile, so that commands need no flags.
    /// It deletes the token that an earlier login created for that profile
    Login(login::LoginArgs),
    /// Delete a profile, and the token that `biplane login` created for it
    Logout(login::LogoutArgs),
    /// List the profiles, or switch to another
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// List or delete streams
    #[command(subcommand)]
    Stream(stream::StreamCommand),
    /// Delete a consumer's offsets or a whole consumer group, so that retention deletes the
    /// messages that they keep
    Release(release::ReleaseArgs),
    /// Create and alter streams, topics, groups and users until they match a file. What the file
    /// does not list stays, but lower limits can delete messages
    Apply(apply::ApplyArgs),
    /// Print the streams, topics, groups and rights as a TOML file for `apply`, without secrets.
    /// Exit code 1: a user or group is missing from it
    Export(apply::export::ExportArgs),
    /// Print the completion script of a shell: source <(biplane completions bash)
    Completions(help::CompletionsArgs),
    /// Write a folder for each host of a new cluster, with its configuration, secrets and
    /// certificate, and one for clients. It overwrites nothing
    Init(init::InitArgs),
    /// Prepare a stopped node's data folder after a restore, damage or a loss
    #[command(subcommand)]
    Recover(recover::Action),
    /// Copy a running cluster into a directory or an S3 bucket; a later run copies only what is
    /// new, and deletes the generations beyond --keep. Exit code 0: the backup is complete; 1: it
    /// is not, and an earlier one is intact
    Backup(backup::BackupArgs),
    /// Build a node's data folder from a backup, or from the copy of a stopped node. Run it for
    /// every node of the new cluster, with the arguments of `serve`. It overwrites no node's data.
    /// With --follow the folder is a standby, which a last run with --generation finishes in
    /// seconds
    Restore(restore::RestoreArgs),
    /// Check a stopped node's data folder, a standby, or all generations of a backup, and list the
    /// damage. Exit code 0: intact; 1: it cannot be checked; 3: damaged or incomplete
    Verify(verify::VerifyArgs),
    /// End a client's session, so that other members get its partitions
    Evict(evict::EvictArgs),
    /// Make the cluster refuse all applications, so that its next backup is final
    Freeze(freeze::FreezeArgs),
    /// Check that a majority is ready without this node. Exit code 0: it may stop; 1: not checked;
    /// 3: the cluster needs it, or a certificate, an encryption key or a security setting would
    /// keep it from coming back
    MayStop(may_stop::MayStopArgs),
    /// Make the node at --address hand over all it leads, until it restarts
    Drain(steer::DrainArgs),
    /// Make one node lead all groups
    Lead(steer::LeadArgs),
    /// Let the node at --address refill the idle partitions that Apache Iggy leads. It makes each
    /// primary commit an op, which changes no data, so that the primary serves its state
    Refill(refill::RefillArgs),
    /// Show how many messages each consumer and consumer group has yet to read
    Lag {
        #[command(flatten)]
        listing: usage::Listing,
        /// List each partition too
        #[arg(long)]
        partitions: bool,
    },
    /// Show the size, message rates and request latencies of topics
    Topics(usage::Listing),
}

/// Runs the `biplane` program with the arguments of this process, and returns its exit code.
///
/// A wrong command line, `--help` and `--timeout` end the process instead.
pub fn main() -> ExitCode {
    let matches = help::parse(command_line());
    deadline::enforce(&matches);
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let command = cli.command.unwrap_or(Command::Serve(cli.serve));
    let prints_log = matches!(command, Command::Serve(_) | Command::Dev(_));
    let code = run(command);
    // The output may be the only copy of a secret, or of what the next command deletes.
    if !prints_log {
        print::write_output(files::sync_output);
    }
    print::exit_code(code)
}

fn command_line() -> clap::Command {
    deadline::offer(Cli::command())
}

fn run(command: Command) -> ExitCode {
    match command {
        Command::Dev(args) => exit_code_unescaped(dev::run(&args)),
        Command::Serve(args) => serve::run(&args),
        Command::Inspect(args) => inspect::run(&args),
        Command::Bench(command) => exit_code_unescaped(bench::run(command)),
        Command::Config(command) => config_command::run(&command),
        Command::Status(args) => status::run(&args),
        Command::Produce(args) => exit_code(produce::run(&args)),
        Command::Consume(args) => exit_code(consume::run(&args)),
        Command::Topic(command) => topic::run(command),
        Command::Group(command) => exit_code(group::run(command)),
        Command::User(command) => exit_code(user::run(command)),
        Command::Token(command) => exit_code(token::run(command)),
        Command::Login(args) => exit_code(login::log_in(&args)),
        Command::Logout(args) => exit_code(login::log_out(&args)),
        Command::Profile(command) => exit_code(profile::run(command)),
        Command::Stream(command) => exit_code(stream::run(command)),
        Command::Release(args) => exit_code(release::run(&args)),
        Command::Apply(args) => apply::run(&args),
        Command::Export(args) => exit_code(apply::export::run(&args)),
        Command::Completions(args) => help::print_completions(&args, command_line()),
        Command::Init(args) => init::run(&args),
        Command::Recover(action) => recover::run(action),
        Command::Backup(args) => backup::run(&args),
        Command::Restore(args) => restore::run(&args),
        Command::Verify(args) => verify::run(&args),
        Command::Evict(args) => evict::run(&args),
        Command::Freeze(args) => freeze::run(&args),
        Command::MayStop(args) => may_stop::run(&args),
        Command::Drain(args) => exit_code(steer::drain(args)),
        Command::Lead(args) => exit_code(steer::lead(args)),
        Command::Refill(args) => exit_code(refill::run(&args)),
        Command::Lag {
            listing,
            partitions,
        } => exit_code(usage::lag(listing, partitions)),
        Command::Topics(listing) => exit_code(usage::topics(listing)),
    }
}

/// Like [`exit_code`], but prints the error as it is, with any line breaks.
fn exit_code_unescaped(outcome: Result<(), impl Display>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "biplane: {error}");
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        command_line().debug_assert();
    }

    #[test]
    fn without_a_subcommand_it_serves() {
        let cli = Cli::try_parse_from(["biplane", "--replica-id", "2", "-f"]).unwrap();
        assert!(cli.command.is_none());
        assert_eq!((cli.serve.replica_id, cli.serve.fresh), (Some(2), true));
        let cli = Cli::try_parse_from(["biplane", "serve", "--fresh"]).unwrap();
        let Some(Command::Serve(args)) = cli.command else {
            panic!("serve is a subcommand");
        };
        assert!(args.fresh);
    }

    #[test]
    fn an_even_cluster_is_refused_with_a_reason() {
        let error = Cli::try_parse_from(["biplane", "dev", "--nodes", "2"])
            .err()
            .unwrap();
        assert!(error.to_string().contains("1, 3 or 5"), "{error}");
    }
}
