//! The tree of commands, as the program under test describes it.

use std::process::Command;

use crate::commands::site::printed;
use crate::support::server;

/// The help of a command that has no subcommands.
pub(super) struct Help {
    /// Such as `topic delete`.
    pub(super) name: String,
    pub(super) summary: String,
    /// Each flag, and what follows it: its value in angle brackets, and its description.
    flags: Vec<(String, String)>,
}

fn output_of(words: &str) -> String {
    let mut program = Command::new(server::program_under_test());
    printed(program.args(words.split(' ')).output().unwrap())
}

fn on_one_line(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

impl Help {
    /// The front page of the help is written by hand, so the top level comes from the completion
    /// script, which is generated.
    pub(super) fn of_all_commands() -> Vec<Self> {
        let script = output_of("completions bash");
        let names = script
            .lines()
            .filter_map(|line| line.trim().strip_prefix("biplane,")?.strip_suffix(')'));
        let names = names.filter(|name| *name != "help");
        names.flat_map(Self::below).collect()
    }

    fn below(name: &str) -> Vec<Self> {
        let text = output_of(&format!("{name} --help"));
        let Some((_, list)) = text.split_once("\nCommands:\n") else {
            return vec![Self::parse(name, &text)];
        };
        // A line that continues a description is indented further, and so has no first word.
        let lines = list.lines().map_while(|line| line.strip_prefix("  "));
        let children = lines.filter_map(|line| line.split(' ').next());
        children
            .filter(|child| !["", "help"].contains(child))
            .flat_map(|child| Self::below(&format!("{name} {child}")))
            .collect()
    }

    fn parse(name: &str, text: &str) -> Self {
        let (summary, rest) = text.split_once("Usage:").expect("a usage line");
        let mut flags: Vec<(String, String)> = Vec::new();
        for line in rest.lines() {
            // A long flag begins in the seventh column, after the place of a short one.
            let is_flag = line.starts_with("  -") || line.starts_with("      --");
            match line.get(6..).filter(|_| is_flag) {
                Some(entry) => {
                    let (flag, help) = entry.split_once(' ').unwrap_or((entry, ""));
                    flags.push((flag.to_owned(), on_one_line(help)));
                }
                None => {
                    if let Some((_, help)) = flags.last_mut() {
                        *help = on_one_line(&format!("{help} {line}"));
                    }
                }
            }
        }
        Self {
            name: name.to_owned(),
            summary: on_one_line(summary),
            flags,
        }
    }

    pub(super) fn flag(&self, name: &str) -> Option<&str> {
        let found = self.flags.iter().find(|(flag, _)| flag == name);
        found.map(|(_, help)| help.as_str())
    }
}
