//! `biplane init`: writes all that the nodes and clients of a new, secure cluster need.
//!
//! ```text
//!   FOLDER/HOST/        cluster.toml, secrets.env, node.pem, node.key, ca.pem
//!   FOLDER/client/      ca.pem, root.password
//!   FOLDER/ca/          the CA's key, and what it has issued
//!   FOLDER/renewal-N/   the certificates of one `--renew`
//!   FOLDER/.gitignore   keeps all of it out of Git
//! ```
//!
//! It never changes a file: each run writes one new folder, which appears whole or not at all.

mod authority;
mod helm;
mod host;
mod node_config;
mod output;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, value_parser};
use serde::{Deserialize, Serialize};
use serde_json::json;

use self::authority::{APPLE_DAYS_MAX, Authority};
use self::helm::Release;
use self::host::Host;
use self::node_config::Roster;
use self::output::{Output, quoted};
use super::connect::{Outcome, random_text};
use super::files::At as _;
use super::terminal::Format;
use super::{files, words};

const ROOT: &str = "iggy";
const RENEWAL: &str = "renewal-";
const ISSUED: &str = "issued.json";

#[derive(Args)]
pub(super) struct InitArgs {
    /// The IP address or host name of each of 1, 3 or 5 nodes. With --renew, the hosts that get a
    /// certificate, which may be new ones [default: all]
    #[arg(value_name = "HOST", required_unless_present_any = ["renew", "helm"])]
    hosts: Vec<Host>,
    /// The folder to create
    #[arg(
        long,
        value_name = "FOLDER",
        default_value = "cluster",
        conflicts_with = "renew"
    )]
    out: PathBuf,
    /// A further name or address for every certificate, such as a balancer's; may be repeated
    #[arg(long = "name", value_name = "HOST", value_delimiter = ',')]
    names: Vec<Host>,
    /// The cluster's name, which cannot change later
    #[arg(long, value_name = "NAME", default_value = "biplane")]
    #[arg(conflicts_with_all = ["renew", "helm"])]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    cluster_name: String,
    /// Use this port and the next four, for TCP, HTTP, WebSocket, QUIC and replicas [default: 8090,
    /// 3000, 8092, 8080 and 9090]
    #[arg(long, value_name = "PORT", conflicts_with_all = ["renew", "helm"])]
    #[arg(value_parser = value_parser!(u16).range(1..=65531))]
    first_port: Option<u16>,
    /// How many days the nodes' certificates last. Apple's systems refuse more than 825
    #[arg(long, default_value_t = APPLE_DAYS_MAX)]
    #[arg(value_parser = value_parser!(u32).range(1..=3650))]
    days: u32,
    /// Issue new certificates with the CA in this folder of an earlier run
    #[arg(long, value_name = "FOLDER")]
    renew: Option<PathBuf>,
    /// Keep the CA, the further names and root's password of this folder of an earlier run, for a
    /// cluster that gets the data of that one
    #[arg(long, value_name = "FOLDER", conflicts_with_all = ["renew", "helm"])]
    from: Option<PathBuf>,
    /// Write Kubernetes Secrets for this release of the Helm chart, in place of hosts' folders
    #[arg(long, value_name = "RELEASE", conflicts_with_all = ["hosts", "renew"])]
    #[arg(value_parser = helm::name)]
    helm: Option<String>,
    /// The namespace of that release
    #[arg(long, default_value = "default", requires = "helm", value_parser = helm::name)]
    namespace: String,
    /// The chart's clusterDomain
    #[arg(
        long,
        value_name = "DOMAIN",
        default_value = "cluster.local",
        requires = "helm"
    )]
    #[arg(value_parser = helm::name)]
    cluster_domain: String,
    #[command(flatten)]
    format: Format,
}

/// What the certificates of one run name, so that a renewal can name it again.
#[derive(Default, Serialize, Deserialize)]
struct Issued {
    hosts: Vec<Host>,
    /// Those of `--name`.
    names: BTreeSet<Host>,
    release: Option<Release>,
}

pub(super) fn run(args: &InitArgs) -> ExitCode {
    words::exit_code(write(args))
}

fn write(args: &InitArgs) -> Outcome<()> {
    let mut seen = BTreeSet::new();
    if let Some(host) = args.hosts.iter().find(|host| !seen.insert(*host)) {
        return Err(format!("{host} is named twice: each node needs a host of its own").into());
    }
    let output = match &args.renew {
        Some(folder) => renew(args, folder)?,
        None => create(args)?,
    };
    output.write()?;
    let json = json!({
        "folder": output.folder().to_string_lossy(),
        "files": output.file_names(),
        "commands": output.commands(),
    });
    args.format.show(&json, output.instructions());
    Ok(())
}

