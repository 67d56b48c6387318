//! Where the results of `biplane bench` go: text to standard output, and JSON to the file that
//! `--json` names.

use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;

use super::{BenchError, write};

/// The arguments of a subcommand, followed by `--json`.
#[derive(Debug, Args)]
pub(in crate::tools) struct WithOutput<T: Args> {
    #[command(flatten)]
    pub(super) args: T,
    /// Write all figures as JSON to this file; `-` is standard output
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

impl<T: Args> WithOutput<T> {
    pub(super) fn output(&self) -> Output<'_> {
        Output::new(self.json.as_deref())
    }
}

#[derive(Clone, Copy)]
pub(super) struct Output<'a> {
    json: Option<&'a Path>,
}

impl<'a> Output<'a> {
    pub(super) fn new(json: Option<&'a Path>) -> Self {
        Self { json }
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
