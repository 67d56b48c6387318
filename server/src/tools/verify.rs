//! `biplane verify`: reads every byte of a stopped node's data folder, or of a backup, and lists
//! the damage. It changes nothing.

use std::ops::ControlFlow;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{ArgMatches, Args, FromArgMatches as _};

use super::progress::Progress;
use super::source::{Choice, Finding, Origin, Severity, Source, SourceError};
use super::store::Location;
use super::words;

/// Name of the subcommand.
pub const NAME: &str = "verify";

const INTACT: u8 = 0;
/// The directory could not be checked.
const FAILED: u8 = 1;
/// Not 2, with which a wrong command line ends.
const DAMAGED: u8 = 3;

#[derive(Debug, Args)]
struct VerifyArgs {
    /// Data folder of a stopped node, or directory or s3://BUCKET/PREFIX of a backup
    #[arg(value_name = "DIR")]
    directory: PathBuf,
    #[command(flatten)]
    choice: Choice,
}

/// The subcommand, to be added to [`crate::tools::cli::Cli`].
pub fn command() -> clap::Command {
    VerifyArgs::augment_args(clap::Command::new(NAME)).about(
        "Check a stopped node's data folder, or all generations of a backup, and list the damage. \
         Exit code 0: intact; 1: it cannot be checked; 3: damaged or incomplete",
    )
}

/// Runs the subcommand that [`command`] parsed.
pub fn run(matches: &ArgMatches) -> ExitCode {
    let args = VerifyArgs::from_arg_matches(matches).unwrap_or_else(|error| error.exit());
    ExitCode::from(verify_all(&args).unwrap_or_else(refuse))
}

/// Damage in any generation decides the exit code.
fn verify_all(args: &VerifyArgs) -> Result<u8, SourceError> {
    let mut worst = INTACT;
    Source::with_each(&Location::parse(&args.directory)?, &args.choice, |source| {
        let code = source.map_or_else(refuse, verify);
        worst = worst.max(code);
        match code {
            FAILED => ControlFlow::Break(()),
            _ => ControlFlow::Continue(()),
        }
    })?;
    Ok(worst)
}

fn refuse(error: SourceError) -> u8 {
    words::complain(&error);
    if error.is_damage() { DAMAGED } else { FAILED }
}

fn verify(source: Source<'_>) -> u8 {
    let specs = source.specs();
    let total = specs.iter().map(|it| source.partitions.bytes(it)).sum();
    let progress = Progress::start("Verifying", total, words::bytes);
    let (mut damaged, mut incomplete) = (0, 0);
    let mut report = |finding: &Finding| {
        let (label, count) = match finding.severity {
            Severity::Data | Severity::Tail | Severity::Bookkeeping => ("damaged", &mut damaged),
            Severity::Incomplete | Severity::Unread => ("incomplete", &mut incomplete),
        };
        *count += 1;
        progress.clear();
        let text = finding.describe(&source.metadata.state);
        words::say(format_args!("{label}: {text}"));
    };
    source.findings.iter().for_each(&mut report);
    for spec in &specs {
        for finding in source.partitions.check(spec, &progress) {
            if finding.severity == Severity::Unread {
                progress.clear();
                words::complain(format_args!("{}. The rest is not checked", finding.text));
                return FAILED;
            }
            report(&finding);
        }
    }
    progress.finish();

    let (title, total) = (&source.title, words::bytes(total));
    let partitions = words::counted(specs.len() as u64, "partition");
    if damaged + incomplete == 0 {
        words::say(format_args!(
            "The {title} is intact: {partitions}, {total}."
        ));
        return INTACT;
    }
    let problems = words::counted(damaged + incomplete, "problem");
    words::say(format_args!(
        "The {title} has {problems}; checked {partitions}, {total}."
    ));
    if (source.findings.iter()).any(|it| it.severity != Severity::Bookkeeping) {
        words::say("Only the partitions that the readable metadata names were checked.");
    }
    words::say(match (&source.origin, damaged) {
        (Origin::Backup { .. }, _) => {
            "Run `biplane backup` into it with --check-all, which copies the damaged files of the \
             latest generation again. `biplane restore --accept-damage` does without them."
        }
        (Origin::Node(_), 0) => "Start the node: it fetches the rest from its peers.",
        (Origin::Node(_), _) => {
            "In a cluster, start the node: it repairs itself from its peers when a poll or the \
             scrub meets the damage. To scrub now, set IGGY_PARTITION_SCRUB_INTERVAL=1s for that \
             start. If no node has a good copy, restore a backup, or accept the loss with \
             `biplane recover accept-damage STREAM/TOPIC/PARTITION`."
        }
    });
    DAMAGED
}
