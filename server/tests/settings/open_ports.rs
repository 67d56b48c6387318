//! Real nodes whose ports are open to other hosts: the refusal, and upgrades as the changelog
//! describes them.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use crate::support::background::Background;
use crate::support::deployment::{Deployment, SECRET, SECRET_VARIABLE, Setup};
use crate::support::dev_cluster::text;
use crate::support::server::{old_program, program_under_test};
use crate::support::web_tls::Certificate;
use crate::support::{PASSWORD, TestFolder, USER};

const WAIVER: &str = "IGGY_NODE_INSECURE_NETWORK";
const HOLD: &str = "IGGY_NODE_FEATURE_LEVEL_MAX";
const CONVERSION_NOTE: &str = "note: partition.default_durability";

/// Lets the listeners for clients bind all addresses.
fn open_ports(nodes: &Deployment) {
    nodes.edit_configs(|text| text.replace("address = \"127.0.0.1:", "address = \"0.0.0.0:"));
}

#[track_caller]
fn assert_ends(output: &Output, code: i32, words: &str) {
    let is_expected = output.status.code() == Some(code) && text(output).contains(words);
    assert!(is_expected, "{code}, {words}: {output:?}");
}

/// `config check` of this build, with these variables.
fn check(nodes: &Deployment, node: usize, variables: &[(&str, &str)]) -> Output {
    let mut command = Command::new(program_under_test());
    command.args(["config", "check"]);
    command.arg(nodes.folder().join(format!("node-{node}.toml")));
    command.env_clear().env(SECRET_VARIABLE, SECRET);
    command.envs(variables.iter().copied()).output().unwrap()
}

#[test]
fn an_open_port_is_refused_beforehand_and_at_the_start() {
    let nodes = &mut Deployment::new(Setup::new(3));
    nodes.start_all();
    nodes.wait_status(0);
    open_ports(nodes);
    assert_ends(&check(nodes, 0, &[]), 1, WAIVER);
    assert_ends(&check(nodes, 0, &[(WAIVER, "true")]), 0, "");
    assert_ends(&nodes.may_stop(0).output().unwrap(), 3, WAIVER);
    nodes.stop(&[0]);
    nodes.start_with(0, &["--fresh"]);
    assert_eq!(nodes.wait_exit(0).code(), Some(1));
    let log = nodes.log(0);
    assert!(
        log.contains("biplane init") && log.contains(WAIVER),
        "{log}"
    );
    assert!(nodes.data(0).join("metadata/journal.wal").exists());
    nodes.recover(0, &["rejoin"]);
}

/// A command of the release that node 0 has, as root at any node.
fn command(nodes: &Deployment, trust: Option<&Path>, words: &str) -> Command {
    let address = |node| nodes.ports(node).http.address.to_string();
    let mut command = Command::new(nodes.binary(0));
    command.args(words.split(' ')).env_clear();
    command.env("BIPLANE_HOME", nodes.folder());
    command.envs([("BIPLANE_USERNAME", USER), ("BIPLANE_PASSWORD", PASSWORD)]);
    command.env(
        "BIPLANE_ADDRESS",
        Vec::from_iter(nodes.all().map(address)).join(","),
    );
    command.args(
        trust
            .into_iter()
            .flat_map(|it| [Path::new("--cert-file"), it]),
    );
    command
}

/// Waits until the command exits 0 and prints these words, and returns its standard output.
fn wait_told(nodes: &mut Deployment, trust: Option<&Path>, line: &str, words: &str) -> String {
    nodes.wait(&format!("`{line}` to say {words:?}"), |nodes| {
        let output = command(nodes, trust, line).output().unwrap();
        let told = String::from_utf8_lossy(&output.stdout).into_owned();
        let is_told = output.status.success() && told.contains(words);
        is_told.then_some(told).ok_or(text(&output))
    })
}

#[track_caller]
fn assert_durability(nodes: &mut Deployment, trust: Option<&Path>, topic: &str, expected: &str) {
    let told = wait_told(nodes, trust, &format!("topic describe s {topic}"), "");
    let line = told.lines().find(|line| line.starts_with("durability"));
    let value = line.and_then(|line| line.split_whitespace().nth(1));
    assert!(value.is_some_and(|it| it.starts_with(expected)), "{told}");
}

