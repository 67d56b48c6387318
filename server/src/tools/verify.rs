//! `biplane verify`: reads every byte of a stopped node's data folder, a standby or a backup, and
//! lists the damage. It changes nothing.

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{ArgMatches, Args, FromArgMatches as _};

use super::progress::Progress;
use super::restore::held::{Finished, StandbyReadError, StandbyReader};
use super::source::{Checked, Choice, Finding, Origin, Severity, Source, SourceError};
use super::store::Location;
use super::words;

/// Name of the subcommand.
pub const NAME: &str = "verify";

const INTACT: u8 = 0;
/// The directory could not be checked.
const FAILED: u8 = 1;
/// Not 2, with which a wrong command line ends.
const DAMAGED: u8 = 3;

/// Times that the generations of a backup are listed and checked. No intact file is read twice.
const PASSES_MAX: usize = 2;

/// What a check does at messages that a run has removed meanwhile.
#[derive(Clone, Copy)]
enum AtRemoval {
    Fail,
    /// The check leaves the generation without a result, and another pass follows.
    Leave,
    /// It checks the rest, so that it ends however fast retention is.
    Skip,
}

const REPAIR_BACKUP: &str = "Run `biplane backup` into it with --check-all, which copies the \
    damaged files of the latest generation again. `biplane restore --accept-damage` does without \
    them.";
const REPAIR_STANDBY: &str = "`biplane restore --follow` copies damaged files from the backup \
    again when its scrub meets them. To scrub now, restart it with IGGY_PARTITION_SCRUB_RATE=1GiB. \
    Without the backup, restore another standby into an empty folder.";

#[derive(Debug, Args)]
struct VerifyArgs {
    /// Data folder of a stopped node or a standby, or directory or s3://BUCKET/PREFIX of a backup
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    choice: Choice,
}

/// The subcommand, to be added to [`crate::tools::cli::Cli`].
pub fn command() -> clap::Command {
    VerifyArgs::augment_args(clap::Command::new(NAME)).about(
        "Check a stopped node's data folder, a standby, or all generations of a backup, and list \
         the damage. Exit code 0: intact; 1: it cannot be checked; 3: damaged or incomplete",
    )
}

/// Runs the subcommand that [`command`] parsed.
pub fn run(matches: &ArgMatches) -> ExitCode {
    let args = VerifyArgs::from_arg_matches(matches).unwrap_or_else(|error| error.exit());
    ExitCode::from(verify_all(&args).unwrap_or_else(refuse))
}

/// Damage in any generation decides the exit code.
fn verify_all(args: &VerifyArgs) -> Result<u8, SourceError> {
    let location = Location::parse(&args.directory)?;
    if let Some(code) = verify_standby(&location, &args.choice) {
        return Ok(code);
    }
    let checked = Checked::default();
    let mut worst = None;
    for pass in 1..=PASSES_MAX {
        let at_removal = match (&args.choice.generation, pass) {
            (Some(_), _) => AtRemoval::Fail,
            (None, PASSES_MAX) => AtRemoval::Skip,
            (None, _) => AtRemoval::Leave,
        };
        let mut is_outlasted = false;
        Source::with_each(&location, &args.choice, &checked, |source| {
            let code = match source {
                Ok(source) => verify(source, REPAIR_BACKUP, at_removal),
                Err(error) if error.is_removal() => None,
                Err(error) => Some(refuse(error)),
            };
            is_outlasted |= code.is_none();
            worst = worst.max(code);
            match code {
                Some(FAILED) => ControlFlow::Break(()),
                _ => ControlFlow::Continue(()),
            }
        })?;
        if !is_outlasted || worst > Some(INTACT) || pass == PASSES_MAX {
            break;
        }
        words::say("A run has removed a generation meanwhile. Going on with the latest.");
    }
    Ok(worst.unwrap_or_else(|| {
        words::complain("runs have removed each generation before it could be opened");
        FAILED
    }))
}

