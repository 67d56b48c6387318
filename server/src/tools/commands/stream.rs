//! `biplane stream`. A stream is created with its first topic.

use clap::{Args, Subcommand};
use serde_json::json;

use super::{Common, list, members, values};
use crate::tools::connect::Outcome;
use crate::tools::names::{Intent, Numbers};
use crate::tools::status::table::{items, number};
use crate::tools::terminal::Consent;
use crate::tools::words;

#[derive(Subcommand)]
pub(in crate::tools) enum StreamCommand {
    /// List the streams that you may see, with their topics, messages and size
    List(Common),
    /// Delete a stream with all its topics and their messages, unless a group has members
    Delete(DeleteArgs),
}

#[derive(Args)]
pub(in crate::tools) struct DeleteArgs {
    /// The stream, by name or id
    #[arg(value_parser = values::name)]
    stream: String,
    #[command(flatten)]
    numbers: Numbers,
    #[command(flatten)]
    members: members::MemberCheck,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    common: Common,
}

pub(in crate::tools) fn run(command: StreamCommand) -> Outcome<()> {
    match command {
        StreamCommand::List(common) => list::streams(common),
        StreamCommand::Delete(args) => delete(&args),
    }
}

fn delete(args: &DeleteArgs) -> Outcome<()> {
    let cluster = args.common.connect()?;
    let resolver = args.numbers.resolver(&cluster, Intent::DeleteOrGrant);
    let target = resolver.stream(&args.stream)?;
    let path = format!("/streams/{}", target.segment());
    let stream = match cluster.read(&path) {
        Err(error) if error.has_status(404) => {
            return Err(format!("there is no stream {target}").into());
        }
        stream => stream?,
    };
    let name = stream["name"].as_str().unwrap_or_default();
    let topics = words::counted(number(&stream["topics_count"]), "topic");
    let messages = words::messages(number(&stream["messages_count"]));
    let action = format!("delete stream {name:?} with {topics} and {messages}");
    let records = Vec::from_iter(items(&stream["topics"]));
    let consent = || args.consent.require_for(&cluster, &path, &stream, &action);
    args.members.require(&cluster, &target, &records, consent)?;
    let by_id = format!("/streams/{}", stream["id"]);
    args.members.delete(&cluster, &stream, &by_id)?;
    let json = json!({ "stream": name, "deleted": true });
    args.common.show(&json, || {
        format!("Deleted stream {name:?} with {topics} and {messages}.")
    });
    Ok(())
}
