//! `biplane may-stop`: whether the cluster keeps its quorum without one node, and whether the
//! certificates, the encryption keys and the security settings let that node come back.
//!
//! It asks `/health/ready` of the other nodes of the roster. That takes no login, so a stop hook
//! works whatever has become of the passwords.
//!
//! During a rolling restart some nodes serve HTTP as the running node does, and others as the
//! edited configuration file says. So it asks each in both ways.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde_json::{Value, json};

use super::deadline::parse_timeout;
use super::terminal::Format;
use super::words;
use crate::config::{Config, Identity, KeyVariables, RosterNode, Variables, link_security};
use crate::core::boot::formats::CURRENT_CONFIG;
use crate::driver::http::{PeerOutcome, PeerRequest, Peers};
use crate::driver::net::hosts::Host;
use crate::driver::net::tls::{self, Findings, TlsError};
use crate::driver::node::BootError;
use crate::driver::node::encryption::VisibleKeys;
use crate::driver::os::runtime;

/// A frozen process accepts connections and says nothing.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(500);
const NEEDED: u8 = 3;
const READY: &str = "/health/ready";
/// A node answers this with 200 while it hears the metadata primary.
const SERVING: &str = "/health/serving";

#[derive(Args)]
pub(super) struct MayStopArgs {
    /// The replica_id of the node that is to stop
    #[arg(long)]
    replica_id: Option<u8>,
    /// Its configuration file; else IGGY_CONFIG_PATH, else core/server/config.toml, here or above
    #[arg(long)]
    config: Option<PathBuf>,
    /// Its data folder, which tells how the running node is configured; wins over the `path` key
    #[arg(long)]
    data: Option<PathBuf>,
    /// CAs or node certificates to trust (PEM); else those that [http.tls] names
    #[arg(long)]
    cert_file: Option<PathBuf>,
    /// Wait this long for the other nodes, such as 10m; without it, ask once
    #[arg(long, value_parser = parse_timeout)]
    timeout: Option<Duration>,
    #[command(flatten)]
    format: Format,
}

pub(super) fn run(args: &MayStopArgs) -> ExitCode {
    let mut notes = Notes::default();
    let decision = match runtime::block_on(check(args, &mut notes)) {
        Ok(decision) => decision,
        Err(error) => {
            words::complain(error);
            return ExitCode::FAILURE;
        }
    };
    for subject in &notes.unchecked {
        words::complain(format_args!("warning: not checked: {subject}"));
    }
    let refusal = decision.refusal();
    let json = json!({
        "may_stop": refusal.is_none(), "reason": refusal.map(|(reason, _)| reason),
        "problems": notes.problems, "unchecked": notes.unchecked,
    });
    let Some((_, explanation)) = refusal else {
        let text = "The node may stop: a majority is ready without it.";
        args.format.show(&json, [text]);
        return ExitCode::SUCCESS;
    };
    words::complain(format_args!("the node must not stop: {explanation}"));
    args.format.show(&json, None::<&str>);
    ExitCode::from(NEEDED)
}

#[derive(Clone, Copy)]
enum StopDecision {
    MayStop,
    Needed,
    BadCertificate,
    BadKeys,
    LinkSecurityChanges,
    Insecure,
}

impl StopDecision {
    /// Why the node must not stop: the `reason` of `--json`, and the explanation for people.
    fn refusal(self) -> Option<(&'static str, &'static str)> {
        match self {
            Self::MayStop => None,
            Self::Needed => Some(("no_majority", "no majority is ready without it")),
            Self::BadCertificate => Some(("certificates", "renew the certificates first")),
            Self::BadKeys => Some((
                "encryption_keys",
                "its next start would refuse these encryption keys. Correct them, or run this \
                 command with all of the node's IGGY_ENCRYPTION_ variables",
            )),
            Self::Insecure => Some((
                "insecure",
                "its next start would refuse these settings. Correct them, or run this command \
                 with all of the node's variables",
            )),
            Self::LinkSecurityChanges => Some((
                "link_security",
                "it could not rejoin, because nodes that differ in cluster.auth or cluster.tls \
                 refuse each other. Undo the change, or restart all nodes together \
                 (docs/security.md, \"Turn on authentication or TLS between nodes\")",
            )),
        }
    }
}

/// The details of a decision.
#[derive(Default)]
struct Notes {
    /// What kept the node from stopping in the last round.
    problems: Vec<String>,
    /// What the command could not check before it agreed.
    unchecked: Vec<String>,
}

