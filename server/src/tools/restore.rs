//! `biplane restore`: builds the data folder of one node from a backup, a standby, or the copy of
//! a stopped node.
//!
//! A *round* copies the messages that the folder lacks. The *finish* then writes the metadata, so
//! that a node can start. A plain restore is one round and the finish. A *standby* is a folder on
//! which a *follower*, `restore --follow`, runs a round for each new generation.
//!
//! The result depends only on the source, its earlier restores and the node's identity. So nodes
//! that are restored from one source start like a cluster that was stopped with nothing in flight.

mod complete_generation;
mod compression;
mod expiry;
mod finish;
mod follow;
mod gauges;
mod history;
mod jumps;
mod keys;
mod local_finish;
mod metadata;
mod record;
mod report;
mod retry_limit;
mod round;
mod scrub;
mod segmentation;
mod segments;
mod space;
pub(super) mod standby_reader;
mod sweep;
mod target;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use biplane_partition_plane::recovery::NodeIdentity;
use clap::Args;

use self::complete_generation::CompleteGeneration;
use self::history::Direction;
use self::jumps::{Earlier, Wanted};
use self::record::Record;
use self::report::Report;
use self::retry_limit::RetryLimit;
use self::round::{Run, Standby};
use self::space::Budget;
use self::standby_reader::{Finished, StandbyReadError, StandbyReader};
use self::target::{State, Target};
use super::archive::Manifest;
use super::archive::generations::Generation;
use super::files::FileError;
use super::progress::Progress;
use super::source::{Choice, Finding, Origin, Severity, Source, SourceError};
use super::store::{Access, Location, StoreError};
use super::terminal::Format;
use super::words;
use crate::config::{Config, ConfigError, Identity, Variables};

#[derive(Debug, Args)]
pub(super) struct RestoreArgs {
    /// Directory or s3://BUCKET/PREFIX of a backup, folder of a standby, or copy of a stopped
    /// node's data folder
    #[arg(value_name = "SOURCE")]
    source: PathBuf,
    /// The node's replica_id in [[cluster.nodes]]; mandatory when clustering is on
    #[arg(long)]
    replica_id: Option<u8>,
    /// The node's configuration file; else IGGY_CONFIG_PATH, else core/server/config.toml, here or
    /// above
    #[arg(long)]
    config: Option<PathBuf>,
    /// The node's data folder: new, empty or a standby; wins over the `path` key
    #[arg(long)]
    data: Option<PathBuf>,
    /// Leave out the ends of partitions that a crash has left unreadable in the copy of a node, and
    /// list their offsets. Those messages are lost
    #[arg(long)]
    drop_damaged_tails: bool,
    /// Leave out the messages in damaged or missing files of a backup, and list their offsets.
    /// Those messages are lost
    #[arg(long)]
    accept_damage: bool,
    /// Finish a standby with this generation although a later one is final, or its freeze was
    /// undone. What was acknowledged since is lost
    #[arg(long, requires = "generation")]
    accept_loss: bool,
    /// New messages begin about N * 2^40 offsets later, so that running consumers skip none. Give
    /// all nodes the same number, and a higher one than any earlier restore from this source had.
    /// `first` says that there was none [default: what the backup's record of restores asks for;
    /// without a record the command asks]
    #[arg(
        long,
        value_name = "N",
        value_parser = Wanted::parse,
        overrides_with = "jumps",
        conflicts_with = "follow"
    )]
    jumps: Option<Wanted>,
    /// Keep the folder up to date with the backup, as a standby, and delete from it what the backup
    /// no longer has. A run with --generation ends this one, and makes the folder ready to serve
    #[arg(long, conflicts_with_all = ["generation", "accept_damage", "drop_damaged_tails"])]
    follow: bool,
    /// Where a standby writes its age for Prometheus, besides standby.prom in the data folder
    #[arg(long, value_name = "FILE", requires = "follow")]
    metrics_file: Option<PathBuf>,
    #[command(flatten)]
    choice: Choice,
    #[command(flatten)]
    format: Format,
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
    /// A backup run has removed the generation while it was read.
    #[error("{0}. Nothing was restored")]
    Removed(String),
    #[error("the data folder {} must be a local one", .0.display())]
    NotLocal(PathBuf),
    #[error("{} is not a backup, so {} does not apply", .0.display(), .1)]
    NotBackup(PathBuf, &'static str),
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
    #[error("the {0} is {1}: {2}{3}. Nothing was restored; `biplane verify` lists all problems")]
    Unusable(String, &'static str, String, &'static str),
    #[error(
        "{} is a standby: finish it with --generation, and give all nodes the same one{}",
        .0.display(), .1
    )]
    NeedsGeneration(PathBuf, String),
    #[error(
        "the source is of another history than the data folder: {0}. Nothing was deleted: name \
         the right backup, or an empty folder with --data"
    )]
    OtherHistory(String),
    #[error(transparent)]
    Held(#[from] StandbyReadError),
    #[error(
        "{0}. This standby holds generation {1}: finish all nodes with that one, or name the \
         folder of a standby that holds the other as the source"
    )]
    NotHeld(Box<RestoreError>, Generation),
    #[error(
        "the final generation is {1}: finish all nodes with that one. To finish with {0} and lose \
         what was acknowledged since, pass --accept-loss"
    )]
    BeforeFinal(Generation, Generation),
    #[error(
        "the freeze of generation {0} was undone, and the backup has gone on with {1}. To finish \
         with {0} and lose what was acknowledged since, pass --accept-loss"
    )]
    Undone(Generation, Generation),
    #[error(
        "the copy does not fit into {}: {}. Make room, and run the command again",
        .0.display(), .1
    )]
    NoSpace(PathBuf, String),
    #[error(
        "nothing was restored: earlier restores are unknown, because {0}. If this source was never \
         restored, pass `--jumps first` on all nodes. Otherwise pass --jumps N, with a higher \
         number than any of those restores has printed, or running consumers skip new messages"
    )]
    MayRepeat(String),
    #[error(
        "nothing was restored: the earlier restores from this backup have left no higher offsets. \
         Pass --jumps N with a number that no running consumer has seen, or restart the consumers"
    )]
    NoJumpLeft,
    #[error("{0}. The standby stops, and keeps what it has")]
    Stopped(Box<RestoreError>),
}

