//! `biplane backup`: copies a running cluster into a directory or a bucket, over HTTP.
//!
//! A run takes the metadata, then the consumer offsets of all partitions, then where all partitions
//! end, and copies up to there. So no consumer offset is newer than any partition's messages: after
//! a restore an application may repeat work, and skips none.

mod changes;
mod checks;
mod client;
mod copy;
pub(super) mod history;
mod list;
mod merge;
mod primaries;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use biplane_metadata_plane::state::MetadataState;
use clap::{ArgMatches, Args, FromArgMatches as _};

use self::client::Client;
use self::copy::Copier;
use self::history::{Earlier, follows};
use super::archive::{Archive, ArchiveError, Manifest, Part};
use super::connect;
use super::deadline::parse_timeout;
use super::store::{Access, Location, StoreError};
use super::words;
use crate::core::export::Incarnation;
use crate::driver::net::tls::TlsError;
use crate::driver::os::clock;

/// Name of the subcommand.
pub const NAME: &str = "backup";

/// Times that partitions are copied. After each pass that found one deleted or purged, the metadata
/// is taken anew. Partitions that only the last metadata has are younger than the run, and empty in
/// the backup.
const PASSES_MAX: usize = 3;
/// To remove files, a run reads the manifests of all generations.
const KEEP_MAX: i64 = 1000;

#[derive(Args)]
struct BackupArgs {
    /// Directory or s3://BUCKET/PREFIX of the backup: a new or empty one, or that of an earlier run
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    access: connect::Access,
    /// Give up when the cluster or the store allows no progress for this long
    #[arg(long, default_value = "60s", value_parser = parse_timeout)]
    timeout: Duration,
    /// Check only the length of files from earlier runs, and not the content of a share of them
    #[arg(long)]
    quick: bool,
    /// Check the content of all files from earlier runs, and copy damaged ones again
    #[arg(long, conflicts_with = "quick")]
    check_all: bool,
    /// Replace a backup of another cluster, of this one before it was restored or lost data, or
    /// one that is too damaged to tell
    #[arg(long)]
    replace: bool,
    /// Keep this many generations, the new one included [default: as in the last run, at first 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=KEEP_MAX))]
    keep: Option<u16>,
    /// Show the generations, the newest first, and copy nothing
    #[arg(long, conflicts_with_all = ["keep", "quick", "check_all", "replace"])]
    list: bool,
}

#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error(
        "a backup needs an administrator's login: set BIPLANE_USERNAME and BIPLANE_PASSWORD, or \
         BIPLANE_TOKEN"
    )]
    NoCredential,
    #[error(transparent)]
    Connect(connect::Error),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Cluster(#[from] client::Failure),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(
        "{} holds a backup of another cluster, or of a later state of this one (cluster {:?}, {}): \
         name another directory, or pass --replace to give that backup up",
        .0, .1, words::time(*.2)
    )]
    OtherCluster(Location, String, u64),
    #[error(
        "the backup is of another history: {0}. Name another directory, or pass --replace to give \
         that backup up"
    )]
    OtherHistory(String),
    #[error(
        "{0}. It may hold what the cluster has lost, so nothing was changed: bring that file back, \
         name another directory, or pass --replace to give that backup up"
    )]
    UnknownHistory(ArchiveError),
    #[error("{0}. Check `biplane status`; the next run goes on from the files of this one")]
    Stalled(String),
    #[error("another cluster has taken the address during the backup")]
    Replaced,
}

/// The subcommand, to be added to [`crate::tools::cli::Cli`].
pub fn command() -> clap::Command {
    let command = BackupArgs::augment_args(clap::Command::new(NAME));
    let help = "User who may manage servers, users and streams";
    command.mut_arg("username", |it| it.help(help)).about(
        "Copy a running cluster into a directory or an S3 bucket; a later run copies only what is \
         new. Exit code 0: the backup is complete; 1: it is not, and an earlier one is intact",
    )
}