impl Notes {
    /// Prints the new problems at once, because the command may go on waiting.
    fn set_problems(&mut self, problems: Vec<String>) {
        let news = problems.iter().filter(|it| !self.problems.contains(it));
        news.for_each(words::complain);
        self.problems = problems;
    }
}

/// What the node's next start would decide about its encryption keys.
enum KeyCheck {
    Accepted,
    /// The keys could not be checked, for this reason.
    Unchecked(String),
    /// The start would fail with this error.
    Refused(String),
}

/// How the node's next start would change `cluster.auth.enabled` and `cluster.tls.enabled`.
#[derive(Default)]
struct LinkCheck {
    /// A sentence for each change.
    changes: Vec<String>,
    /// What cannot be compared, with the reason.
    unchecked: Vec<String>,
}

impl LinkCheck {
    fn of(edited: &Config, running: Option<&Config>, own: &Variables, data: &Path) -> Self {
        let mut check = Self::default();
        let Some(running) = running else {
            check.unchecked.push(
                "changes of cluster.auth and cluster.tls, because this command cannot read the \
                 running node's settings; pass --data"
                    .to_owned(),
            );
            return check;
        };
        let text = std::fs::read_to_string(running_file(edited, data)).unwrap_or_default();
        for change in link_security::changes(running, &text, edited, own) {
            let key = change.key;
            match change.hidden_variable {
                Some(name) => check.unchecked.push(format!(
                    "{key}, because the node may have the variable {name}, which this command lacks"
                )),
                None => check.changes.push(format!(
                    "the restart would change {key} from {} to {}",
                    !change.new_value, change.new_value
                )),
            }
        }
        check
    }

    /// Returns the warnings for a node that may stop.
    fn into_unchecked(self) -> impl Iterator<Item = String> {
        let changes = self.changes.into_iter().map(|change| {
            format!("whether the other nodes agree: {change}, and this node does not serve now")
        });
        changes.chain(self.unchecked)
    }
}

/// The roster and the HTTP settings with which one configuration reaches the nodes.
struct Dialer {
    nodes: Vec<RosterNode>,
    trusted: Option<PathBuf>,
}

impl Dialer {
    /// `None` without a cluster that serves HTTP.
    fn of(config: &Config, args: &MayStopArgs) -> Option<Self> {
        let tls = &config.http.tls;
        let named = if tls.ca_file.is_empty() {
            &tls.cert_file
        } else {
            &tls.ca_file
        };
        (config.cluster.enabled && config.http.enabled).then(|| Self {
            nodes: config.cluster.nodes.clone(),
            trusted: args.cert_file.clone().or(tls.enabled.then(|| named.into())),
        })
    }

    /// A certificate may be renewed during a long wait, so each round reads it.
    fn open(&self) -> Result<(&[RosterNode], Peers), TlsError> {
        Ok((&self.nodes, Peers::trusting(self.trusted.as_deref())?))
    }
}

