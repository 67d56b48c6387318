//! The commands of an application developer: messages, topics, groups, users and logins.

mod apply;
mod checkpoint_group;
mod consume;
mod copied;
mod distance;
mod group;
mod headers;
mod list;
mod login;
mod members;
mod produce;
mod profile;
mod release;
mod rights;
mod stream;
mod token;
mod topic;
mod topic_address;
mod user;
mod values;

use std::process::ExitCode;

use clap::{ArgMatches, Args, FromArgMatches as _, Subcommand};
use serde_json::Value;

use super::connect::{Access, Cluster, Outcome};
use super::{terminal, words};

#[derive(Subcommand)]
enum Command {
    /// Send each line of standard input or a file as a message. Exit code 0: all is acknowledged
    Produce(produce::ProduceArgs),
    /// Print the messages of a topic, one a line
    Consume(consume::ConsumeArgs),
    /// List, create, describe, alter, copy, purge or delete topics
    #[command(subcommand)]
    Topic(topic::TopicCommand),
    /// List, describe, move or delete consumer groups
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
}

// What each of these commands takes. A doc comment would become their help.
#[derive(Args)]
struct Common {
    /// Print JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    access: Access,
}

impl Common {
    fn connect(&self) -> Outcome<Cluster> {
        Cluster::connect(&self.access)
    }

    /// Prints a result for programs or for people. Names in `text` must be escaped already.
    fn show(&self, json: &Value, text: impl FnOnce() -> String) {
        if self.json {
            println!("{}", terminal::json(json))
        } else {
            println!("{}", text().trim_end())
        }
    }
}

/// The subcommands, for the binary's parser.
pub fn all() -> Vec<clap::Command> {
    let all = Command::augment_subcommands(clap::Command::default());
    all.get_subcommands().cloned().collect()
}

/// Runs the subcommand of the whole command line, if it is one of these.
pub fn run(matches: &ArgMatches) -> Option<ExitCode> {
    matches
        .subcommand_name()
        .filter(|it| Command::has_subcommand(it))?;
    let outcome = match Command::from_arg_matches(matches).unwrap_or_else(|error| error.exit()) {
        Command::Produce(args) => produce::run(&args),
        Command::Consume(args) => consume::run(&args),
        Command::Topic(command) => return Some(topic::run(command)),
        Command::Group(command) => group::run(command),
        Command::User(command) => user::run(command),
        Command::Token(command) => token::run(command),
        Command::Login(args) => login::log_in(&args),
        Command::Logout(args) => login::log_out(&args),
        Command::Profile(command) => profile::run(command),
        Command::Stream(command) => stream::run(command),
        Command::Release(args) => release::run(&args),
        Command::Apply(args) => return Some(apply::run(&args)),
        Command::Export(args) => apply::export::run(&args),
    };
    Some(words::exit_code(outcome))
}
