//! `biplane restore`: builds the data folder of one node from a backup, or from the copy of a
//! stopped node.
//!
//! The state that it writes depends only on the source and on the node's identity. So nodes that
//! are restored from one source start like a cluster that was stopped with nothing in flight.

mod metadata;
mod partition;
mod target;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use biplane_partition_plane::recovery::NodeIdentity;
use clap::{ArgMatches, Args, FromArgMatches as _};

use self::target::Target;
use super::files::FileError;
use super::progress::Progress;
use super::source::{Choice, Finding, Severity, Source, SourceError};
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
        if finding.severity == Severity::Tail {
            text.push_str(" (--drop-damaged-tails leaves these offsets out)");
        }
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
        let mut findings = source.findings.iter();
        if let Some(finding) = findings.find(|it| it.severity != Severity::Bookkeeping) {
            return Err(RestoreError::unusable(&source, finding));
        }
        let target = Target::begin(path, location.folder())?;
        let summary = fill(&target, node, &source, args).inspect_err(|_| target.abandon())?;
        target.finish()?;
        let (title, path) = (&source.title, path.display());
        words::say(format_args!("Restored the {title} into {path}: {summary}."));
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
    for spec in &specs {
        messages += partition::restore(target, node, source, spec, args, &progress)?;
    }
    metadata.write_state(target, node)?;
    progress.finish();
    let partitions = words::counted(specs.len() as u64, "partition");
    let messages = words::messages(messages);
    let key = fingerprint.map_or("", |_| ", encrypted with the encryption.key of the source");
    Ok(format!("{partitions}, {messages}{key}"))
}