async fn check(
    args: &MayStopArgs,
    notes: &mut Notes,
) -> Result<StopDecision, Box<dyn std::error::Error>> {
    let variables = Variables::of_process()?;
    let config = Config::without_secrets(args.config.as_deref(), &variables)?;
    let edited = Dialer::of(&config, args)
        .ok_or("the configuration names no cluster that serves HTTP: check --config")?;
    let data = args.data.clone().unwrap_or(config.path.clone().into());
    let in_effect = running_config(&config, &data);
    let running = in_effect.as_ref().and_then(|it| Dialer::of(it, args));
    let own = Identity::new(&config, args.replica_id)?.replica;
    // Waiting does not help with the settings or the keys, so they come first.
    let (refused, unchecked_settings) =
        check_settings(&config, in_effect.as_ref(), &variables, &data);
    if !refused.is_empty() {
        notes.set_problems(refused);
        return Ok(StopDecision::Insecure);
    }
    let hidden = hidden_variables(&config, &variables, &data);
    let unchecked_keys = match check_keys(args, &config, in_effect.as_ref(), &data) {
        KeyCheck::Accepted => None,
        KeyCheck::Unchecked(reason) => Some(reason),
        KeyCheck::Refused(error) if !hidden.is_empty() => Some(format!(
            "the node may have variables that this command lacks ({}). Without them its start \
             would fail: {error}",
            hidden.join(", ")
        )),
        KeyCheck::Refused(error) => {
            notes.set_problems(vec![error]);
            return Ok(StopDecision::BadKeys);
        }
    };
    let links = LinkCheck::of(&config, in_effect.as_ref(), &variables, &data);
    let mut verdict = StopDecision::Needed;
    let began = Instant::now();
    let time_left = || {
        args.timeout
            .map(|timeout| timeout.saturating_sub(began.elapsed()))
    };
    loop {
        // The running node's certificate may be gone by now.
        let mut dialers = Vec::from_iter(running.as_ref().and_then(|dialer| dialer.open().ok()));
        dialers.push(edited.open()?);
        let asking = majority_without(own.0, &dialers);
        let majority = match time_left() {
            Some(left) => runtime::timeout(left, asking).await,
            None => Some(asking.await),
        };
        let troubles = match majority {
            None => return Ok(verdict),
            Some(Ok(())) => {
                // A node that does not serve may be the one that differs from the majority.
                if !links.changes.is_empty() && is_serving(own.0, &dialers).await {
                    notes.set_problems(links.changes);
                    return Ok(StopDecision::LinkSecurityChanges);
                }
                // This check has its own limits. Under `--timeout`, a silent peer that the majority
                // does not need would make the command refuse a safe stop.
                let mut obstacles = tls::obstacles_to_rejoin(&config, own.0).await;
                let (unchecked, problems): (Vec<_>, Vec<_>) = Findings::of(&config)
                    .problems
                    .into_iter()
                    .partition(|problem| is_out_of_reach(problem, running.is_some()));
                obstacles.extend(problems.iter().map(TlsError::to_string));
                if obstacles.is_empty() {
                    let files = unchecked.iter().map(TlsError::to_string);
                    let keys =
                        unchecked_keys.map(|why| format!("the encryption keys, because {why}"));
                    notes.unchecked.extend(files.chain(keys));
                    notes.unchecked.extend(unchecked_settings);
                    notes.unchecked.extend(links.into_unchecked());
                    notes.problems.clear();
                    return Ok(StopDecision::MayStop);
                }
                verdict = StopDecision::BadCertificate;
                obstacles
            }
            Some(Err(troubles)) => {
                verdict = StopDecision::Needed;
                troubles
            }
        };
        notes.set_problems(troubles);
        match time_left() {
            Some(left) if !left.is_zero() => runtime::sleep(PAUSE.min(left)).await,
            _ => return Ok(verdict),
        }
    }
}

/// Returns the configuration of the node on the data folder, unless that is of another cluster.
fn running_config(edited: &Config, data: &Path) -> Option<Config> {
    let file = running_file(edited, data);
    let running = Config::without_secrets(Some(&file), &Variables::default()).ok()?;
    (running.cluster.name == edited.cluster.name).then_some(running)
}

fn running_file(edited: &Config, data: &Path) -> PathBuf {
    data.join(&edited.runtime.path).join(CURRENT_CONFIG)
}

/// Returns the unsafe settings that the next start would refuse, and those that it would refuse
/// only if the node lacked a variable, as this command does.
fn check_settings(
    edited: &Config,
    running: Option<&Config>,
    own: &Variables,
    data: &Path,
) -> (Vec<String>, Vec<String>) {
    let text = std::fs::read_to_string(running_file(edited, data)).unwrap_or_default();
    let running = running.map(|_| text.as_str());
    let (mut refused, mut unchecked) = (Vec::new(), Vec::new());
    for refusal in edited.refusals() {
        let problem = &refusal.problem;
        match refusal.hidden_variable(running, own) {
            None => refused.push(problem.to_string()),
            Some(name) => unchecked.push(format!(
                "whether the node has a variable such as {name}, which this command lacks. \
                 Without one its start would fail: {problem}"
            )),
        }
    }
    (refused, unchecked)
}

/// Returns the encryption variables that the running node may have and this command lacks.
fn hidden_variables(edited: &Config, own: &Variables, data: &Path) -> Vec<&'static str> {
    let text = std::fs::read_to_string(running_file(edited, data)).unwrap_or_default();
    KeyVariables::from_comment(&text).hidden_from(&KeyVariables::of(own), edited.encryption.enabled)
}