/// The node whose folder is filled.
struct Node {
    config: Config,
    /// `--config`.
    config_file: Option<PathBuf>,
    identity: NodeIdentity,
    cluster_name: String,
    data: PathBuf,
    /// How the command reports on this node.
    format: Format,
}

impl RestoreError {
    fn unusable(source: &Source<'_>, finding: &Finding) -> Self {
        let state = match finding.severity {
            Severity::Unread => return Self::Unread(finding.text.clone()),
            Severity::Removed => return Self::Removed(finding.text.clone()),
            Severity::Incomplete | Severity::Unsynced => "incomplete",
            Severity::Leftover => "inconsistent",
            Severity::Misplaced => "misplaced",
            Severity::Data | Severity::Tail | Severity::Bookkeeping => "damaged",
        };
        let text = finding.describe(&source.metadata.state);
        let advice = match (finding.severity, &source.origin) {
            (Severity::Tail | Severity::Unsynced, _) => {
                " (--drop-damaged-tails leaves these offsets out)"
            }
            (Severity::Leftover, _) => " (copy it again with `rsync -a --delete`)",
            (_, Origin::Backup { .. }) => {
                " (--accept-damage restores the rest, and lists the gaps)"
            }
            (_, Origin::Node { .. }) => "",
        };
        Self::Unusable(source.title.clone(), state, text, advice)
    }
}

pub(super) fn run(args: &RestoreArgs) -> ExitCode {
    words::exit_code(restore(args))
}