fn create(args: &InitArgs) -> Outcome<Output> {
    let release = args.helm.as_ref();
    let mut issued = Issued {
        hosts: args.hosts.clone(),
        names: args.names.iter().cloned().collect(),
        release: release.map(|name| Release::new(name, &args.namespace, &args.cluster_domain)),
    };
    // A variable that reads as a number is no secret to a node, so each begins with a letter.
    let (authority, password) = match &args.from {
        Some(folder) => {
            issued.names.extend(issued_so_far(folder)?.0.names);
            (Authority::load(&folder.join("ca"))?, root_password(folder)?)
        }
        None => (Authority::generate()?, format!("p{}", random_text::<16>()?)),
    };
    let shared_secret = format!("s{}", random_text::<32>()?);
    let mut output = Output::new(&args.out);
    output.add("ca/ca.key", authority.key_pem());
    output.add("ca/ca.pem", authority.pem());
    output.add("client/ca.pem", authority.pem());
    output.add("client/root.password", format!("{password}\n"));
    certify(&mut output, &authority, &issued, args.days)?;
    match &issued.release {
        Some(release) => release.add_login(&mut output, &password, &shared_secret),
        None => {
            let roster = Roster::new(&args.cluster_name, &args.hosts, args.first_port)?;
            roster.add_nodes(&mut output, &password, &shared_secret);
        }
    }
    output.say(format!(
        "The password of root ({ROOT}) is in {}. Keep {} off the nodes; --renew needs it.",
        output.shown("client/root.password"),
        output.shown("ca"),
    ));
    Ok(output)
}

/// Reads the password in the folder of an earlier run, which its user may have updated.
fn root_password(folder: &Path) -> Outcome<String> {
    let path = folder.join("client/root.password");
    let text = std::fs::read_to_string(&path).at(&path)?;
    let line = text
        .lines()
        .next()
        .filter(|it| (3..=100).contains(&it.len()));
    let wrong = || format!("{}: a password has 3 to 100 bytes", path.display());
    Ok(line.ok_or_else(wrong)?.to_owned())
}

/// Returns what the runs in `folder` have issued, and the number of its next renewal.
fn issued_so_far(folder: &Path) -> Outcome<(Issued, u32)> {
    let numbered = |name: &String| name.strip_prefix(RENEWAL)?.parse::<u32>().ok();
    let renewals = BTreeSet::from_iter(files::list(folder)?.iter().filter_map(numbered));
    let runs = renewals
        .iter()
        .map(|number| format!("{RENEWAL}{number}/ca"));
    let mut all = Issued::default();
    for run in std::iter::once("ca".to_owned()).chain(runs) {
        let path = folder.join(run).join(ISSUED);
        let Some(bytes) = files::read(&path)? else {
            continue;
        };
        let issued: Issued = serde_json::from_slice(&bytes)
            .map_err(|error| format!("{}: {error}", path.display()))?;
        all.hosts.retain(|host| !issued.hosts.contains(host));
        all.hosts.extend(issued.hosts);
        all.names.extend(issued.names);
        all.release = issued.release.or(all.release);
    }
    let number = renewals.last().map_or(1, |last| last.saturating_add(1));
    Ok((all, number))
}

fn renew(args: &InitArgs, folder: &Path) -> Outcome<Output> {
    let authority = Authority::load(&folder.join("ca"))?;
    let (mut all, number) = issued_so_far(folder)?;
    all.names.extend(args.names.iter().cloned());
    if !args.hosts.is_empty() {
        (all.hosts, all.release) = (args.hosts.clone(), None);
    }
    if all.hosts.is_empty() && all.release.is_none() {
        return Err(format!("{} lists no hosts: name them", folder.display()).into());
    }
    let mut output = Output::new(&folder.join(format!("{RENEWAL}{number}")));
    certify(&mut output, &authority, &all, args.days)?;
    match all.release {
        Some(_) => {
            output.say("Replace the Secret. The pods reload it, and need no restart:");
            output.command(format!(
                "kubectl apply -f {}",
                quoted(&output.shown(helm::TLS_FILE))
            ));
        }
        None => output.say(
            "Copy node.pem and node.key of each host's folder over those on that host. Its node \
             reloads them within seconds.",
        ),
    }
    Ok(output)
}

/// Adds a certificate for each host or for the release, and the record of them.
fn certify(output: &mut Output, authority: &Authority, issued: &Issued, days: u32) -> Outcome<()> {
    let further = || issued.names.iter().map(Host::to_string);
    for host in &issued.hosts {
        let leaf = authority.issue(std::iter::once(host.to_string()).chain(further()), days)?;
        output.add(format!("{host}/node.pem"), leaf.certificate);
        output.add(format!("{host}/node.key"), leaf.key);
        output.add(format!("{host}/ca.pem"), authority.pem());
    }
    if let Some(release) = &issued.release {
        let leaf = authority.issue(release.host_names().into_iter().chain(further()), days)?;
        release.add_certificate(output, &leaf, authority.pem());
    }
    output.add(format!("ca/{ISSUED}"), format!("{:#}\n", json!(issued)));
    Ok(())
}
