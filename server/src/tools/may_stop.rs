//! `biplane may-stop`: whether the cluster keeps its quorum without one node.
//!
//! It asks `/health/ready` of the other nodes of the roster. That takes no login, so a stop hook
//! works whatever has become of the passwords.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{ArgMatches, Args, FromArgMatches as _};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde_json::Value;

use super::deadline::parse_timeout;
use super::words;
use crate::config::{Config, Identity, RosterNode, Variables};
use crate::driver::http::{Handed, Handover, Peers};
use crate::driver::net::hosts::Host;
use crate::driver::os::runtime;

/// Name of the subcommand.
pub const NAME: &str = "may-stop";

/// A frozen process accepts connections and says nothing.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(500);
const NEEDED: u8 = 3;

#[derive(Args)]
struct MayStopArgs {
    /// The replica_id of the node that is to stop
    #[arg(long)]
    replica_id: Option<u8>,
    /// Its configuration file; else IGGY_CONFIG_PATH, else core/server/config.toml, here or above
    #[arg(long)]
    config: Option<PathBuf>,
    /// CAs or node certificates to trust (PEM); else those that [http.tls] names
    #[arg(long)]
    cert_file: Option<PathBuf>,
    /// Wait this long for the other nodes, such as 10m; without it, ask once
    #[arg(long, value_parser = parse_timeout)]
    timeout: Option<Duration>,
}

/// The subcommand, for the binary's parser.
pub fn command() -> clap::Command {
    MayStopArgs::augment_args(clap::Command::new(NAME)).about(
        "Check that a majority is ready without this node. Exit code 0: it may stop; 1: not \
         checked; 3: the cluster needs it",
    )
}

/// Runs the command to its end.
pub fn run(matches: &ArgMatches) -> ExitCode {
    let args = MayStopArgs::from_arg_matches(matches).unwrap_or_else(|error| error.exit());
    match runtime::block_on(check(&args)) {
        Ok(true) => {
            words::say("The node may stop: a majority is ready without it.");
            ExitCode::SUCCESS
        }
        Ok(false) => {
            words::complain("the node must not stop: no majority is ready without it");
            ExitCode::from(NEEDED)
        }
        Err(error) => {
            words::complain(error);
            ExitCode::FAILURE
        }
    }
}

async fn check(args: &MayStopArgs) -> Result<bool, Box<dyn std::error::Error>> {
    let config = Config::without_secrets(args.config.as_deref(), &Variables::of_process()?)?;
    if !config.cluster.enabled || !config.http.enabled {
        return Err("the configuration names no cluster that serves HTTP: check --config".into());
    }
    let own = Identity::new(&config, args.replica_id)?.replica;
    let (tls, ca_file) = (&config.http.tls, config.added().http.tls.ca_file);
    let named = if ca_file.is_empty() {
        &tls.cert_file
    } else {
        &ca_file
    };
    let trusted = (args.cert_file.clone()).or(tls.enabled.then(|| named.into()));
    let wait = async {
        let mut shown = Vec::new();
        loop {
            // A certificate may be renewed during a long wait.
            let peers = Peers::believing(trusted.as_deref())?;
            let Err(troubles) = majority_without(own.0, &config.cluster.nodes, &peers).await else {
                return Ok(true);
            };
            let news = troubles.iter().filter(|it| !shown.contains(*it));
            news.for_each(words::complain);
            shown = troubles;
            if args.timeout.is_none() {
                return Ok(false);
            }
            runtime::sleep(PAUSE).await;
        }
    };
    match args.timeout {
        Some(timeout) => runtime::timeout(timeout, wait).await.unwrap_or(Ok(false)),
        None => wait.await,
    }
}

/// The error has a line for each node that is not ready.
async fn majority_without(own: u8, nodes: &[RosterNode], peers: &Peers) -> Result<(), Vec<String>> {
    let others = nodes.iter().filter(|node| node.replica_id != own);
    let ask = async |node| {
        (
            node,
            runtime::timeout(ANSWER_LIMIT, readiness(node, peers)).await,
        )
    };
    let mut answers: FuturesUnordered<_> = others.map(ask).collect();
    let (mut ready, mut troubles) = (0, Vec::new());
    while let Some((node, answer)) = answers.next().await {
        match answer.flatten() {
            Some(Ok(())) => ready += 1,
            Some(Err(reason)) => troubles.push(format!("node {:?}: {reason}", node.name)),
            None => troubles.push(format!("node {:?} does not answer", node.name)),
        }
        if ready > nodes.len() / 2 {
            return Ok(());
        }
    }
    Err(troubles)
}

async fn readiness(node: &RosterNode, peers: &Peers) -> Option<Result<(), String>> {
    let request = Handed::get("/health/ready");
    for ip in Host::new(&node.ip).resolve().await.ok()? {
        match peers
            .hand(SocketAddr::new(ip, node.ports.http), &request)
            .await
        {
            Handover::Answered(answer) if answer.status == 200 => return Some(Ok(())),
            Handover::Answered(answer) => {
                let body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
                return Some(Err(format!("{} {}", answer.status, body["reason"])));
            }
            Handover::Untrusted(reason) => return Some(Err(format!("not trusted: {reason}"))),
            _ => {}
        }
    }
    None
}
