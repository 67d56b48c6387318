//! `biplane restore`: builds the data folder of one node from a backup, or from the copy of a
//! stopped node.
//!
//! The state that it writes depends only on the source and on the node's identity. So nodes that
//! are restored from one source start like a cluster that was stopped with nothing in flight.

mod expiry;
mod metadata;
mod partition;
mod target;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use biplane_partition_plane::recovery::NodeIdentity;
use clap::{ArgMatches, Args, FromArgMatches as _};

use self::expiry::Forecast;
use self::target::Target;
use super::files::FileError;
use super::progress::Progress;
use super::source::{Choice, Finding, Origin, Severity, Source, SourceError};
use super::store::{Location, StoreError};
use super::words;
use crate::config::{Config, ConfigError, Identity, Variables};
use crate::driver::storage::boot_folder::FINGERPRINT;

/// Name of the subcommand.
pub const NAME: &str = "restore";

#[derive(Debug, Args)]
struct RestoreArgs {
    /// Directory or s3://BUCKET/PREFIX of a backup, or copy of a stopped node's data folder
    #[arg(value_name = "SOURCE")]
    source: PathBuf,
    /// The node's replica_id in [[cluster.nodes]]; mandatory when clustering is on
    #[arg(long)]
    replica_id: Option<u8>,
    /// The node's configuration file; else IGGY_CONFIG_PATH, else core/server/config.toml, here or
    /// above
    #[arg(long)]
    config: Option<PathBuf>,
    /// The node's data folder, new or empty; wins over the `path` key
    #[arg(long)]
    data: Option<PathBuf>,
    /// Leave out the unreadable ends of partitions in a copy that an earlier release wrote. A crash
    /// leaves those too
    #[arg(long)]
    drop_damaged_tails: bool,
    /// Leave out the messages in damaged or missing files of a backup, and list their offsets
    #[arg(long)]
    accept_damage: bool,
    #[command(flatten)]
    choice: Choice,
}

#[derive(Debug, thiserror::Error)]
enum RestoreError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{0}. Nothing was restored")]
    Unread(String),
    #[error("the data folder {} must be a local one", .0.display())]
    NotLocal(PathBuf),
    #[error("{} is not a backup, so --accept-damage does not apply", .0.display())]
    NotBackup(PathBuf),
    #[error(
        "{} is not empty, and a restore overwrites nothing: move it away, or name another folder \
         with --data",
        .0.display()
    )]
    NotEmpty(PathBuf),
    #[error("{} is in use by another process", .0.display())]
    InUse(PathBuf),
    #[error("the data folder {} lies inside the source", .0.display())]
    InsideSource(PathBuf),
    #[error("the {0} is {1}: {2}. Nothing was restored; `biplane verify` lists all problems")]
    Unusable(String, &'static str, String),
}

impl RestoreError {
    fn unusable(source: &Source<'_>, finding: &Finding) -> Self {
        let state = match finding.severity {
            Severity::Unread => return Self::Unread(finding.text.clone()),
            Severity::Incomplete => "incomplete",
            Severity::Data | Severity::Tail | Severity::Bookkeeping => "damaged",
        };
        let mut text = finding.describe(&source.metadata.state);
        text.push_str(match (finding.severity, &source.origin) {
            (Severity::Tail, _) => " (--drop-damaged-tails leaves these offsets out)",
            (_, Origin::Backup { .. }) => {
                " (--accept-damage restores the rest, and lists the gaps)"
            }
            (_, Origin::Node(_)) => "",
        });
        Self::Unusable(source.title.clone(), state, text)
    }
}

/// The subcommand, to be added to [`crate::tools::cli::Cli`].
pub fn command() -> clap::Command {
    RestoreArgs::augment_args(clap::Command::new(NAME)).about(
        "Build a node's data folder from a backup, or from the copy of a stopped node. Run it for \
         every node of the new cluster, with the arguments of `serve`",
    )
}