/// Runs the subcommand that [`command`] parsed.
pub fn run(matches: &ArgMatches) -> ExitCode {
    let args = BackupArgs::from_arg_matches(matches).unwrap_or_else(|error| error.exit());
    words::exit_code(back_up(&args))
}

fn back_up(args: &BackupArgs) -> Result<(), BackupError> {
    let location = Location::parse(&args.directory)?;
    if args.list {
        return list::list(&location, args.timeout);
    }
    let began_at = clock::wall_micros();
    let client = Client::connect(args)?;
    let archive = Archive::open(&location, Access::Write, args.timeout)?;
    let keep = (args.keep).map_or_else(|| archive.keep(), |keep| Ok(keep.into()))?;
    let (mut payload, mut snapshot) = client.metadata()?;
    let earlier = Earlier::read(&archive, args, &client, &snapshot)?;

    let copier = Copier::new(&client, &archive, &earlier, args)?;
    let mut parts: BTreeMap<Incarnation, Part> = BTreeMap::new();
    for _ in 0..PASSES_MAX {
        let mut wanted = incarnations(&snapshot.state);
        wanted.retain(|it| !parts.contains_key(it));
        parts.extend(copier.copy(&snapshot, &wanted)?);
        if wanted.iter().all(|it| parts.contains_key(it)) {
            break;
        }
        let (bytes, now) = client.metadata()?;
        if !follows(&now, &snapshot) {
            return Err(BackupError::Replaced);
        }
        (payload, snapshot) = (bytes, now);
    }

    let current = incarnations(&snapshot.state);
    let partitions = (current.iter()).filter_map(|it| Some((it.group, parts.remove(it)?)));
    let manifest = Manifest {
        cluster: client.cluster().to_owned(),
        began_at,
        number: archive.next_number(),
        keep,
        key_fingerprint: client.key_fingerprint().map(str::to_owned),
        restores: &earlier.restores | &client.restores(),
        freeze: None,
        metadata: blake3::hash(&payload).to_string(),
        partitions: partitions
            .filter(|(_, part)| part.end > 0 || !part.offsets.by_key().is_empty())
            .collect(),
    };
    archive.commit(&manifest, &payload)?;
    client.announce_completion();
    if let Err(error) = archive.remove_unused(&manifest) {
        words::complain(format_args!("files of an earlier run remain: {error}"));
    }
    let changes = earlier.state.as_ref().map(|state| {
        changes::between(
            (state, &earlier.parts),
            (&snapshot.state, &manifest.partitions),
            |hash| client.is_first_root_hash(hash),
        )
    });
    // A resize waits for "0 B", so a run that has found any change must not say that.
    let copied = match (copier.copied_bytes(), changes.as_deref()) {
        (0, Some([_, ..])) => {
            let bytes = payload.len() + manifest.encode().len();
            format!("{} of metadata", words::bytes(bytes as u64))
        }
        (bytes, _) => words::bytes(bytes),
    };
    words::say(format_args!(
        "The backup of cluster {:?} in {location} is complete: {}, {}, {}. Copied in this run: \
         {copied}.",
        manifest.cluster,
        words::counted(current.len() as u64, "partition"),
        words::messages(manifest.messages()),
        words::bytes(manifest.bytes()),
    ));
    match changes.as_deref() {
        None => {}
        Some([]) => words::say("Nothing has changed since the last run."),
        Some(kinds) => words::say(format_args!(
            "Changed since the last run: {}.",
            kinds.join("; ")
        )),
    }
    if keep > 1 {
        let name = manifest.generation();
        words::say(format_args!(
            "It is generation {name}; the newest {keep} are kept."
        ));
    }
    Ok(())
}

fn incarnations(state: &MetadataState) -> Vec<Incarnation> {
    let specs = state.topology().map(|spec| Incarnation {
        group: spec.group.0,
        created_revision: spec.created_revision,
        created_at: spec.created_at,
        purge_generation: spec.purge_generation,
    });
    specs.collect()
}
