//! Two nodes are at each other's address, as after a restart while their host names are out of
//! date. Without `cluster.auth` no handshake shows that to the node that dials them.

use std::time::Duration;

use super::nodes::{prepared, wait_logged};
use crate::support::deployment::Deployment;

const LIMIT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "slow: scripts/test-thorough"]
fn crossed_links_are_closed_and_dialed_again() {
    let mut nodes = prepared(3, true, "info");
    // The proxies stand for a name server: a change concerns only later dials.
    let point = |nodes: &Deployment, targets: [usize; 2]| {
        for (name, target) in (1..).zip(targets) {
            let port = nodes.ports(target).replica.port();
            nodes.link(0, name).redirect(port);
        }
    };
    point(&nodes, [2, 1]);
    for node in (0..3).rev() {
        nodes.start(node);
        wait_logged(&nodes, node, "listening", LIMIT);
    }
    for node in [1, 2] {
        wait_logged(&nodes, node, "replica connected peer=0", LIMIT);
    }
    point(&nodes, [1, 2]);
    nodes.wait_serving();
    wait_logged(&nodes, 0, "label=\"peer_mismatch\"", LIMIT);
}
