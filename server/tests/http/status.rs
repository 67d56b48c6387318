//! `biplane status` against real nodes, with TLS and without: what it prints and how it exits,
//! and that the health routes and the metrics agree with it.

use std::process::{Command, Output};
use std::sync::Arc;

use serde_json::Value;

use crate::support::deployment::LIMIT;
use crate::support::web_cluster::WebCluster;
use crate::support::web_tls::Certificate;
use crate::support::{PASSWORD, TestFolder, USER, wait_until};

const TOPIC: &str = r#"{"name":"t","partitions_count":1,"compression_algorithm":"none",
    "message_expiry":0,"max_topic_size":0}"#;
const MESSAGE: &str = r#"{"partitioning":{"kind":"balanced","value":""},
    "messages":[{"id":0,"payload":"aGk="}]}"#;

/// Also checks that the output fits 80 columns.
fn status(cluster: &WebCluster, node: usize, password: &str, more: &[&str]) -> Output {
    let output = Command::new(env!("CARGO_BIN_EXE_biplane"))
        .args(["status", "--username", USER, "--address"])
        .arg(cluster.address(node).to_string())
        .args(more)
        .env("BIPLANE_PASSWORD", password)
        .env_remove("BIPLANE_TOKEN")
        .output()
        .expect("the command runs");
    let text = String::from_utf8_lossy(&output.stdout);
    let fits = text.lines().all(|line| line.chars().count() <= 80);
    assert!(fits || more.contains(&"--json"), "{text}");
    output
}

fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| {
        let told = String::from_utf8_lossy(&output.stderr);
        panic!("{error}: {:?} {told}", output.stdout)
    })
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn it_exits_with_what_is_worst() {
    let mut cluster = WebCluster::start(3, "");
    let all = status(&cluster, 0, PASSWORD, &["--json"]);
    assert_eq!(all.status.code(), Some(0), "{all:?}");
    let told = json(&all);
    assert_eq!(told["cluster"], "web");
    let nodes = told["nodes"].as_array().expect("nodes");
    assert_eq!(nodes.len(), 3);
    assert!(nodes.iter().all(|node| node["report"]["ready"] == true));
    assert!(nodes.iter().all(|node| node["disk"].is_array()));
    let primary = told["primary"].as_str().expect("a primary").to_owned();
    let table = status(&cluster, 1, PASSWORD, &[]);
    let text = String::from_utf8_lossy(&table.stdout).into_owned();
    assert!(
        text.contains(&format!("metadata primary {primary}")),
        "{text}"
    );
    for node in 0..3 {
        assert!(text.contains(&format!("node-{node}")), "{text}");
    }
    let refused = status(&cluster, 0, "wrong", &[]);
    assert_eq!(refused.status.code(), Some(1));
    let told = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        told.contains("400") && told.contains("credentials"),
        "{told}"
    );
    let away = (0..3)
        .find(|node| primary != format!("node-{node}"))
        .expect("a backup");
    let asked = (0..3).find(|node| *node != away).expect("another");
    cluster.nodes.kill(&[away]);
    let less = status(&cluster, asked, PASSWORD, &[]);
    assert_eq!(less.status.code(), Some(2), "{less:?}");
    let text = String::from_utf8_lossy(&less.stdout).into_owned();
    assert!(text.contains("no answer"), "{text}");
    let nobody = status(&cluster, away, PASSWORD, &[]);
    assert_eq!(nobody.status.code(), Some(1));
    cluster.nodes.start(away);
    wait_until("the node that was away", LIMIT, || {
        let back = status(&cluster, asked, PASSWORD, &[]);
        match back.status.code() {
            Some(0) => Ok(()),
            _ => Err(String::from_utf8_lossy(&back.stdout).into_owned()),
        }
    });
}

