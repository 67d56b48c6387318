//! Prompts at the terminal, and the safe display of untrusted text.

use std::fmt::{Display, Write as _};
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Read as _};

use serde::Serialize;
use serde_json::Value;

use super::connect::{Cluster, Outcome};
use super::status::table::items;
use super::words;
use crate::driver::observe::{is_unprintable, printable};

/// Standard input may be a pipe of messages, so prompts use the terminal itself.
fn has_person() -> bool {
    io::stderr().is_terminal()
}

/// Reads a line from the terminal; `None` without one.
pub(super) fn ask(prompt: &str) -> Option<String> {
    let terminal = File::open("/dev/tty").ok().filter(|_| has_person())?;
    eprint!("{}", printable(prompt));
    let mut line = String::new();
    BufReader::new(terminal).read_line(&mut line).ok()?;
    Some(line.trim().to_owned()).filter(|line| !line.is_empty())
}

/// Like [`ask`], without an echo.
pub(super) fn ask_secret(prompt: &str) -> Option<String> {
    has_person().then(|| rpassword::prompt_password(printable(prompt)).ok())?
}

// A doc comment would become the help of each command that has this.
#[derive(clap::Args)]
pub(super) struct Consent {
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
}

impl Consent {
    /// Succeeds once the user has agreed to `action`.
    pub(super) fn require(&self, cluster: &Cluster, action: &str) -> Outcome<()> {
        if self.yes {
            return Ok(());
        }
        if !Self::can_be_asked() {
            return Err(format!("nothing was changed: pass --yes to {action}").into());
        }
        let answer =
            ask(&format!("{}. Really {action}? [y/N] ", cluster.title())).unwrap_or_default();
        match answer.to_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err("nothing was changed".into()),
        }
    }

    /// Like [`Self::require`], for an action on `seen`, the record at `path`. The record may be
    /// renamed or altered while the question waits, and an Apache Iggy primary does not check the
    /// incarnation of [`Cluster::change`].
    pub(super) fn require_for(
        &self,
        cluster: &Cluster,
        path: &str,
        seen: &Value,
        action: &str,
    ) -> Outcome<()> {
        const IDENTITY: [&str; 5] = ["id", "created_at", "name", "username", "partitions_count"];
        if self.yes {
            return Ok(());
        }
        self.require(cluster, action)?;
        // Deleting a stream must not delete a topic that the prompt did not count.
        let was_seen = |topic: &Value| {
            items(&seen["topics"]).any(|old| old["created_at"] == topic["created_at"])
        };
        let is_same = |now: &Value| {
            IDENTITY.iter().all(|key| now[key] == seen[key]) && items(&now["topics"]).all(was_seen)
        };
        match cluster.read(path) {
            Ok(now) if is_same(&now) => Ok(()),
            Err(error) if !error.has_status(404) => Err(error),
            _ => Err("nothing was changed: it was deleted or altered in the meantime".into()),
        }
    }

    fn can_be_asked() -> bool {
        has_person() && io::stdin().is_terminal()
    }
}

// The flag `--json`. A doc comment would become the help of each command that has this.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct Format {
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

impl Format {
    /// Prints a result as one JSON object, or as lines for people.
    pub(super) fn show(&self, result: &Value, lines: impl IntoIterator<Item = impl Display>) {
        if self.json {
            println!("{}", json(result));
        } else {
            lines.into_iter().for_each(words::say);
        }
    }

    /// Prints a line about the work in progress. With `--json` it goes to standard error, so that
    /// standard output has only JSON.
    pub(super) fn note(&self, line: impl Display) {
        if self.json {
            words::complain(line);
        } else {
            words::say(line);
        }
    }
}

/// JSON on one line, with escapes for all characters that a terminal would interpret.
pub(super) fn json(value: &impl Serialize) -> String {
    let text = serde_json::to_string(value).unwrap_or_default();
    if !text.contains(is_unprintable) {
        return text;
    }
    let escape = |letter: char| {
        if is_unprintable(letter) {
            format!("\\u{:04x}", u32::from(letter))
        } else {
            letter.to_string()
        }
    };
    text.chars().map(escape).collect()
}

/// Any bytes as one line of text. Tabs stay.
pub(super) fn shown(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        let cells: Vec<String> = chunk.valid().split('\t').map(printable).collect();
        text.push_str(&cells.join("\t"));
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}

/// How much of a line is read for a password, which is shorter.
const LINE_BYTES_MAX: u64 = 256;

/// A password from a prompt, or else from the next line of standard input.
pub(super) fn read_password(prompt: &str) -> Outcome<String> {
    let line = if io::stdin().is_terminal() {
        ask_secret(prompt)
    } else {
        io::stdin()
            .lock()
            .take(LINE_BYTES_MAX)
            .lines()
            .next()
            .and_then(Result::ok)
    };
    let fitting = line.filter(|line| (3..=100).contains(&line.len()));
    fitting.ok_or_else(|| "a password has 3 to 100 bytes".into())
}
