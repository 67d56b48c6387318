//! Where the results of `biplane bench` go: text to standard output, and JSON to the file that
//! `--json` names.

use std::path::{Path, PathBuf};

use clap::{Arg, ArgMatches, Command, value_parser};
use serde::Serialize;

use super::{BenchError, write};

const JSON: &str = "json";

/// Adds `--json` to a subcommand whose arguments are a public, exhaustive struct without it.
pub(super) fn with_json(command: Command) -> Command {
    let arg = Arg::new(JSON).long(JSON).value_name("FILE");
    let help = "Write all figures as JSON to this file; `-` is standard output";
    command.arg(arg.value_parser(value_parser!(PathBuf)).help(help))
}

#[derive(Clone, Copy, Default)]
pub(super) struct Output<'a> {
    json: Option<&'a Path>,
}

impl<'a> Output<'a> {
    pub(super) fn new(json: Option<&'a Path>) -> Self {
        Self { json }
    }

    /// As the arguments of `bench` ask.
    pub(super) fn of(bench: &'a ArgMatches) -> Self {
        let subcommand = bench.subcommand();
        let json = subcommand.and_then(|(_, it)| it.try_get_one::<PathBuf>(JSON).ok()?);
        Self::new(json.map(PathBuf::as_path))
    }

    fn prints_json(self) -> bool {
        self.json == Some(Path::new("-"))
    }

    /// Prints `text`, unless standard output is reserved for JSON.
    pub(super) fn text(self, text: &str) {
        if !self.prints_json() {
            print!("{text}");
        }
    }

    /// Writes the JSON, if it is wanted.
    pub(super) fn figures(self, figures: &impl Serialize) -> Result<(), BenchError> {
        let Some(path) = self.json else {
            return Ok(());
        };
        let json = serde_json::to_string_pretty(figures)
            .map_err(|error| BenchError::Options(error.to_string()))?;
        if self.prints_json() {
            println!("{json}");
            return Ok(());
        }
        write(path, &json)
    }
}