fn restore(args: &RestoreArgs) -> Result<(), RestoreError> {
    let location = Location::parse(&args.source)?;
    let variables = Variables::of_process()?;
    let config = Config::without_secrets(args.config.as_deref(), &variables)?;
    for refusal in config.refusals() {
        words::complain(format_args!(
            "warning: unless its variables differ, the node will refuse to start: {}",
            refusal.problem
        ));
    }
    let identity = Identity::new(&config, args.replica_id)?;
    let data = args.data.as_deref().unwrap_or(Path::new(&config.path));
    if !matches!(Location::parse(data), Ok(Location::Folder(_))) {
        return Err(RestoreError::NotLocal(data.to_owned()));
    }
    let node = Node {
        identity: NodeIdentity {
            cluster: identity.cluster,
            replica: identity.replica,
            replica_count: identity.replica_count(),
        },
        cluster_name: identity.cluster_name.clone(),
        data: data.to_owned(),
        config_file: args.config.clone(),
        config,
        format: args.format,
    };
    if args.follow {
        let metrics = args.metrics_file.as_deref();
        return follow::follow(&node, &location, args.choice.timeout, metrics);
    }
    let record = match State::of(&node)? {
        State::Taken => return Err(RestoreError::NotEmpty(node.data)),
        _ => target::read_record(&node.data)?,
    };
    match record.whole.filter(|_| record.is_followed) {
        Some(complete) => local_finish::finish(&node, &location, complete, args),
        None => from_source(&node, &location, args),
    }
}

/// Copies what the folder lacks from the location that the command names, and finishes the folder.
fn from_source(node: &Node, location: &Location, args: &RestoreArgs) -> Result<(), RestoreError> {
    let mut retry_limit = RetryLimit::default();
    loop {
        match attempt(node, location, args, &mut retry_limit) {
            Ok(Attempt::Finished) => return Ok(()),
            Ok(Attempt::GenerationRemoved) => {}
            Err(RestoreError::Source(error))
                if error.is_removal()
                    && args.choice.generation.is_none()
                    && retry_limit.allows_retry(u64::MAX) => {}
            Err(error) => return Err(error),
        }
        args.format
            .note("A run has removed the generation meanwhile. Going on with the latest.");
    }
}

enum Attempt {
    Finished,
    /// The generation is gone, and the folder keeps what it has for the next one.
    GenerationRemoved,
}

fn attempt(
    node: &Node,
    location: &Location,
    args: &RestoreArgs,
    retry_limit: &mut RetryLimit,
) -> Result<Attempt, RestoreError> {
    let record = target::read_record(&node.data)?;
    let held = StandbyReader::open(
        location,
        args.choice.generation.as_ref(),
        Finished::AsGeneration,
    )?;
    let budget = match (record.is_followed, &held) {
        (true, _) => Budget::whole_disk,
        (false, Some(_)) => Budget::beside_node,
        (false, None) => Budget::unlimited,
    };
    // No lock for a standby: `backup --every` is still writing to the backup, and the finish reads
    // little.
    let access = if record.is_followed {
        Access::List
    } else {
        Access::Read
    };
    let work = |source: Source<'_>| {
        check_order(node, record, &source, args)?;
        let manifest = source.manifest().filter(|_| held.is_none());
        let earlier = Earlier::find(node, manifest.map(|it| (location, it)), args)?;
        let target = Target::lock(node, location.folder(), Some(args.choice.timeout))?;
        copy_and_finish(
            Standby::open(node, target, budget(node))?,
            node,
            (&source, &earlier),
            args,
            retry_limit,
        )
    };
    match &held {
        Some(held) => work(held.source()?),
        None => Source::with(location, &args.choice, access, work)?,
    }
}

/// Checks the request before a follower is stopped or a folder is created.
fn check_order(
    node: &Node,
    mut record: Record,
    source: &Source<'_>,
    args: &RestoreArgs,
) -> Result<(), RestoreError> {
    if args.accept_damage
        && let Origin::Node { path: copy, .. } = source.origin
    {
        return Err(RestoreError::NotBackup(copy.to_owned(), "--accept-damage"));
    }
    let mut findings = source.findings.iter();
    if let Some(finding) = findings.find(|finding| finding.severity != Severity::Bookkeeping) {
        return Err(RestoreError::unusable(source, finding));
    }
    check_generation(node, State::of(node)?, &record, source, args)?;
    if record.is_followed {
        record.roll_back_to_complete_if_wanted(source.manifest());
        history::check_metadata(&record, source, Direction::Either)?;
        if let Origin::Backup { manifest, later } = &source.origin {
            let own = record.whole.as_ref().map(CompleteGeneration::newest_known);
            check_loss(manifest, own.max(later.clone()), args)?;
        }
    }
    Ok(())
}

