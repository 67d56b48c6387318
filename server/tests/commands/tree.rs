//! Walks the whole tree of commands that the program's help shows, and checks these rules:
//!
//! - A command that ends by itself prints JSON with `--json`, or has a stated reason not to.
//! - Every command survives SIGHUP if it has inherited that signal as ignored, as under `nohup`.
//!   All but the servers survive an ignored SIGINT too.
//! - A command that destroys something says so in its help, its question and its result.
//! - A result that cannot be written fails every command but the servers. A closed pipe does not.
//! - Other users of the host can read no file that a command creates.
//!
//! Each command needs a line in [`examples`], so a new one fails here until it is classified. The
//! class is not taken on trust: an example that is said to end must end, and one after which
//! something is missing from the cluster must be marked as destructive.

mod examples;
mod help;
mod run;
mod scene;

use serde_json::Value;

use self::examples::{EXAMPLES, Example, Life, WITHOUT_JSON, is_server};
use self::help::Help;
use self::run::{Ending, Run, Sink};
use self::scene::{KINDS, Scene};
use crate::support::sample::sample;
use crate::tidy::{read, report, root};

/// Flags that make a command run on.
const ENDLESS_FLAGS: [&str; 3] = ["--follow", "--watch", "--every"];

fn mentions_destruction(text: &str) -> bool {
    const STEMS: [&str; 8] = [
        "delet", "purg", "remov", "lost", "loses", "give up", "end all", "ended",
    ];
    let text = text.to_lowercase();
    STEMS.iter().any(|stem| text.contains(stem))
}

fn examples_of(command: &Help) -> Vec<&'static Example> {
    let prefix = format!("{} ", command.name);
    let is_own = |example: &&Example| format!("{} ", example.line).starts_with(&prefix);
    EXAMPLES.iter().filter(is_own).collect()
}

/// What the help of a command contradicts in its examples, or lacks.
fn problems_of_help(command: &Help, manual: &str) -> Vec<String> {
    let examples = examples_of(command);
    if examples.is_empty() {
        return vec!["is not classified: add it to tree/examples.rs".to_owned()];
    }
    let mut problems = Vec::new();
    let ends = examples.iter().any(|it| !it.runs_on());
    let has_reason = WITHOUT_JSON.iter().any(|(name, _)| *name == command.name);
    match (command.flag("--json").is_some(), has_reason) {
        (false, false) if ends => problems.push("has no --json, and no stated reason".to_owned()),
        (true, true) => problems.push("has --json, and a reason not to".to_owned()),
        (false, true) if !manual.contains(&format!("`{}`", command.name)) => {
            problems.push("has no --json, and docs/commands.md does not say so".to_owned());
        }
        _ => {}
    }
    for flag in ENDLESS_FLAGS.iter().filter(|it| command.flag(it).is_some()) {
        if !examples.iter().any(|it| it.runs_on() && it.has(flag)) {
            problems.push(format!("has no example that runs on with {flag}"));
        }
    }
    if command.flag("--yes").is_some() && !examples.iter().any(|it| it.has("--yes")) {
        problems.push("can ask for consent, and has no example with --yes".to_owned());
    }
    if mentions_destruction(&command.summary) && !examples.iter().any(|it| it.destroys) {
        problems.push("destroys something by its help, and by none of its examples".to_owned());
    }
    for example in examples.iter().filter(|it| it.destroys) {
        let mut flags = example
            .line
            .split(' ')
            .filter_map(|word| command.flag(word));
        if !mentions_destruction(&command.summary) && !flags.any(mentions_destruction) {
            let line = example.line;
            problems.push(format!("does not say in its help what `{line}` destroys"));
        }
    }
    problems
}

#[test]
fn every_command_is_classified_as_its_help_describes_it() {
    let commands = Help::of_all_commands();
    let manual = read(&root().join("docs/commands.md"));
    let mut problems = Vec::new();
    for command in &commands {
        let own = problems_of_help(command, &manual).into_iter();
        problems.extend(own.map(|problem| format!("`{}` {problem}", command.name)));
    }
    let known = Vec::from_iter(commands.iter().flat_map(examples_of).map(|it| it.line));
    let stale = EXAMPLES.iter().filter(|it| !known.contains(&it.line));
    problems.extend(stale.map(|it| format!("`{}` is no command", it.line)));
    report(&problems);
}

/// What to append to a command line for JSON on standard output, if the command can print that.
fn json_flag(command: &Help) -> &'static str {
    match command.flag("--json") {
        None => "",
        Some(help) if help.starts_with('<') => " --json -",
        Some(_) => " --json",
    }
}

/// Runs an example with `--json`, if the command has that flag.
fn check_json(scene: &mut Scene, command: &Help, example: &Example) -> Result<(), String> {
    let flag = json_flag(command);
    let (run, lost) = scene.run(&format!("{}{flag}", example.line), example.life, Sink::File);
    run.check_success()?;
    if !example.destroys && !lost.is_empty() {
        return Err(format!(
            "is not marked as destructive, and destroys {lost:?}"
        ));
    }
    let values = serde_json::Deserializer::from_str(&run.stdout).into_iter::<Value>();
    match values.collect::<Result<Vec<_>, _>>() {
        _ if flag.is_empty() => Ok(()),
        Ok(values) if !values.is_empty() => Ok(()),
        _ => Err(format!("does not print only JSON: {}", run.stdout)),
    }
}

