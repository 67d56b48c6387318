//! `biplane apply` and `biplane export`: streams, topics, groups and rights as a TOML file.
//!
//! ```text
//!   file ─► Declaration ─┬─► Plan ─► each Change in turn
//!   cluster ─► Inventory ─┘
//! ```
//!
//! Planning finds every refusal that can be known in advance, so a wrong file changes nothing.
//! There is no transaction and no stored state: after an interruption, the next run plans the rest.

mod change;
pub(in crate::tools) mod export;
mod file;
mod inventory;
mod plan;
mod settings;
mod source;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use serde_json::json;

use self::change::Executor;
use self::file::Declaration;
use self::plan::Plan;
use self::source::{Problem, Source};
use super::Common;
use crate::tools::connect::{Cluster, Error, Outcome};
use crate::tools::terminal::{Consent, Format};
use crate::tools::words;

/// The exit code of a dry run that finds a difference.
const DIFFERS: u8 = 3;
/// The most problems, and the most unlisted objects, that are named as text.
const NAMED_MAX: usize = 20;

#[derive(Args)]
pub(in crate::tools) struct ApplyArgs {
    /// A TOML file such as `biplane export` prints, or - for standard input
    file: PathBuf,
    /// Only show the changes. Exit code 0: there are none; 3: there are some; 1: failed
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    common: Common,
}

pub(in crate::tools) fn run(args: &ApplyArgs) -> ExitCode {
    apply(args).unwrap_or_else(|error| words::exit_code(Err(error)))
}

fn apply(args: &ApplyArgs) -> Outcome<ExitCode> {
    let source = Source::read(&args.file)?;
    let declaration = Declaration::parse(&source).map_err(|found| refusal(&source, &found))?;
    let cluster = args.common.connect()?;
    let make_plan = || -> Outcome<Plan> {
        let mut plan = Plan::make(&cluster, &declaration)?;
        // A user who may only read can still check for differences.
        if !args.dry_run {
            plan.refusals.append(&mut plan.missing_rights);
        }
        match plan.refusals[..] {
            [] => Ok(plan),
            _ => Err(refusal(&source, &plan.refusals)),
        }
    };
    let mut plan = make_plan()?;
    name_problems(&source, &plan.missing_rights);
    plan.warnings.iter().for_each(words::complain);
    let format = Format {
        json: args.common.json,
    };
    let needs_consent = !args.dry_run && plan.changes.iter().any(|it| !it.risks.is_empty());
    if !format.json || needs_consent {
        plan_lines(&plan).iter().for_each(|line| format.note(line));
    }
    let count = words::counted(plan.changes.len() as u64, "change");
    if needs_consent {
        let action = format!("make {count}, with the effects that are marked \"!\"");
        args.consent.require(&cluster, &action)?;
        let latest = make_plan()?;
        if !latest.has_same_changes(&plan) {
            return Err("nothing was changed: the cluster was altered in the meantime".into());
        }
        plan = latest;
    }
    let (made, outcome) = if args.dry_run {
        (0, Ok(()))
    } else {
        execute(&cluster, &plan)
    };
    let summary = match &outcome {
        Err(_) => None,
        Ok(()) if plan.changes.is_empty() => Some("The cluster matches the file.".to_owned()),
        Ok(()) if args.dry_run => Some(format!("The file needs {count}. Nothing was changed.")),
        Ok(()) => Some(format!("Made {count}.")),
    };
    let result = json!({ "changes": plan.changes, "made": made, "unlisted": plan.unlisted });
    format.show(&result, summary);
    outcome?;
    Ok(if args.dry_run && !plan.changes.is_empty() {
        ExitCode::from(DIFFERS)
    } else {
        ExitCode::SUCCESS
    })
}

/// Makes the changes up to the first that fails, and returns how many it has made.
fn execute(cluster: &Cluster, plan: &Plan) -> (usize, Outcome<()>) {
    let mut executor = Executor::new(cluster);
    for (made, change) in plan.changes.iter().enumerate() {
        if let Err(error) = executor.make(change) {
            let all = words::counted(plan.changes.len() as u64, "change");
            let error = format!(
                "cannot {change}: {error}. Made {made} of {all}; run the command again for the rest"
            );
            return (made, Err(error.into()));
        }
    }
    // Conversions can take long, so the other changes do not wait for them.
    let wait = |change| {
        let waited = executor.wait(change);
        waited.map_err(|error| format!("cannot {change}: {error}").into())
    };
    (plan.changes.len(), plan.changes.iter().try_for_each(wait))
}

fn plan_lines(plan: &Plan) -> Vec<String> {
    let mut lines = Vec::from_iter(plan.changes.iter().flat_map(|change| change.lines()));
    let named = plan.unlisted.iter().take(NAMED_MAX);
    lines.extend(named.map(|subject| format!("keep {subject}, which is not in the file")));
    if let more @ 1.. = plan.unlisted.len().saturating_sub(NAMED_MAX) {
        lines.push(format!("keep {more} more; --json names them all"));
    }
    lines
}

/// Prints the problems in the order of their lines.
fn name_problems(source: &Source, problems: &[Problem]) {
    let mut problems = Vec::from_iter(problems);
    problems.sort_by_key(|problem| problem.line);
    for Problem { line, cause } in problems.iter().take(NAMED_MAX) {
        words::complain(format_args!("{}, line {line}: {cause}", source.name));
    }
    if let more @ 1.. = problems.len().saturating_sub(NAMED_MAX) {
        words::complain(format_args!("and {more} more"));
    }
}

/// Prints the problems, and returns the command's error.
fn refusal(source: &Source, problems: &[Problem]) -> Error {
    name_problems(source, problems);
    "nothing was changed".into()
}
