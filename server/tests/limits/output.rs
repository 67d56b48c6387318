//! A pipe that is not read, or is closed, stops neither a node nor a tool.

use std::io::Read as _;
use std::process::{Child, Command, ExitStatus, Stdio};

use biplane_wire::{CommitHeader, Message};
use rustix::process::{Signal, kill_process};

use super::link::Door;
use super::nodes::{Node, Nodes, Start, WAIT};
use crate::support::{server, wait_until};

fn end_of(process: &mut Child) -> ExitStatus {
    wait_until("the end of the process", WAIT, || {
        process.try_wait().unwrap().ok_or("it runs".to_owned())
    })
}

/// A node whose standard output and error are one pipe, after it has logged `lines` lines.
fn logging_node(lines: usize) -> (Nodes, std::io::PipeReader) {
    let (reader, writer) = std::io::pipe().unwrap();
    let adjust = &|command: &mut Command| {
        command
            .stdout(writer.try_clone().unwrap())
            .stderr(writer.try_clone().unwrap());
    };
    let nodes = Start {
        adjust,
        ..Start::default()
    }
    .ready();
    log_lines(&nodes.all[0], lines);
    (nodes, reader)
}

/// Makes a node log `lines` warnings, which must be a multiple of 200.
pub(super) fn log_lines(node: &Node, lines: usize) {
    // Each frame that is no request is a warning.
    let frame = Message::sealed(CommitHeader::new(biplane_wire::Command::Commit), &[]);
    let mut client = Door::tcp(node).login();
    // In portions, so that the deadline of a ping does not cover the work on all frames.
    for _ in 0..lines / 200 {
        client.more(&frame.to_vec().repeat(200)).unwrap();
        client.ping();
    }
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_whose_log_is_not_read_serves_counts_what_it_drops_and_stops() {
    let (mut nodes, _unread) = logging_node(40_000);
    let node = &nodes.all[0];
    assert!(node.reached("log_queue") > 0);
    node.create_topic("t", 1, 0);
    kill_process(node.pid, Signal::TERM).unwrap();
    assert_eq!(nodes.deployment.wait_exit(0).code(), Some(0));
}

#[test]
fn a_reader_that_comes_late_gets_every_line_up_to_the_last() {
    let (nodes, mut reader) = logging_node(2_000);
    let node = &nodes.all[0];
    assert_eq!(node.reached("log_queue"), 0);
    kill_process(node.pid, Signal::TERM).unwrap();
    let mut log = String::new();
    reader.read_to_string(&mut log).unwrap();
    assert_eq!(log.matches("dropped a client frame").count(), 2_000);
    assert!(log.contains(" stopped folder="), "{:?}", log.lines().last());
}

#[test]
fn tools_end_quietly_on_a_closed_pipe_and_report_a_full_device() {
    let nodes = Start::default().ready();
    let address = nodes.all[0].http.to_string();
    let status = [
        "status",
        "--address",
        &address,
        "--token",
        &nodes.all[0].token,
    ];
    let run = |arguments: &[&str], output: Stdio| {
        let mut command = Command::new(server::program_under_test());
        let command = command
            .args(arguments)
            .stdout(output)
            .stderr(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let (code, mut errors) = (end_of(&mut process).code(), String::new());
        process.stderr.unwrap().read_to_string(&mut errors).unwrap();
        (code, errors)
    };
    let watch = [&status[..], &["--watch"]].concat();
    let json = [&watch[..], &["--json"]].concat();
    for arguments in [
        &status[..],
        &watch,
        &json,
        &["config", "example"],
        &["--help"],
    ] {
        let closed = std::io::pipe().unwrap().1;
        assert_eq!(
            run(arguments, closed.into()),
            (Some(0), String::new()),
            "{arguments:?}"
        );
    }
    for arguments in [&["config", "example"][..], &["--help"], &["--version"]] {
        let full = std::fs::File::options().write(true).open("/dev/full");
        let (code, errors) = run(arguments, full.unwrap().into());
        assert!(
            code == Some(1) && errors.contains("cannot write"),
            "{arguments:?}: {errors}"
        );
    }
}
