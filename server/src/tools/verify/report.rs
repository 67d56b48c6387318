//! The output of `biplane verify`: lines for people as the check goes on, or one JSON object at its
//! end.

use std::fmt::Display;

use serde_json::{Value, json};

use crate::tools::source::{Finding, Severity, Source};
use crate::tools::terminal::Format;
use crate::tools::words;

/// The result for one data folder or one generation.
pub(super) struct Summary<'a> {
    pub(super) partitions: u64,
    pub(super) bytes: u64,
    /// Files that later runs of the backup have removed during the check.
    pub(super) skipped_files: u64,
    pub(super) problems: Vec<Finding>,
    /// What to do about the problems, if there are any.
    pub(super) advice: Option<&'a str>,
}

pub(super) struct Report {
    format: Format,
    checked: Vec<Value>,
    problems: Vec<Value>,
}

impl Report {
    pub(super) fn new(format: Format) -> Self {
        Self {
            format,
            checked: Vec::new(),
            problems: Vec::new(),
        }
    }

    /// Prints a problem at once, because the check may go on for hours.
    pub(super) fn announce(&self, source: &Source<'_>, finding: &Finding) {
        let text = finding.describe(&source.metadata.state);
        let label = finding.severity.label();
        self.format.note(format_args!("{label}: {text}"));
    }

    /// Reports why a folder or a generation could not be checked to its end.
    pub(super) fn error(&mut self, error: impl Display, is_damage: bool) {
        words::complain(&error);
        let severity = if is_damage {
            Severity::Data
        } else {
            Severity::Unread
        };
        let mut problem = Finding::new(severity, None, error).to_json(None);
        problem["generation"] = Value::Null;
        self.problems.push(problem);
    }

    pub(super) fn add(&mut self, source: &Source<'_>, summary: &Summary<'_>) {
        if !self.format.json {
            return tell(source, summary);
        }
        let generation = json!(source.manifest().map(|it| it.generation().to_string()));
        for finding in &summary.problems {
            let mut problem = finding.to_json(Some(&source.metadata.state));
            problem["generation"] = generation.clone();
            self.problems.push(problem);
        }
        // A second pass over a backup that is being fed checks its generations again.
        self.checked.retain(|row| row["generation"] != generation);
        self.checked.push(json!({
            "source": source.title,
            "generation": generation,
            "intact": summary.problems.is_empty(),
            "partitions": summary.partitions,
            "bytes": summary.bytes,
            "skipped_files": summary.skipped_files,
            "advice": summary.advice,
        }));
    }

    pub(super) fn finish(self, is_intact: bool) {
        let result = json!({
            "intact": is_intact, "checked": self.checked, "problems": self.problems,
        });
        self.format.show(&result, None::<&str>);
    }
}

fn tell(source: &Source<'_>, summary: &Summary<'_>) {
    if summary.skipped_files > 0 {
        let files = words::counted(summary.skipped_files, "file");
        words::say(format_args!(
            "Left out {files} that later runs have removed."
        ));
    }
    let title = &source.title;
    let bytes = words::bytes(summary.bytes);
    let partitions = words::counted(summary.partitions, "partition");
    let Some(advice) = summary.advice else {
        return words::say(format_args!(
            "The {title} is intact: {partitions}, {bytes}."
        ));
    };
    let problems = words::counted(summary.problems.len() as u64, "problem");
    words::say(format_args!(
        "The {title} has {problems}; checked {partitions}, {bytes}."
    ));
    let may_hide_partitions =
        |it: &Finding| !matches!(it.severity, Severity::Bookkeeping | Severity::Leftover);
    if source.findings.iter().any(may_hide_partitions) {
        words::say("Only the partitions that the readable metadata names were checked.");
    }
    words::say(advice);
}
