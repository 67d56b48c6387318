//! `biplane freeze`: makes the cluster refuse all applications, or serve them again.
//!
//! The nodes carry out a freeze or its undo by themselves. The command repeats the request until
//! the metadata primary says that it is done. The retries cover a primary that fails before telling
//! the other nodes.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::{Value, json};

use super::connect::{Access, Cluster, Error, Outcome};
use super::deadline::{self, parse_timeout};
use super::terminal::Format;
use super::words;
use crate::core::freeze::{FreezeReport, FreezeState};

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// How long the command waits before it prints what it is waiting for.
const SILENCE: Duration = Duration::from_secs(2);

const UNDO_WARNING: &str = "warning: if a successor of this cluster is serving, the two now go \
                            apart. No generation of a backup is final any more";
const FEED_ADVICE: &str = "A feed (`biplane backup --every`) ends at a freeze and must be started \
                           again. Until then its standbys fall behind, and still report a final \
                           generation.";

#[derive(Args)]
pub(super) struct FreezeArgs {
    /// Let the cluster serve applications again
    #[arg(long)]
    undo: bool,
    /// Exit with code 1 unless done within this time
    #[arg(id = deadline::ID, long = "timeout", value_name = "TIMEOUT")]
    #[arg(default_value = "60s", value_parser = parse_timeout)]
    _timeout: Duration,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    access: Access,
}

pub(super) fn run(args: &FreezeArgs) -> ExitCode {
    words::exit_code(freeze_or_unfreeze(args))
}

fn freeze_or_unfreeze(args: &FreezeArgs) -> Outcome<()> {
    let cluster = Cluster::connect(&args.access)?;
    if args.undo {
        // Warn unless the request was definitely refused: after a timeout it may still have taken
        // effect.
        if let Err(error) = ask(&cluster, "DELETE")
            && !is_retryable(&error)
        {
            return Err(error);
        }
        words::complain(UNDO_WARNING);
        let report = repeat_until_done(&cluster, "DELETE", FreezeState::Open)?;
        let text = format!("{} serves applications.", cluster.title());
        args.format
            .show(&result(&cluster, &report), [text.as_str(), FEED_ADVICE]);
        return Ok(());
    }
    let report = repeat_until_done(&cluster, "PUT", FreezeState::Frozen)?;
    let text = format!(
        "{} is frozen since {}. A backup that begins now is final.",
        cluster.title(),
        words::time(report.since)
    );
    args.format.show(&result(&cluster, &report), [text]);
    Ok(())
}

/// What `--json` prints. The freeze has the fields that it has in `biplane status --json`.
fn result(cluster: &Cluster, report: &FreezeReport) -> Value {
    let list = cluster.list();
    json!({ "cluster": list.cluster, "identity": list.identity, "freeze": report })
}

/// Repeats the request until it is carried out. Only `--timeout` ends the wait.
fn repeat_until_done(
    cluster: &Cluster,
    method: &'static str,
    wanted: FreezeState,
) -> Outcome<FreezeReport> {
    let mut pause = PAUSE_MIN;
    let mut said = (Instant::now(), String::new());
    loop {
        let trouble = match ask(cluster, method) {
            Ok(report) if report.state == wanted && report.waits_for.is_none() => {
                return Ok(report);
            }
            Ok(report) => format!("waiting for {}", report.waits_for.unwrap_or_default()),
            Err(error) if is_retryable(&error) => error.to_string(),
            Err(error) => return Err(error),
        };
        if said.0.elapsed() >= SILENCE && said.1 != trouble {
            words::complain(&trouble);
            said = (Instant::now(), trouble);
        }
        std::thread::sleep(pause);
        pause = PAUSE_MAX.min(pause + PAUSE_MIN);
    }
}

fn is_retryable(error: &Error) -> bool {
    error.is_transient() || matches!(error, Error::Uncertain(_))
}

fn ask(cluster: &Cluster, method: &'static str) -> Outcome<FreezeReport> {
    match cluster.ask(method, "/cluster/freeze", &Value::Null) {
        Err(error) if error.has_status(404) || error.has_status(405) => {
            Err("a node runs a release that knows no freeze: upgrade all nodes first".into())
        }
        Err(error) if error.has_status(403) => Err(
            "the user needs the global permissions manage_servers, manage_users and manage_streams"
                .into(),
        ),
        answer => {
            serde_json::from_value(answer?).map_err(|error| Error::Protocol(error.to_string()))
        }
    }
}
