//! Nodes inside the test's own process, as an application with the official client uses them.

use std::net::TcpListener;
use std::time::Duration;

use biplane_server::config::Variables;
use biplane_server::node::LocalCluster;
use iggy::prelude::{Client as _, IggyClient, StreamClient as _};

use crate::support::wait_until;

const PATIENCE: Duration = Duration::from_secs(120);

#[tokio::test]
#[ignore = "slow: scripts/test-thorough"]
async fn it_serves_the_official_client_and_starts_again_on_its_folder() {
    let root = [
        ("IGGY_ROOT_USERNAME", "admin"),
        ("IGGY_ROOT_PASSWORD", "secret"),
    ];
    let variables = Variables::of(root.map(|(name, value)| (name.into(), value.into())));
    for nodes in [1, 3] {
        let folder = tempfile::tempdir().unwrap();
        for run in 1..=2 {
            let mut cluster = LocalCluster::start(folder.path(), nodes, &variables).unwrap();
            cluster.wait_until_ready(PATIENCE).unwrap();
            let addresses = cluster.addresses().to_vec();
            let last = addresses[usize::from(nodes) - 1];
            let url = format!("iggy://admin:secret@{}", last.tcp);
            let client = IggyClient::from_connection_string(&url).unwrap();
            client.connect().await.unwrap();
            client.create_stream(&format!("run-{run}")).await.unwrap();
            assert_eq!(client.get_streams().await.unwrap().len(), run);
            client.shutdown().await.unwrap();

            drop(cluster);
            for address in addresses
                .iter()
                .flat_map(|node| [node.tcp, node.websocket, node.http])
            {
                wait_until("a free port", PATIENCE, || {
                    TcpListener::bind(address)
                        .map(drop)
                        .map_err(|error| error.to_string())
                });
            }
        }
    }
}

#[test]
fn a_size_that_no_cluster_has_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    for nodes in [0, 33] {
        LocalCluster::start(folder.path(), nodes, &Variables::default()).unwrap_err();
    }
}