/// The numbers that are whole lines of `text`. A repeated send may have stored one twice.
fn numbers(text: &str) -> BTreeSet<u64> {
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Restarts one node after the other, each after `step`, under a producer and a consumer of node
/// 0's present release. The producer counts on from `first`. Returns the next number once the
/// cluster is at `level`, and the consumer has every line.
fn restart_under_applications(
    nodes: &mut Deployment,
    trust: Option<&Path>,
    first: u64,
    level: u8,
    step: impl Fn(&mut Deployment, usize),
) -> u64 {
    let mut consumer = Background::start(&mut command(nodes, trust, "consume s t --follow"));
    let mut producer = Background::start(&mut command(nodes, trust, "produce s t"));
    let (stop, stopped) = mpsc::channel::<()>();
    let mut input = producer.take_input();
    let writer = thread::spawn(move || {
        let mut next = first;
        while stopped.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout) {
            writeln!(input, "{next}").unwrap();
            next += 1;
        }
        next
    });
    let mut wait_served = |nodes: &mut Deployment, words: &str| {
        wait_told(nodes, trust, "status", words);
        consumer.wait_for("\n", consumer.told().lines().count() + 10);
    };
    wait_served(nodes, "");
    for node in nodes.all() {
        step(nodes, node);
        nodes.stop(&[node]);
        nodes.start(node);
        wait_served(nodes, "");
    }
    wait_served(nodes, &format!("feature level {level} of 6"));

    drop(stop);
    let next = writer.join().unwrap();
    let sent = BTreeSet::from_iter(0..next);
    producer.ends_with(0);
    nodes.wait("the consumer to get every line", |_| {
        let missing = Vec::from_iter(&sent - &numbers(&consumer.told()));
        missing
            .is_empty()
            .then_some(())
            .ok_or(format!("{missing:?}"))
    });
    assert_eq!(numbers(&wait_told(nodes, trust, "consume s t", "")), sent);
    next
}

/// Starts the last release, upgrades it with the feature level held, and then lets the level rise.
/// `prepare` has the steps for each node before its stop.
fn upgrade(nodes: &mut Deployment, trust: Option<&Path>, prepare: fn(&mut Deployment, usize)) {
    open_ports(nodes);
    nodes.start_all();
    wait_told(nodes, trust, "status", "");
    let create = "topic create s t --if-not-exists --partitions 3";
    wait_told(nodes, trust, create, "");
    let next = restart_under_applications(nodes, trust, 0, 5, |nodes, node| {
        prepare(nodes, node);
        assert_ends(&check(nodes, node, &[(WAIVER, "true")]), 0, "way back");
        nodes.set(node, HOLD, "5");
        nodes.install(node, &program_under_test());
    });
    // The applications start again, since level 6 ends the HTTP tokens that 0.7.0 has issued.
    restart_under_applications(nodes, trust, next, 6, |nodes, node| {
        nodes.set(node, HOLD, "")
    });
    assert_durability(nodes, trust, "t", "replicated");
    wait_told(nodes, trust, "topic create s new --if-not-exists", "");
}

#[test]
#[ignore = "needs an older release: scripts/rolling-upgrade"]
fn an_open_cluster_is_upgraded_with_the_waiver() {
    let nodes = &mut Deployment::new(Setup {
        program: old_program(),
        ..Setup::new(3)
    });
    upgrade(nodes, None, |nodes, node| {
        assert_ends(&check(nodes, node, &[]), 1, WAIVER);
        nodes.set(node, WAIVER, "true");
        let check = |nodes: &Deployment| check(nodes, node, &[(WAIVER, "true")]);
        assert_ends(&check(nodes), 0, CONVERSION_NOTE);
        nodes.configure_with(node, "[partition]\ndefault_durability = \"replicated\"\n");
        open_ports(nodes);
        assert!(!text(&check(nodes)).contains(CONVERSION_NOTE));
        // The last release may restart between these steps and the upgrade.
        nodes.stop(&[node]);
        nodes.start(node);
        nodes.wait_status(node);
        assert!(nodes.log(node).contains("default_durability"), "no warning");
    });
    assert_durability(nodes, None, "new", "replicated");
    nodes.stop_all();
}

#[test]
#[ignore = "needs an older release: scripts/rolling-upgrade"]
fn a_cluster_with_tls_is_upgraded_without_the_waiver() {
    let folder = TestFolder::new();
    let own = Certificate::new(folder.path(), "own");
    let files = format!("cert_file = {:?}\nkey_file = {:?}\n", own.cert, own.key);
    let trust = format!("ca_file = {:?}\n", own.cert);
    let nodes = &mut Deployment::new(Setup {
        program: old_program(),
        sections: format!(
            "[http.tls]\nenabled = true\n{files}{trust}\
             [tcp.tls]\nenabled = true\nself_signed = false\n{files}\
             [cluster]\nreplica_bind_ip = \"0.0.0.0\"\n\
             [cluster.tls]\nenabled = true\n{files}{trust}"
        ),
        ..Setup::new(3)
    });
    upgrade(nodes, Some(&own.cert), |nodes, node| {
        assert_ends(&check(nodes, node, &[]), 0, CONVERSION_NOTE);
    });
    assert_durability(nodes, Some(&own.cert), "new", "persisted");
    nodes.stop_all();
}
