//! Real nodes whose ports are open to other hosts: the refusal, and upgrades as the changelog
//! describes them.

use std::path::Path;
use std::process::{Command, Output};

use crate::support::background::Background;
use crate::support::deployment::{Deployment, SECRET, SECRET_VARIABLE, Setup};
use crate::support::dev_cluster::text;
use crate::support::server::{old_program, program_under_test};
use crate::support::web_tls::Certificate;
use crate::support::{PASSWORD, TestFolder, USER};

const WAIVER: &str = "IGGY_NODE_INSECURE_NETWORK";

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

/// A command of this build, as root at any node.
fn command(nodes: &Deployment, trust: Option<&Path>, words: &str) -> Command {
    let address = |node| nodes.ports(node).http.address.to_string();
    let mut command = Command::new(program_under_test());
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

/// Starts the last release, and upgrades it node by node under a consumer. `prepare` is the step
/// for each node before its stop.
fn upgrade(nodes: &mut Deployment, trust: Option<&Path>, prepare: fn(&mut Deployment, usize)) {
    let send = |nodes: &mut Deployment, line: &str| {
        nodes.wait("status to exit 0", |nodes| {
            let output = command(nodes, trust, "status").output().unwrap();
            output.status.success().then_some(()).ok_or(text(&output))
        });
        let file = nodes.folder().join("line");
        std::fs::write(&file, line).unwrap();
        let mut produce = command(nodes, trust, "produce s t --create");
        produce.stdin(std::fs::File::open(file).unwrap());
        assert_ends(&produce.output().unwrap(), 0, "");
    };
    open_ports(nodes);
    nodes.start_all();
    send(nodes, "message\n");
    let mut consumer = Background::start(&mut command(nodes, trust, "consume s t --follow"));
    for node in nodes.all() {
        prepare(nodes, node);
        nodes.install(node, &program_under_test());
        nodes.stop(&[node]);
        nodes.start(node);
        send(nodes, "message\n");
    }
    consumer.wait_for("message\n", 4);
    nodes.stop_all();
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
        assert_ends(&check(nodes, node, &[(WAIVER, "true")]), 0, "");
        // The last release may restart between this step and the upgrade.
        nodes.stop(&[node]);
        nodes.start(node);
        nodes.wait_status(node);
    });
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
        assert_ends(&check(nodes, node, &[]), 0, "");
    });
}
