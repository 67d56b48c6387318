//! `biplane config`: a file's problems, all of them, and a file to begin with.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::config::{Config, ConfigError, Place, Problem, Variables, example, read_file};
use crate::driver::net::tls::{Findings, TlsError};
use crate::tools::config_path::{self, PathArgs};
use crate::tools::terminal::Format;
use crate::tools::words::counted;

#[derive(Subcommand)]
pub(super) enum ConfigCommand {
    /// Explain every problem of a file, with environment overrides applied
    Check(CheckArgs),
    /// Print a file with every key, its default and what it is for
    Example,
    /// Print the data folder that `serve` takes without --data
    Path(PathArgs),
}

#[derive(Args)]
pub(super) struct CheckArgs {
    /// The file
    file: PathBuf,
    /// Exit with 1 after a warning too
    #[arg(long)]
    strict: bool,
    #[command(flatten)]
    format: Format,
}

pub(super) fn run(command: &ConfigCommand) -> ExitCode {
    match command {
        ConfigCommand::Check(args) => check(args),
        ConfigCommand::Example => {
            print!("{}", example());
            ExitCode::SUCCESS
        }
        ConfigCommand::Path(args) => config_path::run(args),
    }
}

/// A file with problems, or one that cannot be read, ends with status 1.
fn check(args: &CheckArgs) -> ExitCode {
    let report = match Report::of(&args.file) {
        Ok(report) => report,
        Err(error) => {
            eprintln!("biplane: {error}");
            return ExitCode::FAILURE;
        }
    };
    let passes = report.problem_count() == 0 && (report.warnings.is_empty() || !args.strict);
    args.format.show(&report.json(passes), report.lines());
    if passes {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// What the check of one file has found.
struct Report {
    file: PathBuf,
    /// Of the settings, in the order of the file.
    problems: Vec<Problem>,
    certificate_problems: Vec<TlsError>,
    warnings: Vec<String>,
}

impl Report {
    fn of(file: &Path) -> Result<Self, ConfigError> {
        let variables = Variables::of_process()?;
        let checked = Config::check_file(Some(file), &read_file(file)?, &variables);
        let mut problems = checked.problems;
        let refusals = checked.config.iter().flat_map(Config::refusals);
        problems.extend(refusals.map(|refusal| refusal.problem));
        problems.sort_by_key(|problem| line_of(problem).unwrap_or(usize::MAX));
        let files = checked.config.as_ref().map(Findings::of);
        let files = files.unwrap_or_default();
        let mut warnings = Vec::from_iter(files.warnings.iter().map(TlsError::to_string));
        let of_settings = checked.config.into_iter().flat_map(|it| it.warnings);
        warnings.extend(of_settings.map(|it| it.message));
        Ok(Self {
            file: file.to_owned(),
            problems,
            certificate_problems: files.problems,
            warnings,
        })
    }

    fn problem_count(&self) -> usize {
        self.problems.len() + self.certificate_problems.len()
    }

    fn lines(&self) -> impl Iterator<Item = String> {
        let summary = match (self.problem_count(), self.warnings.len()) {
            (0, 0) => "no problem".to_owned(),
            (0, warnings) => counted(warnings as u64, "warning"),
            (problems, _) => counted(problems as u64, "problem"),
        };
        let problems = self.problems.iter().map(Problem::to_string);
        problems
            .chain(self.certificate_problems.iter().map(TlsError::to_string))
            .chain(self.warnings.iter().map(|it| format!("warning: {it}")))
            .chain([summary])
            .map(|line| format!("{}: {line}", self.file.display()))
    }

    fn json(&self, passes: bool) -> Value {
        let of_settings = self.problems.iter().map(|problem| {
            let variable = match &problem.place {
                Place::Variable(name) => Some(name),
                _ => None,
            };
            json!({
                "message": problem.to_string(),
                "key": Some(&problem.key).filter(|key| !key.is_empty()),
                "line": line_of(problem),
                "variable": variable,
            })
        });
        let of_files = self.certificate_problems.iter().map(|problem| {
            json!({ "message": problem.to_string(), "key": null, "line": null, "variable": null })
        });
        let warnings = self.warnings.iter().map(|it| json!({ "message": it }));
        json!({
            "file": self.file.to_string_lossy(),
            "ok": passes,
            "problems": Vec::from_iter(of_settings.chain(of_files)),
            "warnings": Vec::from_iter(warnings),
            // For upgrade steps, of which there are none. Scripts read the field.
            "notes": [],
        })
    }
}

fn line_of(problem: &Problem) -> Option<usize> {
    match problem.place {
        Place::Line(line) => Some(line),
        _ => None,
    }
}