/// A command that runs on must do so through all signals, with all of its processes.
fn check_survival(run: &Run) -> Result<(), String> {
    match run.ending {
        Ending::RunsOn { lost_processes: 0 } => Ok(()),
        Ending::RunsOn { lost_processes } => Err(format!(
            "loses {lost_processes} of its processes at an ignored signal"
        )),
        Ending::Exited(status) => Err(format!(
            "does not survive an ignored signal ({status}): {}",
            run.said()
        )),
    }
}

/// Without `--yes` and a terminal, a command that has that flag refuses with the words of its
/// question.
fn check_destruction(scene: &mut Scene, example: &Example) -> Result<(), String> {
    let mut lines = vec![example.line.replace(" --yes", ""), example.line.to_owned()];
    lines.dedup();
    for line in lines {
        let (run, lost) = scene.run(&line, example.life, Sink::File);
        if line == example.line {
            run.check_success()?;
        } else if run.check_success().is_ok() || !lost.is_empty() {
            return Err(format!("acts without --yes: {}", run.said()));
        }
        let said = run.said().to_lowercase();
        let is_lost = |kind: &&str| lost.iter().any(|thing| thing.starts_with(kind));
        let kind = KINDS.into_iter().find(is_lost);
        if !mentions_destruction(&said) || kind.is_some_and(|kind| !said.contains(kind)) {
            return Err(format!("does not say that it destroys {lost:?}: {said}"));
        }
    }
    Ok(())
}

/// The examples of a command stay together, because one may undo another.
fn check_behavior(quarter: usize) {
    let mut scene = Scene::new();
    let mut problems = Vec::new();
    for command in Help::of_all_commands().into_iter().skip(quarter).step_by(4) {
        for example in examples_of(&command) {
            let mut results = Vec::new();
            match example.life {
                Life::Ends => {
                    results.push(check_json(&mut scene, &command, example));
                    results.extend(
                        example
                            .destroys
                            .then(|| check_destruction(&mut scene, example)),
                    );
                }
                Life::RunsOn { .. } => {
                    let (run, lost) = scene.run(example.line, example.life, Sink::File);
                    results.push(check_survival(&run));
                    if !example.destroys && !lost.is_empty() {
                        results.push(Err(format!("destroys {lost:?}")));
                    }
                    if example.destroys && !mentions_destruction(&run.said()) {
                        results.push(Err("does not say what it destroys".to_owned()));
                    }
                }
                Life::EndsAfterMinutes => {}
            }
            let failures = results.into_iter().filter_map(Result::err);
            problems.extend(failures.map(|problem| format!("`{}` {problem}", example.line)));
        }
    }
    report(&problems);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_first_quarter_of_the_commands_behaves_as_classified() {
    check_behavior(0);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_second_quarter_of_the_commands_behaves_as_classified() {
    check_behavior(1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_third_quarter_of_the_commands_behaves_as_classified() {
    check_behavior(2);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_fourth_quarter_of_the_commands_behaves_as_classified() {
    check_behavior(3);
}

/// A command that runs on may print nothing until it is stopped.
fn has_result(scene: &mut Scene, example: &Example) -> bool {
    match example.life {
        Life::Ends => true,
        Life::EndsAfterMinutes => false,
        Life::RunsOn { .. } => {
            let (run, _) = scene.run(example.line, example.life, Sink::File);
            !run.stdout.is_empty()
        }
    }
}

/// A command that runs on must end too.
fn check_full_disk(scene: &mut Scene, line: &str) -> Result<(), String> {
    let (run, _) = scene.run(line, Life::Ends, Sink::FullDisk);
    let said = run.said();
    match run.ending {
        Ending::Exited(status) if status.code() == Some(1) && said.contains("cannot write") => {
            Ok(())
        }
        _ => Err(format!("does not fail at a full disk: {said}")),
    }
}

#[test]
#[ignore = "sampled: scripts/test-thorough"]
fn every_command_fails_if_its_result_cannot_be_written() {
    let mut scene = Scene::new();
    let mut problems = Vec::new();
    for command in sample(9, Help::of_all_commands()) {
        for example in examples_of(&command) {
            if is_server(example.line) || !has_result(&mut scene, example) {
                continue;
            }
            let mut lines =
                Vec::from(["", json_flag(&command)].map(|it| format!("{}{it}", example.line)));
            lines.dedup();
            for line in lines {
                let mut results = vec![check_full_disk(&mut scene, &line)];
                if !example.runs_on() {
                    let (run, _) = scene.run(&line, example.life, Sink::ClosedPipe);
                    results.push(
                        run.check_success()
                            .map_err(|it| format!("at a closed pipe {it}")),
                    );
                }
                let failures = results.into_iter().filter_map(Result::err);
                problems.extend(failures.map(|problem| format!("`{line}` {problem}")));
            }
        }
    }
    report(&problems);
}
