//! Asks all nodes of a cluster at once what they say about themselves.

use std::time::{Duration, Instant};

use futures::future::join_all;

use super::{ClusterStatus, NodeStatus};
use crate::driver::os::runtime::block_on;
use crate::tools::connect::{Cluster, Error, NOT_ASKED, Node, Outcome};
use crate::tools::words;

/// A survey that took longer is repeated before it may say that all is well.
const FRESH_FOR: Duration = Duration::from_secs(1);

/// What every node says now.
pub(super) fn survey(cluster: &Cluster) -> Outcome<ClusterStatus> {
    let list = match cluster.learn() {
        Err(Error::Refused {
            status: 503,
            address,
            ..
        }) => return alone(cluster, address),
        list => list?,
    };
    let ask_all = || {
        let nodes = block_on(join_all(list.nodes.iter().map(|node| ask(cluster, node))));
        let nodes = nodes.into_iter().collect::<Outcome<_>>()?;
        Ok(ClusterStatus::new(list.cluster.clone(), nodes))
    };
    let began = Instant::now();
    let status = ask_all()?;
    if status.is_healthy() && began.elapsed() > FRESH_FOR {
        ask_all()
    } else {
        Ok(status)
    }
}

/// The node cannot check credentials yet and so names no other node; it still says why.
fn alone(cluster: &Cluster, address: std::net::SocketAddr) -> Outcome<ClusterStatus> {
    let node = NodeStatus {
        address: address.to_string(),
        reasons: block_on(cluster.reasons(address))?,
        problem: Some("accepts no login yet, so the other nodes are unknown".to_owned()),
        ..NodeStatus::default()
    };
    let mut status = ClusterStatus::new(String::new(), vec![node]);
    status.complete = false;
    Ok(status)
}

/// Fails if the user lacks the right, which says nothing about the cluster's health.
async fn ask(cluster: &Cluster, node: &Node) -> Outcome<NodeStatus> {
    let mut status = NodeStatus {
        name: node.name.clone(),
        ..NodeStatus::default()
    };
    let stats = cluster.get(node, "/stats").await;
    let address = cluster.address_of(node).await;
    status.address = address.map(|it| it.to_string()).unwrap_or_default();
    match stats {
        Ok(stats) => {
            let text = |key: &str| stats[key].as_str().unwrap_or("?").to_owned();
            status.disk = Some((text("free_disk_space"), text("total_disk_space")));
            status.disk_free_bytes = words::bytes_in(&text("free_disk_space"));
            status.disk_total_bytes = words::bytes_in(&text("total_disk_space"));
        }
        Err(Error::Refused { .. }) => {}
        Err(error) => {
            status.problem = match error {
                Error::Tls(error) => Some(error.to_string()),
                _ if address.is_none() => Some("has no HTTP address that can be reached".into()),
                Error::OutOfReach(_) => Some(NOT_ASKED.into()),
                _ => None,
            };
            return Ok(status);
        }
    }
    // The report comes last, so that it is the freshest answer.
    match cluster.get(node, "/status").await {
        Ok(report) if report["name"] == node.name => {
            status.reasons = report["reasons"].as_array().cloned().unwrap_or_default();
            status.report = Some(report);
        }
        Ok(report) => status.problem = Some(format!("answers as node {}", report["name"])),
        // Another node may only be behind with the user's rights.
        Err(error) if error.has_status(403) && node.replica_id == cluster.list().node => {
            return Err(format!("{error}. It takes the permission read_servers").into());
        }
        Err(Error::Refused {
            status: code,
            reason,
            ..
        }) => {
            status.problem = Some(format!("answers {code}: {reason}"));
            status.reasons = cluster.reasons_of(node).await.unwrap_or_default();
        }
        Err(Error::OutOfReach(_)) => status.problem = Some(NOT_ASKED.into()),
        Err(_) => {}
    }
    Ok(status)
}