/// `None` unless the place is a standby.
fn verify_standby(location: &Location, choice: &Choice) -> Option<u8> {
    let held =
        StandbyReader::open(location, choice.generation.as_ref(), Finished::AsNode).transpose()?;
    let code = held.and_then(|held| {
        Ok(verify(held.source()?, REPAIR_STANDBY, AtRemoval::Fail).unwrap_or(FAILED))
    });
    Some(code.unwrap_or_else(|error: StandbyReadError| {
        words::complain(&error);
        if error.is_damage() { DAMAGED } else { FAILED }
    }))
}

fn refuse(error: SourceError) -> u8 {
    words::complain(&error);
    if error.is_damage() { DAMAGED } else { FAILED }
}

/// `repair` is the advice for a damaged generation. `None` means [`AtRemoval::Leave`].
fn verify(source: Source<'_>, repair: &str, at_removal: AtRemoval) -> Option<u8> {
    let specs = source.specs();
    let total = specs.iter().map(|it| source.partitions.bytes(it)).sum();
    let progress = Progress::start("Verifying", total, words::bytes);
    let mut damaged = 0;
    let mut incomplete = 0;
    let mut misplaced = 0;
    let mut report = |finding: &Finding| {
        let (label, count) = match finding.severity {
            Severity::Data | Severity::Tail | Severity::Bookkeeping => ("damaged", &mut damaged),
            Severity::Misplaced => ("misplaced", &mut misplaced),
            Severity::Incomplete | Severity::Unread | Severity::Removed => {
                ("incomplete", &mut incomplete)
            }
        };
        *count += 1;
        progress.clear();
        let text = finding.describe(&source.metadata.state);
        words::say(format_args!("{label}: {text}"));
    };
    source.findings.iter().for_each(&mut report);
    let mut skipped = 0;
    for spec in &specs {
        for finding in source.partitions.check(spec, &progress) {
            match (finding.severity, at_removal) {
                (Severity::Removed, AtRemoval::Skip) => skipped += 1,
                (Severity::Removed, AtRemoval::Leave) => {
                    progress.clear();
                    return None;
                }
                (Severity::Removed | Severity::Unread, _) => {
                    progress.clear();
                    words::complain(format_args!("{}. The rest is not checked", finding.text));
                    return Some(FAILED);
                }
                _ => report(&finding),
            }
        }
    }
    progress.finish();
    if skipped > 0 {
        let files = words::counted(skipped, "file");
        words::say(format_args!(
            "Left out {files} that later runs have removed."
        ));
    }

    let (title, total) = (&source.title, words::bytes(total));
    let partitions = words::counted(specs.len() as u64, "partition");
    let problems = damaged + incomplete + misplaced;
    if problems == 0 {
        words::say(format_args!(
            "The {title} is intact: {partitions}, {total}."
        ));
        return Some(INTACT);
    }
    let problems = words::counted(problems, "problem");
    words::say(format_args!(
        "The {title} has {problems}; checked {partitions}, {total}."
    ));
    if (source.findings.iter()).any(|it| it.severity != Severity::Bookkeeping) {
        words::say("Only the partitions that the readable metadata names were checked.");
    }
    words::say(match (&source.origin, damaged) {
        (Origin::Backup { .. }, _) => repair,
        (Origin::Node(_), 0) if misplaced > 0 => {
            "No file is damaged. Follow the advice for each directory before you start the node."
        }
        (Origin::Node(_), 0) => "Start the node: it fetches the rest from its peers.",
        (Origin::Node(_), _) => {
            "In a cluster, start the node: it repairs itself from its peers when a poll or the \
             scrub meets the damage. To scrub now, set IGGY_PARTITION_SCRUB_INTERVAL=1s for that \
             start. If no node has a good copy, restore a backup, or accept the loss with \
             `biplane recover accept-damage STREAM/TOPIC/PARTITION`."
        }
    });
    Some(DAMAGED)
}