#[test]
fn with_tls_only_the_right_certificate_is_believed() {
    let folder = TestFolder::new();
    let own = Arc::new(Certificate::new(folder.path(), "own"));
    let other = Certificate::new(folder.path(), "other");
    let path = |certificate: &Certificate| certificate.cert.display().to_string();
    let (own_path, other_path) = (path(&own), path(&other));
    let cluster = WebCluster::launch_tls(1, own);
    wait_until("a node with TLS", LIMIT, || {
        let told = status(&cluster, 0, PASSWORD, &["--cert-file", &own_path]);
        match told.status.code() {
            Some(0) => Ok(()),
            _ => Err(String::from_utf8_lossy(&told.stderr).into_owned()),
        }
    });
    for (more, reason) in [
        (
            &["--cert-file", other_path.as_str()][..],
            "invalid peer certificate",
        ),
        (&[], "does not answer"),
    ] {
        let told = status(&cluster, 0, PASSWORD, more);
        assert_eq!(told.status.code(), Some(1), "{told:?}");
        let text = String::from_utf8_lossy(&told.stderr).into_owned();
        assert!(text.contains(reason), "{text}");
    }
}

/// Waits for a 503 of a health route that has a reason of `scope`, and returns that reason.
fn reason(cluster: &WebCluster, node: usize, route: &str, scope: &str) -> Value {
    wait_until(route, LIMIT, || {
        let answer = cluster.get(node, route, None)?;
        let body = answer.json();
        let mut reasons = body["reasons"].as_array().into_iter().flatten();
        let found = reasons.find(|reason| reason["scope"] == scope && reason["code"] != "starting");
        let found = found.filter(|_| answer.status == 503).cloned();
        found.ok_or_else(|| answer.text())
    })
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn a_node_without_a_quorum_is_unready_everywhere_and_says_why() {
    let mut cluster = WebCluster::start(3, "");
    let token = cluster.root();
    cluster.nodes.kill(&[1]);
    cluster.nodes.kill(&[2]);
    reason(&cluster, 0, "/health/ready", "metadata");
    reason(&cluster, 0, "/health/serving", "metadata");
    let metrics = cluster.get(0, "/metrics", Some(&token)).expect("metrics");
    for line in ["biplane_ready 0", "biplane_unready{scope=\"metadata\""] {
        assert!(metrics.text().contains(line), "{}", metrics.text());
    }
    wait_until("no leader to be named", LIMIT, || {
        let named = cluster.primary(0, &token);
        named.map_or(Ok(()), |node| Err(format!("node {node}")))
    });
    // While it runs it accepts logins; after a restart it cannot.
    for has_restarted in [false, true] {
        if has_restarted {
            cluster.nodes.kill(&[0]);
            cluster.nodes.start(0);
            reason(&cluster, 0, "/health/ready", "metadata");
        }
        let told = status(&cluster, 0, PASSWORD, &[]);
        let text = String::from_utf8_lossy(&told.stdout).into_owned();
        assert_eq!(told.status.code(), Some(3), "{told:?}");
        assert!(text.contains("is not ready\n  metadata: "), "{text}");
    }
    cluster.nodes.start(1);
    cluster.wait_ready();
}

#[test]
fn below_the_free_space_minimum_a_node_serves_but_takes_no_messages() {
    let cluster = WebCluster::launch(1, "[partition]\nmin_free_space = \"100000 TB\"\n");
    assert_eq!(
        reason(&cluster, 0, "/health/ready", "node")["code"],
        "disk_full"
    );
    wait_until("the node to serve", LIMIT, || {
        let answer = cluster.get(0, "/health/serving", None)?;
        (answer.status == 200).then_some(()).ok_or(answer.text())
    });
    let token = cluster.root();
    let post = |target, body| cluster.json(0, "POST", target, Some(&token), body);
    assert_eq!(post("/streams", r#"{"name":"s"}"#).status, 200);
    let topic = post("/streams/s/topics", TOPIC);
    assert_eq!(topic.status, 200, "{}", topic.text());
    let sent = post("/streams/s/topics/t/messages", MESSAGE);
    assert_eq!((sent.status, sent.error_id()), (503, Some(58)));
    let told = status(&cluster, 0, PASSWORD, &[]);
    assert_eq!(told.status.code(), Some(2), "{told:?}");
    assert!(String::from_utf8_lossy(&told.stdout).contains("(disk_full)"));
}
