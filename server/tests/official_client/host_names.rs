//! A cluster that knows its nodes by name: replicas, clients, forwarding and the tools.

use std::process::Command;

use iggy::prelude::{ClusterClient, StreamClient};

use crate::support::sdk::{self, connect};
use crate::support::web_cluster::WebCluster;
use crate::support::{PASSWORD, TestFolder, USER, server};

const IP: &str = "ip = \"127.0.0.1\"";

/// Runs a tool against `node` by name; it must succeed.
fn run(mut tool: Command, cluster: &WebCluster, node: usize) {
    let address = format!("localhost:{}", cluster.address(node).port());
    tool.args(["--username", USER, "--address", &address]);
    tool.env("BIPLANE_PASSWORD", PASSWORD);
    let output = tool.env_remove("BIPLANE_TOKEN").output().expect("it runs");
    assert!(output.status.success(), "{output:?}");
}

fn tool(name: &str) -> Command {
    let mut command = server::program();
    command.arg(name);
    command
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: scripts/test-thorough"]
async fn everything_works_with_names_in_the_roster() {
    let cluster = WebCluster::start_edited(3, |text| {
        let tls = "\n[cluster.tls]\nenabled = true\nself_signed = true\n";
        text.replace(IP, "ip = \"localhost\"") + tls
    });
    let token = cluster.root();
    let primary = cluster.primary(0, &token).expect("a primary");
    let backup = (primary + 1) % 3;
    let created = cluster.json(backup, "POST", "/streams", Some(&token), r#"{"name":"a"}"#);
    assert!(created.status < 300, "forwarded: {}", created.text());

    let client = connect(cluster.nodes.address(backup)).await;
    let client = client.expect("a client");
    client.create_stream("b").await.expect("it is redirected");
    let nodes = client.get_cluster_metadata().await.expect("metadata").nodes;
    assert!(nodes.iter().map(|node| &node.ip).eq(["localhost"; 3]));
    sdk::end(&client).await;

    run(tool("status"), &cluster, backup);
    run(tool("evict"), &cluster, backup);
    let (folder, mut copy) = (TestFolder::new(), tool("backup"));
    copy.arg(folder.path().join("copy"));
    run(copy, &cluster, backup);
}

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn status_follows_advertised_names() {
    let advertised = format!("{IP}\nadvertised_address = \"localhost\"");
    let cluster = WebCluster::start_edited(3, |text| text.replace(IP, &advertised));
    run(tool("status"), &cluster, 0);
}
