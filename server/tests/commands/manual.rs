//! The first screen of the README and the commands of Getting started, run as printed. So
//! do the command lines of the released manuals.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use super::site::{assert_fails, isolate, printed};
use crate::support::background::KillOnDrop;
use crate::support::deployment::LIMIT;
use crate::support::dev_cluster::processes_with;
use crate::support::ports::HeldPorts;
use crate::support::{TestFolder, server, wait_until};
use crate::tidy::{read, root};

/// The lines of the shell blocks of a text that run `biplane`.
fn commands(text: &str) -> Vec<&str> {
    let blocks = text
        .split("```sh\n")
        .skip(1)
        .map(|it| it.split("```").next().unwrap());
    let runs = |line: &&str| line.starts_with("biplane ") || line.contains("| biplane ");
    blocks.flat_map(str::lines).filter(runs).collect()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn three_commands_lead_from_nothing_to_a_message() {
    let (readme, folder) = (read(&root().join("README.md")), TestFolder::new());
    let [start, send, receive] = commands(readme.split("\n## ").next().unwrap())[..] else {
        panic!("the first screen has not three commands");
    };
    // The one difference: `biplane dev` takes free ports.
    let shape = [0, 100, 200, 300, 1000].map(|it| [it, it + 1, it + 2]);
    let port = HeldPorts::shaped(shape.as_flattened()).ports[0];
    let (shim, program) = (folder.path().join("biplane"), env!("CARGO_BIN_EXE_biplane"));
    let text = format!(
        "#!/bin/sh\n[ \"$1\" != dev ] || set -- \"$@\" --base-port {port}\n\
         exec '{program}' \"$@\"\n"
    );
    // A file that this process has open for writing could be inherited, and not be executed.
    std::fs::write(folder.path().join("text"), text).unwrap();
    let copied = Command::new("cp")
        .arg(folder.path().join("text"))
        .arg(&shim)
        .status();
    assert!(copied.unwrap().success());
    std::fs::set_permissions(&shim, std::fs::Permissions::from_mode(0o755)).unwrap();
    let home = folder.path().join("home");
    let shell = |line: &str, place: &Path| {
        let path = format!(
            "{}:{}",
            folder.path().display(),
            std::env::var("PATH").unwrap()
        );
        let mut command = Command::new("sh");
        isolate(&mut command, &home)
            .args(["-c", line])
            .env("PATH", path)
            .current_dir(place);
        command
    };
    let run = |line| shell(line, &home).output().unwrap();

    let mut dev = shell(&format!("exec {start}"), folder.path());
    let dev = KillOnDrop(dev.stdout(Stdio::null()).spawn().unwrap());
    // The next command need not wait until the cluster is ready.
    let note = home.join(format!("dev/{}", port + 200));
    wait_until("its note", LIMIT, || {
        note.exists().then_some(()).ok_or_else(String::new)
    });
    assert_eq!(printed(run(send)), "Sent 1 message (5 B).\n");
    assert_eq!(printed(run(receive)), "hello\n");

    let guide = read(&root().join("docs/getting-started.md"));
    let lines = commands(&guide)
        .into_iter()
        .filter(|line| !line.contains("--watch"));
    let shown: String = lines.map(|line| printed(run(line))).collect();
    assert_eq!(shown.matches("first\nsecond\n").count(), 2, "{shown}");

    // The note of a process that was killed leads nowhere.
    drop(dev);
    assert_fails(run(receive), 1, "credentials are missing");
    wait_until("the end of the nodes", LIMIT, || {
        match processes_with(folder.path())[..] {
            [] => Ok(()),
            ref left => Err(format!("{left:?}")),
        }
    });
}

#[test]
fn the_help_and_the_completions_know_every_command() {
    let run = |words: &[&str]| printed(server::program().args(words).output().unwrap());
    let help = run(&["--help"]);
    assert!(help.starts_with("Replicated message streaming"), "{help}");
    let place = |name: &str| help.find(&format!("\n  {name} "));
    assert!(place("produce") < place("status") && place("status") < place("inspect"));
    let script = run(&["completions", "bash"]);
    let names = script
        .lines()
        .filter_map(|it| it.trim().strip_prefix("biplane,")?.strip_suffix(')'));
    let names: Vec<&str> = names.filter(|name| *name != "help").collect();
    assert!(
        names.contains(&"consume") && script.contains("--follow"),
        "{names:?}"
    );
    for name in names {
        assert!(place(name).is_some(), "--help lacks {name}");
    }
    assert!(run(&["completions", "fish", "--json"]).starts_with('{'));
}

fn run_released_manuals(quarter: usize) {
    let source = read(&root().join("scripts/manuals/lines.py"));
    let (_, list) = source.split_once("\nCHAPTERS = [").unwrap();
    let chapters = list.split_once(",\n]").unwrap().0.split(',').map(str::trim);
    let folder = TestFolder::new();
    let mut script = Command::new(root().join("scripts/check-manuals"));
    script.arg(server::program_under_test());
    script.args(chapters.skip(quarter).step_by(4));
    print!(
        "{}",
        printed(script.env("TMPDIR", folder.path()).output().unwrap())
    );
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_first_quarter_of_the_released_manuals_keeps_working() {
    run_released_manuals(0);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_second_quarter_of_the_released_manuals_keeps_working() {
    run_released_manuals(1);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_third_quarter_of_the_released_manuals_keeps_working() {
    run_released_manuals(2);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_fourth_quarter_of_the_released_manuals_keeps_working() {
    run_released_manuals(3);
}