/// Runs the subcommand that [`command`] parsed.
pub fn run(matches: &ArgMatches) -> ExitCode {
    let args = RestoreArgs::from_arg_matches(matches).unwrap_or_else(|error| error.exit());
    words::exit_code(restore(&args))
}

fn restore(args: &RestoreArgs) -> Result<(), RestoreError> {
    let location = Location::parse(&args.source)?;
    let variables = Variables::of_process()?;
    let config = Config::without_secrets(args.config.as_deref(), &variables)?;
    let identity = Identity::new(&config, args.replica_id)?;
    let path = args.data.as_deref().unwrap_or(Path::new(&config.path));
    if !matches!(Location::parse(path), Ok(Location::Folder(_))) {
        return Err(RestoreError::NotLocal(path.to_owned()));
    }
    let node = NodeIdentity {
        cluster: identity.cluster,
        replica: identity.replica,
        replica_count: identity.replica_count(),
    };
    Source::with(&location, &args.choice, |source| {
        if args.accept_damage
            && let Origin::Node(copy) = source.origin
        {
            return Err(RestoreError::NotBackup(copy.to_owned()));
        }
        let mut findings = source.findings.iter();
        if let Some(finding) = findings.find(|it| it.severity != Severity::Bookkeeping) {
            return Err(RestoreError::unusable(&source, finding));
        }
        let target = Target::begin(path, location.folder())?;
        let mut forecast = Forecast::new(&config);
        let summary =
            fill(&target, node, &source, args, &mut forecast).inspect_err(|_| target.abandon())?;
        target.finish()?;
        let (title, path) = (&source.title, path.display());
        words::say(format_args!("Restored the {title} into {path}: {summary}."));
        forecast.tell();
        words::say(match node.replica_count {
            1 => "It is the data folder of a single node. Start it.".to_owned(),
            count => format!(
                "It is the data folder of node {} of {count} in cluster {:?}. Restore the other \
                 nodes from the same source, then start all of them.",
                node.replica, identity.cluster_name
            ),
        });
        Ok(())
    })?
}

/// Writes everything, and says how much that was.
fn fill(
    target: &Target,
    node: NodeIdentity,
    source: &Source<'_>,
    args: &RestoreArgs,
    forecast: &mut Forecast,
) -> Result<String, RestoreError> {
    let metadata = metadata::Restored::new(&source.metadata);
    metadata.write_superblock(target, node)?;
    let fingerprint = source.key_fingerprint()?;
    if let Some(fingerprint) = &fingerprint {
        target.write(FINGERPRINT, fingerprint)?;
    }
    let specs = source.specs();
    let total = specs.iter().map(|it| source.partitions.bytes(it)).sum();
    let progress = Progress::start("Restoring", total, words::bytes);
    let mut messages = 0;
    let mut gaps = 0;
    let mut accept = |finding: &Finding| {
        let is_accepted = match finding.severity {
            Severity::Tail => args.drop_damaged_tails,
            _ => args.accept_damage,
        };
        if is_accepted {
            gaps += 1;
            progress.clear();
            let gap = finding.describe(&source.metadata.state);
            words::say(format_args!("left out: {gap}"));
        }
        is_accepted
    };
    for spec in &specs {
        let mut ages = forecast.ages(spec);
        messages += partition::restore(
            target,
            node,
            source,
            spec,
            &mut accept,
            &mut ages,
            &progress,
        )?;
        forecast.add(&source.metadata.state, spec, &ages);
    }
    metadata.write_state(target, node)?;
    progress.finish();
    let partitions = words::counted(specs.len() as u64, "partition");
    let messages = words::messages(messages);
    let key = fingerprint.map_or("", |_| ", encrypted with the encryption.key of the source");
    let gaps = match gaps {
        0 => String::new(),
        count => format!(
            ", with {} that all nodes must list alike",
            words::counted(count, "gap")
        ),
    };
    Ok(format!("{partitions}, {messages}{key}{gaps}"))
}