/// The keys are often in variables that only the node's service has, so their absence is no error.
fn check_keys(
    args: &MayStopArgs,
    edited: &Config,
    running: Option<&Config>,
    data: &Path,
) -> KeyCheck {
    let keys = match VisibleKeys::read(args.config.as_deref()) {
        Ok(keys) => keys,
        Err(error) => return KeyCheck::Refused(error.to_string()),
    };
    let Some(running) = running else {
        let data = data.display();
        return KeyCheck::Unchecked(format!(
            "this command cannot read the node's data folder at {data}; if the node encrypts, \
             pass --data"
        ));
    };
    match keys.map(|keys| keys.check(data)) {
        Some(Ok(())) => KeyCheck::Accepted,
        Some(Err(BootError::Config(error))) => KeyCheck::Refused(error.to_string()),
        Some(Err(error)) => KeyCheck::Unchecked(error.to_string()),
        None if running.encryption.enabled || edited.encryption.enabled => KeyCheck::Unchecked(
            "this command sees no encryption.key; run it with the node's variables".to_owned(),
        ),
        None => KeyCheck::Accepted,
    }
}

/// Whether the node may well read a file that this command cannot: the command may run as another
/// user, in another directory, or on another host.
fn is_out_of_reach(problem: &TlsError, sees_data_folder: bool) -> bool {
    let TlsError::Unreadable { path, source, .. } = problem else {
        return false;
    };
    let is_same_place =
        sees_data_folder && path.is_absolute() || path.parent().is_some_and(Path::is_dir);
    match source.kind() {
        ErrorKind::PermissionDenied => true,
        ErrorKind::NotFound => !is_same_place,
        _ => false,
    }
}

/// Checks that a majority is ready without node `own`, by the roster of the first dialer. The error
/// has a line for each node that is not ready.
async fn majority_without(own: u8, dialers: &[(&[RosterNode], Peers)]) -> Result<(), Vec<String>> {
    let (roster, _) = dialers[0];
    let others = roster.iter().filter(|node| node.replica_id != own);
    let mut answers: FuturesUnordered<_> = others.map(|node| ask(node, READY, dialers)).collect();
    let mut ready = 0;
    let mut troubles = Vec::new();
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(()) => ready += 1,
            Err(trouble) => troubles.push(trouble),
        }
        if ready > roster.len() / 2 {
            return Ok(());
        }
    }
    Err(troubles)
}

async fn is_serving(replica: u8, dialers: &[(&[RosterNode], Peers)]) -> bool {
    let (roster, _) = dialers[0];
    match roster.iter().find(|node| node.replica_id == replica) {
        Some(node) => ask(node, SERVING, dialers).await.is_ok(),
        None => false,
    }
}

/// Whether a node passes the health check at `route`, through any dialer that reaches it.
async fn ask(
    node: &RosterNode,
    route: &'static str,
    dialers: &[(&[RosterNode], Peers)],
) -> Result<(), String> {
    let mut answers = FuturesUnordered::new();
    for (roster, peers) in dialers {
        let same = roster.iter().find(|row| row.replica_id == node.replica_id);
        answers.extend(same.map(|row| readiness(row, route, peers)));
    }
    let mut trouble = format!("node {:?} does not answer", node.name);
    while let Some(answer) = answers.next().await {
        match answer {
            Some(Ok(())) => return Ok(()),
            Some(Err(reason)) => trouble = format!("node {:?}: {reason}", node.name),
            None => {}
        }
    }
    Err(trouble)
}

async fn readiness(
    node: &RosterNode,
    route: &'static str,
    peers: &Peers,
) -> Option<Result<(), String>> {
    // A silent name server must not use up the node's time to answer.
    let addresses = Host::new(&node.ip).resolve().await.ok()?;
    runtime::timeout(
        ANSWER_LIMIT,
        readiness_at(addresses, node.ports.http, route, peers),
    )
    .await?
}

async fn readiness_at(
    addresses: Vec<IpAddr>,
    port: u16,
    route: &'static str,
    peers: &Peers,
) -> Option<Result<(), String>> {
    let request = PeerRequest::get(route);
    for ip in addresses {
        match peers.send(SocketAddr::new(ip, port), &request).await {
            PeerOutcome::Answered(answer) if answer.status == 200 => return Some(Ok(())),
            PeerOutcome::Answered(answer) => {
                let body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
                let reasons = body["reasons"].as_array().into_iter().flatten();
                let messages = reasons.filter_map(|reason| reason["message"].as_str());
                let mut trouble = format!("{} {}", answer.status, body["reason"]);
                trouble.extend(messages.map(|message| format!("; {message}")));
                return Some(Err(trouble));
            }
            PeerOutcome::Untrusted(reason) => return Some(Err(format!("not trusted: {reason}"))),
            _ => {}
        }
    }
    None
}
