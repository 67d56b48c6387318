//! `biplane drain` and `biplane lead`: say which node leads, and wait until it is so.

use std::time::{Duration, Instant};

use clap::Args;
use serde_json::{Value, json};

use super::connect::{self, Access, Cluster, Outcome, Request};
use super::terminal::Format;
use crate::driver::os::runtime::block_on;

/// How long a command waits while no group moves.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Args)]
#[command(mut_arg("address", |it| it.help("HTTP address of the node")))]
pub(super) struct DrainArgs {
    /// Let the node lead again
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    access: Access,
}

#[derive(Args)]
pub(super) struct LeadArgs {
    /// Name or replica_id of the node, as in [[cluster.nodes]]
    node: String,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    access: Access,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum SteerError {
    #[error(transparent)]
    Ask(#[from] connect::Error),
    #[error("no node that answers is named {0:?}; `biplane status` lists the nodes")]
    NoSuchNode(String),
    #[error("a single node has no other node to hand its groups to")]
    Alone,
    #[error(
        "{0} groups have not moved for {PROGRESS_TIMEOUT:?}; `biplane status` says which nodes \
         are not ready. The order stands"
    )]
    Stuck(u64),
}

pub(super) fn drain(args: DrainArgs) -> Result<(), SteerError> {
    let cluster = Cluster::open(args.access.settings()?)?;
    let address = cluster.only_address()?;
    let ask = |request| block_on(cluster.at(address, request));
    if args.undo {
        cluster.repeat(|| ask(Request::change("DELETE", "/drain", &[])))?;
        let text = "The node may lead again. Only spread partitions move back by themselves.";
        args.format
            .show(&json!({ "address": address, "drained": false }), [text]);
        return Ok(());
    }
    let roster = ask(Request::get("/cluster/metadata"))?;
    if roster["nodes"].as_array().is_some_and(|it| it.len() == 1) {
        return Err(SteerError::Alone);
    }
    cluster.repeat(|| match ask(Request::change("PUT", "/drain", &[])) {
        // The node has just answered, so it may have received the request.
        Err(connect::Error::NoAnswer(_)) => Err(connect::Error::Uncertain(address)),
        answer => answer,
    })?;
    let report = wait(|| ask(Request::get("/status")), led)?;
    let name = &report["name"];
    args.format.show(
        &json!({ "address": address, "drained": true, "node": name }),
        [format!("Node {name} is drained: it leads no group.")],
    );
    Ok(())
}

pub(super) fn lead(args: LeadArgs) -> Result<(), SteerError> {
    let cluster = Cluster::connect(&args.access)?;
    let list = cluster.list();
    let unknown = || SteerError::NoSuchNode(args.node.clone());
    let by_name = list.nodes.iter().find(|it| it.name == args.node);
    let by_id = || {
        list.nodes
            .iter()
            .find(|it| args.node.parse() == Ok(it.replica_id))
    };
    let node = by_name.or_else(by_id).ok_or_else(unknown)?;
    let ask = || block_on(cluster.get(node, "/status"));
    let report = ask().map_err(|error| match error {
        connect::Error::NoAnswer(_) => unknown(),
        other => other.into(),
    })?;
    cluster.ask(
        "PUT",
        &format!("/cluster/primary/{}", report["node"]),
        &Value::Null,
    )?;
    let count = |it: &Value, name: &str| it["partitions"][name].as_u64().unwrap_or(0);
    let left = |it: &Value| {
        if it["metadata"]["leads"] == true {
            (1 + count(it, "groups")).saturating_sub(led(it) + count(it, "spread"))
        } else {
            1 + count(it, "groups")
        }
    };
    let report = wait(ask, left)?;
    let but = match count(&report, "spread") {
        0 => String::new(),
        spread => format!(" but {spread} of topics with spread primaries"),
    };
    let json = json!({
        "node": node.name, "replica_id": node.replica_id,
        "led_partitions": count(&report, "led"), "spread_partitions": count(&report, "spread"),
    });
    let text = format!("Node {} leads all groups{but}.", report["name"]);
    args.format.show(&json, [text]);
    Ok(())
}

/// The groups that a node leads, the metadata group included.
fn led(report: &Value) -> u64 {
    u64::from(report["metadata"]["leads"] == true)
        + report["partitions"]["led"].as_u64().unwrap_or(0)
}

/// Asks a node until its report shows no group `left` to move.
fn wait(
    ask: impl Fn() -> Outcome<Value>,
    left: impl Fn(&Value) -> u64,
) -> Result<Value, SteerError> {
    let mut fewest = u64::MAX;
    let mut since = Instant::now();
    loop {
        let report = match ask() {
            // The metadata group is changing its primary.
            Err(error) if error.has_status(503) && since.elapsed() < PROGRESS_TIMEOUT => None,
            report => Some(report?),
        };
        match report.map(|it| (left(&it), it)) {
            Some((0, report)) => return Ok(report),
            Some((count, _)) if count < fewest => (fewest, since) = (count, Instant::now()),
            Some((count, _)) if since.elapsed() >= PROGRESS_TIMEOUT => {
                return Err(SteerError::Stuck(count));
            }
            _ => {}
        }
        std::thread::sleep(PAUSE);
    }
}
