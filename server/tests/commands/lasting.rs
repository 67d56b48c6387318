//! Commands that run for long: slow readers, interruptions, and changes under their feet.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::site::{Site, assert_fails, isolate, printed};
use crate::support::deployment::{Deployment, LIMIT, Setup};
use crate::support::dev_cluster::text;
use crate::support::{server, wait_until};

fn spawn(site: &Site, words: &str) -> Child {
    site.command(words)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Far more than a pipe holds.
fn fill(site: &Site) -> String {
    let lines: String = (0..2000)
        .map(|number| format!("{number:01000}\n"))
        .collect();
    site.produce("s t --create", &lines);
    lines
}

fn wait_for(site: &Site, words: &str, part: &str) {
    wait_until(part, LIMIT, || {
        let shown = text(&site.output(words));
        shown.contains(part).then_some(()).ok_or(shown)
    });
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_member_outlasts_a_reader_that_is_slower_than_its_heartbeat() {
    let cluster = Deployment::new(Setup::new(1));
    let config = std::fs::read_to_string(cluster.folder().join("node-0.toml")).unwrap();
    cluster.configure(0, &format!("{config}\n[heartbeat]\ninterval = \"4s\"\n"));
    let site = Site::of(cluster);
    let lines = fill(&site);
    let member = spawn(&site, "consume s t --group g");
    std::thread::sleep(Duration::from_secs(11));
    let shown = printed(member.wait_with_output().unwrap());
    assert!(shown == lines, "{} lines", shown.lines().count());
}

#[test]
#[ignore = "timed: scripts/test-thorough"]
fn a_member_leaves_at_its_timeout_and_the_next_gets_what_was_not_read() {
    let site = Site::start(1);
    let lines = fill(&site);
    let mut member = spawn(&site, "consume s t --group g --timeout 3s");
    assert_eq!(member.wait().unwrap().code(), Some(1));
    let shown = site.run("consume s t --group g");
    assert!(shown == lines, "{} lines", shown.lines().count());
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_follower_keeps_an_inherited_ignore_of_sigint() {
    let site = Site::start(1);
    site.produce("s t --create", "first\n");
    let mut shell = Command::new("sh");
    shell.args(["-c", "trap '' INT; exec \"$0\" consume s t --follow"]);
    let mut follower = isolate(&mut shell, &site.cluster.folder().join("home"))
        .arg(server::program_under_test())
        .env("BIPLANE_ADDRESS", &site.address)
        .env("BIPLANE_TOKEN", site.token())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines();
    // A follower that is stopped may still print one reply.
    for (line, next) in [("first", "second"), ("second", "third"), ("third", "last")] {
        assert_eq!(lines.next().unwrap().unwrap(), line);
        kill_process(Pid::from_child(&follower), Signal::INT).unwrap();
        site.produce("s t", next);
    }
    kill_process(Pid::from_child(&follower), Signal::TERM).unwrap();
    assert!(follower.wait().unwrap().success());
}

#[test]
fn an_interrupted_producer_names_its_last_line() {
    let site = Site::start(1);
    let mut producer = spawn(&site, "produce s t --create");
    let mut input = producer.stdin.take().unwrap();
    input.write_all(b"first\nsecond\nhal").unwrap();
    wait_for(&site, "consume s t", "second");
    // Not SIGINT, which it would ignore if a shell has started the tests in the background.
    kill_process(Pid::from_child(&producer), Signal::TERM).unwrap();
    let output = producer.wait_with_output().unwrap();
    assert!(text(&output).contains("All up to line 2"), "{output:?}");
    assert_eq!(output.status.signal(), Some(Signal::TERM.as_raw()));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_silent_node_does_not_keep_an_interrupted_producer() {
    let site = Site::start(1);
    let mut producer = spawn(&site, "produce s t --create");
    let mut input = producer.stdin.take().unwrap();
    input.write_all(b"first\n").unwrap();
    wait_for(&site, "consume s t", "first");
    site.cluster.signal(0, Signal::STOP);
    // By then it waits for the number of partitions.
    std::thread::sleep(Duration::from_secs(2));
    kill_process(Pid::from_child(&producer), Signal::TERM).unwrap();
    let output = producer.wait_with_output().unwrap();
    site.cluster.signal(0, Signal::CONT);
    assert!(
        text(&output).contains("later lines may be stored"),
        "{output:?}"
    );
    assert_eq!(output.status.signal(), Some(Signal::TERM.as_raw()));
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_producer_follows_the_number_of_partitions() {
    let site = Site::start(1);
    let mut producer = spawn(&site, "produce s t --create --batch 1");
    let mut input = producer.stdin.take().unwrap();
    input.write_all(b"first\n").unwrap();
    wait_for(&site, "consume s t", "first");
    site.run("topic alter s t --partitions 2 --yes");
    wait_until("the new partition's use", LIMIT, || {
        input.write_all(b"more\n").unwrap();
        let shown = site.run("consume s t --partition 1");
        shown.contains("more").then_some(()).ok_or(shown)
    });
    site.run("topic alter s t --partitions 1 --yes");
    input.write_all(b"a\nb\nc\n").unwrap();
    drop(input);
    printed(producer.wait_with_output().unwrap());
    assert!(site.run("consume s t").ends_with("a\nb\nc\n"));
}

#[test]
fn a_follower_goes_on_after_a_purge_and_says_when_its_token_ends() {
    let mut site = Site::start(1);
    site.produce("s t --create", "old\n");
    let token = site.run("token create brief");
    let mut follower = spawn(
        &site,
        &format!("consume s t -f --timeout 2m --token={}", token.trim()),
    );
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines();
    assert_eq!(lines.next().unwrap().unwrap(), "old");
    site.run("topic purge s t --yes");
    site.produce("s t", "new\n");
    assert_eq!(lines.next().unwrap().unwrap(), "new");
    site.run("token delete brief --yes");
    // A session outlives its token, until it has to log in again.
    site.cluster.kill_all();
    site.cluster.start_all();
    assert_fails(
        follower.wait_with_output().unwrap(),
        1,
        "The token has expired, was deleted",
    );
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn running_commands_follow_their_topic_and_not_its_id() {
    let site = Site::start(1);
    site.run("topic create s t");
    let mut producer = spawn(&site, "produce 0 0");
    let mut input = producer.stdin.take().unwrap();
    let mut followers = ["", " --group g"]
        .map(|flags| spawn(&site, &format!("consume s t -f -n 4 --timeout 2m{flags}")));
    let mut outputs = followers
        .each_mut()
        .map(|follower| BufReader::new(follower.stdout.take().unwrap()).lines());
    let mut pass = |line: &str, topic: &str| {
        writeln!(input, "{line}").unwrap();
        for (output, follower) in outputs.iter_mut().zip(&mut followers) {
            let shown = output
                .next()
                .unwrap_or_else(|| std::io::read_to_string(follower.stderr.take().unwrap()));
            assert_eq!(shown.unwrap(), line);
        }
        wait_for(
            &site,
            &format!("group describe s {topic} g --json"),
            "\"lag\":0",
        );
    };
    pass("first", "t");
    site.run("topic alter s t --name u");
    pass("renamed", "u");
    site.run("topic alter s u --name v");
    site.run("topic create s u");
    pass("its name is taken", "v");
    site.run("topic delete s v --yes --allow-members");
    site.run("topic create s invoices");
    site.run("topic create s v");
    pass("created again", "v");
    drop(input);
    for command in followers.into_iter().chain([producer]) {
        printed(command.wait_with_output().unwrap());
    }
    assert_eq!(site.run("consume s invoices"), "");
    assert_eq!(site.run("consume s u"), "");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_member_repeats_no_unstored_message_when_another_topic_takes_the_name() {
    let site = Site::start(1);
    site.produce("s t --create", "one\n");
    let member = spawn(&site, "consume s t -f -n 2 --timeout 2m --group g");
    // The member stores no offset for a message that is still in its pipe.
    let wait_for_output = |bytes| {
        wait_until("the member's output", LIMIT, || {
            let unread = rustix::io::ioctl_fionread(member.stdout.as_ref().unwrap()).unwrap();
            (unread >= bytes).then_some(()).ok_or(unread.to_string())
        });
    };
    wait_for_output(4);
    kill_process(Pid::from_child(&member), Signal::STOP).unwrap();
    site.run("topic alter s t --name u");
    site.run("topic create s t");
    // After a second, the member checks its membership before it fetches again.
    std::thread::sleep(Duration::from_secs(1));
    kill_process(Pid::from_child(&member), Signal::CONT).unwrap();
    site.produce("s u", "two\n");
    wait_for_output(8);
    assert_eq!(printed(member.wait_with_output().unwrap()), "one\ntwo\n");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_smaller_topic_that_takes_the_name_neither_ends_nor_rewinds_a_command() {
    let site = Site::start(1);
    site.run("topic create s t0 --partitions 2");
    let mut producer = spawn(&site, "produce s t0 --partition 1");
    let mut input = producer.stdin.take().unwrap();
    let mut followers = ["", " --partition 1"]
        .map(|flags| spawn(&site, &format!("consume s t0 -f -n 5 --timeout 2m{flags}")));
    let mut outputs = followers
        .each_mut()
        .map(|follower| BufReader::new(follower.stdout.take().unwrap()).lines());
    let signal_all = |signal| {
        for command in followers.iter().chain([&producer]) {
            kill_process(Pid::from_child(command), signal).unwrap();
        }
    };
    for round in 0..5 {
        if let Some(before) = u32::checked_sub(round, 1) {
            // No command sees the moment in which the name is free.
            signal_all(Signal::STOP);
            site.run(&format!("topic alter s t{before} --name t{round}"));
            site.run(&format!("topic create s t{before}"));
            signal_all(Signal::CONT);
        }
        writeln!(input, "{round}").unwrap();
        for output in &mut outputs {
            assert_eq!(output.next().transpose().unwrap(), Some(round.to_string()));
        }
    }
    drop(input);
    for command in followers.into_iter().chain([producer]) {
        printed(command.wait_with_output().unwrap());
    }
}
