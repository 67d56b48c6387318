//! `biplane verify`: reads every byte of a stopped node's data folder, a standby or a backup, and
//! lists the damage. It changes nothing.

mod report;

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;

use self::report::{Report, Summary};
use super::progress::Progress;
use super::restore::standby_reader::{Finished, StandbyReadError, StandbyReader};
use super::source::{Checked, Choice, Finding, Origin, Severity, Source, SourceError};
use super::store::Location;
use super::terminal::Format;
use super::words;

const INTACT: u8 = 0;
/// The directory could not be checked.
const FAILED: u8 = 1;
/// The exit code for damage. It is not 2, which means a wrong command line.
const DAMAGED: u8 = 3;

/// How often the generations of a backup are listed and checked. No intact file is read twice.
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
pub(super) struct VerifyArgs {
    /// Data folder of a stopped node or a standby, or directory or s3://BUCKET/PREFIX of a backup
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    choice: Choice,
    #[command(flatten)]
    format: Format,
}

pub(super) fn run(args: &VerifyArgs) -> ExitCode {
    let mut report = Report::new(args.format);
    let code = verify_all(args, &mut report).unwrap_or_else(|error| refuse(error, &mut report));
    if code != FAILED {
        report.finish(code == INTACT);
    }
    ExitCode::from(code)
}

/// Damage in any generation decides the exit code.
fn verify_all(args: &VerifyArgs, report: &mut Report) -> Result<u8, SourceError> {
    let location = Location::parse(&args.directory)?;
    if let Some(code) = verify_standby(&location, &args.choice, report) {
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
                Ok(source) => verify(source, REPAIR_BACKUP, at_removal, report),
                Err(error) if error.is_removal() => None,
                Err(error) => Some(refuse(error, report)),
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
        args.format
            .note("A run has removed a generation meanwhile. Going on with the latest.");
    }
    Ok(worst.unwrap_or_else(|| {
        words::complain("runs have removed each generation before it could be opened");
        FAILED
    }))
}

/// `None` unless the location is a standby.
fn verify_standby(location: &Location, choice: &Choice, report: &mut Report) -> Option<u8> {
    let held =
        StandbyReader::open(location, choice.generation.as_ref(), Finished::AsNode).transpose()?;
    let code = held.and_then(|held| {
        Ok(verify(held.source()?, REPAIR_STANDBY, AtRemoval::Fail, report).unwrap_or(FAILED))
    });
    Some(code.unwrap_or_else(|error: StandbyReadError| {
        report.error(&error, error.is_damage());
        if error.is_damage() { DAMAGED } else { FAILED }
    }))
}

fn refuse(error: SourceError, report: &mut Report) -> u8 {
    report.error(&error, error.is_damage());
    if error.is_damage() { DAMAGED } else { FAILED }
}

/// `repair` is the advice for a damaged generation. `None` means [`AtRemoval::Leave`].
fn verify(
    source: Source<'_>,
    repair: &str,
    at_removal: AtRemoval,
    report: &mut Report,
) -> Option<u8> {
    let specs = source.specs();
    let bytes = specs.iter().map(|it| source.partitions.bytes(it)).sum();
    let progress = Progress::start("Verifying", bytes, words::bytes);
    let mut problems = Vec::new();
    let mut found = |finding: Finding| {
        progress.clear();
        report.announce(&source, &finding);
        problems.push(finding);
    };
    source.findings.iter().cloned().for_each(&mut found);
    let mut skipped_files = 0;
    for spec in &specs {
        for finding in source.partitions.check(spec, &progress) {
            match (finding.severity, at_removal) {
                (Severity::Removed, AtRemoval::Skip) => skipped_files += 1,
                (Severity::Removed, AtRemoval::Leave) => {
                    progress.clear();
                    return None;
                }
                (Severity::Removed | Severity::Unread, _) => {
                    progress.clear();
                    let text = format!("{}. The rest is not checked", finding.text);
                    report.error(text, false);
                    return Some(FAILED);
                }
                _ => found(finding),
            }
        }
    }
    progress.finish();
    let is_intact = problems.is_empty();
    let summary = Summary {
        partitions: specs.len() as u64,
        bytes,
        skipped_files,
        advice: (!is_intact).then(|| advice(&source, &problems, repair)),
        problems,
    };
    report.add(&source, &summary);
    Some(if is_intact { INTACT } else { DAMAGED })
}

fn advice<'a>(source: &Source<'_>, problems: &[Finding], repair: &'a str) -> &'a str {
    let has = |severity| problems.iter().any(|problem| problem.severity == severity);
    if matches!(source.origin, Origin::Backup { .. }) {
        repair
    } else if has(Severity::Leftover) {
        "Copy the folder of the stopped node again with `rsync -a --delete DIR/ COPY/`, since \
         other old files may be left too. If this folder is no copy, start the node: it fetches \
         what it lacks from its peers."
    } else if has(Severity::Data) || has(Severity::Tail) || has(Severity::Bookkeeping) {
        "In a cluster, start the node: it repairs itself from its peers when a poll or the scrub \
         meets the damage. To scrub now, set IGGY_PARTITION_SCRUB_INTERVAL=1s for that start. If \
         no node has a good copy, restore a backup, or accept the loss with `biplane recover \
         accept-damage STREAM/TOPIC/PARTITION`."
    } else if has(Severity::Misplaced) {
        "No file is damaged. Follow the advice for each directory before you start the node."
    } else if has(Severity::Unsynced) {
        "No synced message is missing. The node starts on this folder, and skips those offsets. \
         `biplane restore --drop-damaged-tails` does the same."
    } else {
        "Start the node: it fetches the rest from its peers."
    }
}
