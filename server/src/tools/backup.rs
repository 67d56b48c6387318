//! `biplane backup`: copies a running cluster into a directory or a bucket, over HTTP.
//!
//! A run takes the metadata, then the consumer offsets of all partitions, then where all partitions
//! end, and copies up to there. So no consumer offset is newer than any partition's messages: after
//! a restore an application may repeat work, and skips none.
//!
//! A run is *final* if the cluster was under one freeze from its start to its end: nothing was
//! acknowledged after it began.

mod changes;
mod checks;
mod client;
mod copy;
mod durable;
mod feed;
mod freeze_watch;
pub(super) mod history;
mod list;
mod merge;
mod primaries;
mod report;
mod run;
mod space;
mod stop;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use biplane_metadata_plane::state::MetadataState;
use clap::Args;

use self::client::Client;
use self::freeze_watch::FreezeWatch;
use self::run::Plan;
use super::archive::retention::Keep;
use super::archive::sweep::Sweep;
use super::archive::{Archive, ArchiveError};
use super::connect;
use super::deadline::parse_timeout;
use super::store::{Access, Location, StoreError};
use super::terminal::Format;
use super::words;
use crate::core::export::Incarnation;
use crate::driver::net::tls::TlsError;

#[derive(Args)]
#[command(mut_arg("username", |it| it.help("User who may manage servers, users and streams")))]
pub(super) struct BackupArgs {
    /// Directory or s3://BUCKET/PREFIX of the backup: a new or empty one, or that of an earlier run
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    access: connect::Access,
    /// Give up when the cluster or the store allows no progress for this long, or another command
    /// holds the backup
    #[arg(long, default_value = "60s", value_parser = parse_timeout)]
    timeout: Duration,
    /// Check only the length of files from earlier runs, and not the content of a share of them
    #[arg(long)]
    quick: bool,
    /// Check the content of all files from earlier runs, and copy damaged ones again
    #[arg(long, conflicts_with = "quick")]
    check_all: bool,
    /// Replace a backup of another cluster, of this one before it was restored or lost data, or
    /// one that is too damaged to tell. What only that backup has is lost, as --keep deletes it
    #[arg(long)]
    replace: bool,
    /// Keep this many generations, the new one included, and delete the older ones. `default`
    /// keeps the latest of each of the last 14 days, and for 14 days the last one before a deletion
    /// or purge. Later runs keep the choice
    #[arg(long, value_name = "N", value_parser = Keep::parse)]
    keep: Option<Keep>,
    /// Compress new files of messages with zstd, in this run and in later ones
    #[arg(long)]
    compress: bool,
    /// Stop compressing new files, in this run and in later ones. Compressed files stay as they are
    #[arg(long, conflicts_with = "compress")]
    no_compress: bool,
    /// Run again at this interval, such as 10s, and at once at a freeze, until a generation is
    /// final
    #[arg(long, value_name = "INTERVAL", value_parser = parse_timeout)]
    every: Option<Duration>,
    /// Show the generations, the newest first, and copy nothing
    #[arg(long, conflicts_with_all = [
        "keep", "quick", "check_all", "replace", "every", "compress", "no_compress",
    ])]
    list: bool,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, thiserror::Error)]
enum BackupError {
    #[error(transparent)]
    Standby(#[from] super::restore::standby_reader::StandbyReadError),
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
    #[error("cannot listen for signals: {0}")]
    Signals(std::io::Error),
    #[error("stopped by a signal")]
    Stopped,
}

pub(super) fn run(args: &BackupArgs) -> ExitCode {
    words::exit_code(back_up(args))
}

fn back_up(args: &BackupArgs) -> Result<(), BackupError> {
    let location = Location::parse(&args.directory)?;
    if args.list {
        return list::list(&location, args.timeout, args.format);
    }
    if let Some(interval) = args.every {
        return feed::feed(args, &location, interval);
    }
    let client = Client::connect(args)?;
    let mut archive = Archive::open(&location, Access::Write, args.timeout)?;
    let plan = Plan::single(args);
    let watch = FreezeWatch::new(&client);
    let outcome = run::run(&client, &mut archive, &plan, &watch)?;
    outcome.tidy(&archive, Sweep::Periodic, &watch);
    report::in_full(&outcome, &location, args.format);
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
