//! Real nodes whose ports are open to other hosts: the refusal, and rolling upgrades.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use crate::support::background::Background;
use crate::support::deployment::{Deployment, SECRET, SECRET_VARIABLE, Setup};
use crate::support::dev_cluster::{assert_ends, text};
use crate::support::server::{old_program, program_under_test};
use crate::support::web_tls::Certificate;
use crate::support::{PASSWORD, TestFolder, USER, ensure};

const WAIVER: &str = "IGGY_NODE_INSECURE_NETWORK";

/// Lets the listeners for clients bind all addresses.
fn open_ports(nodes: &Deployment) {
    nodes.edit_configs(|text| text.replace("address = \"127.0.0.1:", "address = \"0.0.0.0:"));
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

/// Waits until the command exits 0, and returns its standard output.
fn wait_told(nodes: &mut Deployment, trust: Option<&Path>, line: &str) -> String {
    nodes.wait(&format!("`{line}` to succeed"), |nodes| {
        let output = command(nodes, trust, line).output().unwrap();
        let told = String::from_utf8_lossy(&output.stdout).into_owned();
        output.status.success().then_some(told).ok_or(text(&output))
    })
}

/// The numbers that are whole lines of `text`. A repeated send may have stored one twice.
fn numbers(text: &str) -> BTreeSet<u64> {
    text.lines().filter_map(|line| line.parse().ok()).collect()
}

/// Starts the last release, and upgrades one node after the other, under a producer and a consumer
/// of that release. The consumer must get every line.
fn upgrade_under_applications(nodes: &mut Deployment, trust: Option<&Path>) {
    open_ports(nodes);
    nodes.start_all();
    wait_told(nodes, trust, "status");
    wait_told(
        nodes,
        trust,
        "topic create s t --if-not-exists --partitions 3",
    );
    let mut consumer = Background::start(&mut command(nodes, trust, "consume s t --follow"));
    let mut producer = Background::start(&mut command(nodes, trust, "produce s t"));
    let (stop, stopped) = mpsc::channel::<()>();
    let mut input = producer.take_input();
    let writer = thread::spawn(move || {
        let mut next = 0;
        while stopped.recv_timeout(Duration::from_millis(20)) == Err(RecvTimeoutError::Timeout) {
            writeln!(input, "{next}").unwrap();
            next += 1;
        }
        next
    });
    let mut wait_served = |nodes: &mut Deployment| {
        wait_told(nodes, trust, "status");
        consumer.wait_for("\n", consumer.told().lines().count() + 10);
    };
    wait_served(nodes);
    for node in nodes.all() {
        nodes.stop(&[node]);
        nodes.install(node, &program_under_test());
        nodes.start(node);
        wait_served(nodes);
    }

    drop(stop);
    let next = writer.join().unwrap();
    let sent = BTreeSet::from_iter(0..next);
    producer.ends_with(0);
    nodes.wait("the consumer to get every line", |_| {
        let missing = Vec::from_iter(&sent - &numbers(&consumer.told()));
        ensure(missing.is_empty(), format!("{missing:?}"))
    });
    assert_eq!(numbers(&wait_told(nodes, trust, "consume s t")), sent);
    nodes.stop_all();
}

#[test]
#[ignore = "needs an older release: scripts/rolling-upgrade"]
fn an_open_cluster_is_upgraded_with_the_waiver() {
    let nodes = &mut Deployment::new(Setup {
        program: old_program(),
        ..Setup::new(3)
    });
    nodes.set_all(WAIVER, "true");
    upgrade_under_applications(nodes, None);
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
    upgrade_under_applications(nodes, Some(&own.cert));
}
