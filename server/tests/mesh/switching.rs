//! Turning on `cluster.auth` and `cluster.tls` in a running cluster: node by node, which strands a
//! node, and by the steps of the manual.

use std::fs;
use std::process::Output;

use super::nodes::{SECRET, auth};
use crate::support::deployment::{Deployment, Setup};
use crate::support::dev_cluster::{assert_ends, text};
use crate::support::{PASSWORD, USER, server};

const TLS: &str = "[cluster.tls]\nenabled = true\nself_signed = true\n";

fn running(sections: &str) -> Deployment {
    let mut nodes = Deployment::new(Setup {
        shared_secret: false,
        ..Setup::new(3)
    });
    configure_all(&nodes, sections);
    nodes.start_all();
    nodes.wait_status(0);
    nodes
}

fn configure_all(nodes: &Deployment, sections: &str) {
    for node in nodes.all() {
        nodes.configure_with(node, sections);
    }
}

fn may_stop(nodes: &Deployment, node: usize) -> Output {
    let mut command = nodes.may_stop(node);
    command.args(["--timeout", "2m"]).output().unwrap()
}

fn restart(nodes: &mut Deployment, node: usize) {
    nodes.stop(&[node]);
    nodes.start(node);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn may_stop_refuses_a_restart_that_would_strand_the_node() {
    let secret = auth(SECRET);
    let nodes = &mut running(&secret);
    for (sections, change) in [
        (String::new(), "cluster.auth.enabled from true to false"),
        (
            format!("{secret}{TLS}"),
            "cluster.tls.enabled from false to true",
        ),
    ] {
        nodes.configure_with(0, &sections);
        assert_ends(&may_stop(nodes, 0), 3, change);
    }

    // The command cannot see a variable of the node's service.
    nodes.configure_with(0, &secret.replace("true", "false"));
    nodes.set(0, "IGGY_CLUSTER_AUTH_ENABLED", "true");
    restart(nodes, 0);
    nodes.wait_status(0);
    assert_ends(&may_stop(nodes, 0), 0, "IGGY_CLUSTER_AUTH_ENABLED");
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn status_names_the_setting_that_strands_a_node() {
    let secret = auth(SECRET);
    let both = format!("{secret}{TLS}");
    for (usual, changed, key) in [
        ("", &*secret, "cluster.auth"),
        ("", &*both, "cluster.tls"),
        (&*secret, &*both, "cluster.tls"),
        (&*secret, "", "cluster.auth"),
        (&*both, &*secret, "cluster.tls"),
    ] {
        let nodes = &mut running(usual);
        // The first node only dials, and the last one only accepts.
        for node in [0, 2] {
            nodes.configure_with(node, changed);
            assert_ends(&may_stop(nodes, node), 3, &format!("{key}.enabled"));
            restart(nodes, node);
            nodes.wait("status to name the cause", |nodes| {
                let said = text(&nodes.status(1));
                let reasons = said.split_once(&format!("node-{node} is not ready "));
                let reason = reasons.and_then(|(_, rest)| rest.split("what to do").next());
                let is_named = reason.is_some_and(|line| line.contains(key))
                    && said.contains(&format!("{key} is o"))
                    && !said.contains("network");
                is_named.then_some(()).ok_or(said)
            });
            println!("{}", text(&nodes.status(1)));
            assert_ends(&nodes.may_stop(1).output().unwrap(), 3, key);

            nodes.configure_with(node, usual);
            assert_ends(&may_stop(nodes, node), 0, "may stop");
            restart(nodes, node);
            nodes.wait_status(1);
            let said = text(&nodes.status(1));
            assert!(!said.contains("link_refused"), "{said}");
        }
    }
}

/// Runs a command of the command line against node 0, and returns its output.
fn succeed(nodes: &Deployment, words: &str) -> String {
    let address = nodes.ports(0).http.address.to_string();
    let output = std::process::Command::new(server::program_under_test())
        .args(words.split(' '))
        .args(["--address", &address])
        .env("BIPLANE_USERNAME", USER)
        .env("BIPLANE_PASSWORD", PASSWORD)
        .stdin(fs::File::open(nodes.folder().join("input")).unwrap())
        .output()
        .unwrap();
    assert!(output.status.success(), "{words}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn the_steps_of_the_manual_turn_both_on_and_keep_the_messages() {
    let manual = include_str!("../../../docs/tls.md");
    let (_, steps) = manual
        .split_once("### Turn on authentication or TLS between nodes")
        .expect("the section");
    let (_, sections) = steps.split_once("```toml\n").expect("the settings");
    let (sections, _) = sections.split_once("```").unwrap();

    let nodes = &mut running("");
    fs::write(nodes.folder().join("input"), "one\ntwo\n").unwrap();
    succeed(nodes, "produce shop orders --create");
    configure_all(nodes, sections);
    nodes.set_all("IGGY_CLUSTER_AUTH_SHARED_SECRET", SECRET);
    nodes.stop_all();
    nodes.start_all();
    nodes.wait_status(0);
    assert_eq!(succeed(nodes, "consume shop orders"), "one\ntwo\n");
    let settings = fs::read_to_string(nodes.data(0).join("runtime/current_config.toml"));
    let settings: toml::Table = settings.unwrap().parse().unwrap();
    for table in ["auth", "tls"] {
        assert_eq!(settings["cluster"][table]["enabled"].as_bool(), Some(true));
    }
}