/// Refuses to finish a standby with another generation than the final one, since a resize must lose
/// nothing. `newest` has the name and the freeze of the newest generation that is known.
fn check_loss(
    wanted: &Manifest,
    newest: Option<(Generation, Option<String>)>,
    args: &RestoreArgs,
) -> Result<(), RestoreError> {
    let name = wanted.generation();
    match newest.filter(|(newest, freeze)| *newest > name && *freeze != wanted.freeze) {
        _ if args.accept_loss => Ok(()),
        Some((newest, Some(_))) => Err(RestoreError::BeforeFinal(name, newest)),
        Some((newest, None)) if wanted.is_final() => Err(RestoreError::Undone(name, newest)),
        _ => Ok(()),
    }
}

/// Only a standby is finished a second time. Its finish must name a generation, because the latest
/// may be another one at each node.
fn check_generation(
    node: &Node,
    state: State,
    record: &Record,
    source: &Source<'_>,
    args: &RestoreArgs,
) -> Result<(), RestoreError> {
    let latest = source.manifest().map(|manifest| manifest.generation());
    let latest = latest.map_or(String::new(), |name| format!("; the latest is {name}"));
    match (state, &args.choice.generation) {
        (State::Unused, named) if named.is_none() || !record.is_followed => {
            Err(RestoreError::NotEmpty(node.data.clone()))
        }
        (_, None) if record.is_followed => {
            Err(RestoreError::NeedsGeneration(node.data.clone(), latest))
        }
        _ => Ok(()),
    }
}

/// Runs the last round and the finish.
fn copy_and_finish(
    mut standby: Standby,
    node: &Node,
    (source, earlier): (&Source<'_>, &Earlier),
    args: &RestoreArgs,
    retry_limit: &mut RetryLimit,
) -> Result<Attempt, RestoreError> {
    let state = standby.target.state;
    check_generation(node, state, &standby.record, source, args)?;
    // An interrupted plain restore leaves no generation that has to be preserved.
    let is_kept = standby.record.is_followed;
    if is_kept {
        standby
            .record
            .roll_back_to_complete_if_wanted(source.manifest())
    } else {
        standby.record.whole = None
    }
    match history::check(&standby.target, &standby.record, source, Direction::Either) {
        Err(RestoreError::OtherHistory(_)) if !is_kept => {
            standby.record = Record {
                may_have_compressed: standby.record.may_have_compressed,
                ..Record::default()
            };
        }
        checked => checked?,
    }
    standby.record.id = earlier.folder_id().or(standby.record.id);
    standby.target.begin(node)?;
    let mut left_out = Vec::new();
    let mut accept = |finding: &Finding| {
        let is_accepted = match finding.severity {
            Severity::Tail | Severity::Unsynced => args.drop_damaged_tails,
            _ => args.accept_damage,
        };
        if is_accepted {
            let gap = finding.describe(&source.metadata.state);
            args.format.note(format_args!("left out: {gap}"));
            left_out.push(finding.clone());
        }
        is_accepted
    };
    let progress = |total| Progress::start("Restoring", total, words::bytes);
    let finished = standby
        .round(node, source, Run::Finish(&mut accept), progress)
        .and_then(|outcome| {
            let jumps = earlier.settle(source, &left_out, args);
            let written = finish::finish(&standby, node, source, outcome.contents, jumps.count)?;
            Ok((outcome.copied_bytes, jumps, written))
        });
    if let (Err(RestoreError::Removed(_)), None) = (&finished, &args.choice.generation) {
        let held = standby
            .record
            .all_segments()
            .map(|segment| segment.size)
            .sum();
        let wanted = source.manifest().map_or(0, Manifest::bytes);
        if retry_limit.allows_retry(wanted.saturating_sub(held)) {
            return Ok(Attempt::GenerationRemoved);
        }
    }
    if finished.is_err() {
        let _ = if is_kept {
            standby.target.restore_ownership()
        } else {
            standby.target.abandon()
        };
    }
    let (copied_bytes, jumps, written) = finished?;
    let report = Report {
        node,
        source,
        record: &standby.record,
        copied_bytes,
        left_out,
        jumps,
        written,
    };
    report.show()?;
    Ok(Attempt::Finished)
}
