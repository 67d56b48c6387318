//! `biplane evict`: ends the session of a client, so that its consumer groups give its partitions
//! to other members. Without a client it lists the members.

use std::fmt::Write as _;
use std::process::ExitCode;

use clap::Args;
use serde_json::{Value, json};

use super::connect::{Access, Cluster, Error, Outcome, Request};
use super::status::table::{items, word};
use super::terminal::{self, Format};
use super::words;
use crate::core::Evictee;
use crate::driver::os::runtime;

#[derive(Args)]
pub(super) struct EvictArgs {
    /// A client id from the list (0x...), or the number that GetClients shows at this node; without
    /// it, list the members of all consumer groups
    #[arg(value_parser = parse_client)]
    client: Option<String>,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    access: Access,
}

fn parse_client(text: &str) -> Result<String, &'static str> {
    let parsed = Evictee::parse(text).map(|_| text.to_owned());
    parsed.ok_or("a client is a number, or 0x and up to 32 hexadecimal digits")
}

pub(super) fn run(args: &EvictArgs) -> ExitCode {
    words::exit_code(evict(args))
}

fn evict(args: &EvictArgs) -> Outcome<()> {
    let cluster = Cluster::connect(&args.access)?;
    let Some(client) = &args.client else {
        let members = cluster.read("/status/members")?;
        if args.format.json {
            println!("{}", terminal::json(&json!({ "members": members })));
        } else {
            print!("{}", list(&members));
        }
        return Ok(());
    };
    let target = format!("/clients/{client}");
    // Each node has its own numbers.
    let node = client
        .parse::<u64>()
        .is_ok()
        .then(|| cluster.only_address())
        .transpose()?;
    let had_session = match node {
        Some(node) => runtime::block_on(cluster.at(node, Request::get(&target))).is_ok(),
        None => cluster.read("/status/members").is_ok_and(|members| {
            items(&members).any(|it| Evictee::parse(&word(&it["client"])) == Evictee::parse(client))
        }),
    };
    let attempt = || match node {
        Some(node) => runtime::block_on(cluster.at(node, Request::change("DELETE", &target, &[]))),
        None => cluster.ask("DELETE", &target, &Value::Null),
    };
    // A repeat after a lost answer finds no session.
    let is_missing = |error: &Error| error.has_status(404);
    let check = |error: &Error| Ok(is_missing(error).then_some(Value::Null));
    let evicted = cluster.settle(attempt, |error| had_session && is_missing(error), check);
    evicted.map_err(|error| {
        if is_missing(&error) {
            format!("client {client} has no session; `biplane evict` lists the members").into()
        } else {
            error
        }
    })?;
    args.format.show(
        &json!({ "client": client, "evicted": true }),
        [format!("client {client} is evicted")],
    );
    Ok(())
}

/// A line for each membership. Names stay quoted and escaped, as JSON writes them.
fn list(rows: &Value) -> String {
    let mut text = String::new();
    for row in rows.as_array().into_iter().flatten() {
        let known = |key: &str| match &row[key] {
            Value::Null => "unknown".to_owned(),
            Value::String(name) => format!("{name:?}"),
            other => other.to_string(),
        };
        text.push_str(row["client"].as_str().unwrap_or_default());
        for key in [
            "user",
            "replica",
            "stream",
            "topic",
            "consumer_group",
            "member",
            "partitions",
        ] {
            let _ = write!(text, " {key}={}", known(key));
        }
        text.push('\n');
    }
    if text.is_empty() {
        text.push_str("no consumer group has a member\n");
    }
    text
}
