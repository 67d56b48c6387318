//! `biplane drain` and `biplane lead`: say which node leads, and wait until it is so.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{ArgMatches, Args, Command, FromArgMatches as _};
use serde_json::Value;

use super::status::{Access, StatusError, Survey};
use super::words;
use crate::driver::os::runtime;

/// Name of the subcommand that makes a node lead nothing.
pub const DRAIN: &str = "drain";
/// Name of the subcommand that makes a node lead everything.
pub const LEAD: &str = "lead";

/// How long a command waits while no group moves.
const PATIENCE: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Args)]
struct DrainArgs {
    /// Let the node lead again
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    access: Access,
}

#[derive(Args)]
struct LeadArgs {
    /// Name or replica_id of the node, as in [[cluster.nodes]]
    node: String,
    #[command(flatten)]
    access: Access,
}

#[derive(Debug, thiserror::Error)]
enum SteerError {
    #[error(transparent)]
    Ask(#[from] StatusError),
    #[error("no node that answers is named {0:?}; `biplane status` lists the nodes")]
    NoSuchNode(String),
    #[error("a single node has no other node to hand its groups to")]
    Alone,
    #[error(
        "{0} groups have not moved for {PATIENCE:?}; `biplane status` says which nodes are not \
         ready. The order stands"
    )]
    Stuck(u64),
}

/// Both subcommands, for the binary's parser.
pub fn commands() -> [Command; 2] {
    let drain = DrainArgs::augment_args(Command::new(DRAIN))
        .about("Make the node at --address hand over all it leads, until it restarts")
        .mut_arg("address", |it| it.help("HTTP address of the node"));
    let lead = LeadArgs::augment_args(Command::new(LEAD)).about("Make one node lead all groups");
    [drain, lead]
}

/// Runs the subcommand of this name to its end.
pub fn run(name: &str, matches: &ArgMatches) -> ExitCode {
    let done = match name {
        DRAIN => DrainArgs::from_arg_matches(matches).map(|it| runtime::block_on(drain(it))),
        _ => LeadArgs::from_arg_matches(matches).map(|it| runtime::block_on(lead(it))),
    };
    words::exit_code(done.unwrap_or_else(|error| error.exit()).map(words::say))
}

async fn drain(args: DrainArgs) -> Result<String, SteerError> {
    let (address, survey) = (args.access.address, args.access.survey()?);
    if args.undo {
        survey.call(address, "DELETE", "/drain").await?;
        return Ok(
            "The node may lead again. Only spread partitions move back by themselves.".to_owned(),
        );
    }
    let roster = survey.get(address, "/cluster/metadata").await?;
    if roster["nodes"].as_array().is_some_and(|it| it.len() == 1) {
        return Err(SteerError::Alone);
    }
    survey.call(address, "PUT", "/drain").await?;
    let report = wait(&survey, address, led).await?;
    Ok(format!(
        "Node {} is drained: it leads no group.",
        report["name"]
    ))
}

async fn lead(args: LeadArgs) -> Result<String, SteerError> {
    let (seed, survey) = (args.access.address, args.access.survey()?);
    let nodes = survey.reports().await?;
    let by_name = nodes
        .iter()
        .find(|(_, it)| it["name"] == args.node.as_str());
    let by_id = || {
        nodes
            .iter()
            .find(|(_, it)| it["node"].as_u64() == args.node.parse().ok())
    };
    let (address, report) = by_name
        .or_else(by_id)
        .ok_or(SteerError::NoSuchNode(args.node.clone()))?;
    survey
        .call(seed, "PUT", &format!("/cluster/primary/{}", report["node"]))
        .await?;
    let count = |it: &Value, name: &str| it["partitions"][name].as_u64().unwrap_or(0);
    let left = |it: &Value| match it["metadata"]["leads"] == true {
        true => (1 + count(it, "groups")).saturating_sub(led(it) + count(it, "spread")),
        false => 1 + count(it, "groups"),
    };
    let report = wait(&survey, *address, left).await?;
    let but = match count(&report, "spread") {
        0 => String::new(),
        spread => format!(" but {spread} of topics with spread primaries"),
    };
    Ok(format!("Node {} leads all groups{but}.", report["name"]))
}

/// The groups that a node leads, the metadata group included.
fn led(report: &Value) -> u64 {
    u64::from(report["metadata"]["leads"] == true)
        + report["partitions"]["led"].as_u64().unwrap_or(0)
}

/// Asks a node until its report shows no group `left` to move.
async fn wait(
    survey: &Survey,
    address: std::net::SocketAddr,
    left: impl Fn(&Value) -> u64,
) -> Result<Value, SteerError> {
    let (mut fewest, mut since) = (u64::MAX, Instant::now());
    loop {
        let report = match survey.get(address, "/status").await {
            // The metadata group is just moving.
            Err(StatusError::Refused { status: 503, .. }) if since.elapsed() < PATIENCE => None,
            report => Some(report?),
        };
        match report.map(|it| (left(&it), it)) {
            Some((0, report)) => return Ok(report),
            Some((count, _)) if count < fewest => (fewest, since) = (count, Instant::now()),
            Some((count, _)) if since.elapsed() >= PATIENCE => {
                return Err(SteerError::Stuck(count));
            }
            _ => {}
        }
        runtime::sleep(PAUSE).await;
    }
}
