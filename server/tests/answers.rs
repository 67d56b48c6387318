//! What applications are told by real processes: consumer groups go on after restarts, a login is
//! the right user's, and a caller sees what it has just done.

mod bench;
mod cancels;
mod commit_modes;
mod conditional_writes;
mod consumers;
mod failover;
mod fresh;
mod http_writes;
mod input;
mod leases;
mod members;
mod moves;
mod order;
mod oversized;
mod own_writes;
mod pipeline;
mod rebuilt;
mod retries;
#[cfg(target_os = "linux")]
mod shards;
mod stale_stores;
mod topic_options;
mod users;
mod waiting_reads;
mod workers;

use serde_json::{Value, json};

use crate::support::deployment::{Deployment, Setup};
use crate::support::web::{self, WebAnswer};

/// A cluster that is ready, and root's token.
fn ready(setup: Setup, variables: &[(&str, &str)]) -> (Deployment, String) {
    let mut cluster = Deployment::new(setup);
    for (variable, value) in variables {
        cluster.set_all(variable, value);
    }
    cluster.start_all();
    cluster.wait_all_ready();
    let token = cluster.renew_token(0);
    (cluster, token)
}

/// Three nodes whose backups hear of no commit by a heartbeat while a test runs.
fn rare_heartbeats() -> Setup {
    Setup {
        timers: "heartbeat_timeout = \"60s\"\ncommit_broadcast_interval = \"10s\"\n",
        ..Setup::new(3)
    }
}

/// One HTTP request; `line` is method and target.
fn http(cluster: &Deployment, node: usize, token: &str, line: &str, body: Value) -> WebAnswer {
    let address = cluster.ports(node).http.address;
    web::call(address, Some(token), line, &body).expect("an answer")
}

/// The same, which must succeed; its JSON.
fn done(cluster: &Deployment, node: usize, token: &str, line: &str, body: Value) -> Value {
    let answer = http(cluster, node, token, line, body);
    assert!(
        answer.status < 300,
        "{line} at node {node}: {} {}",
        answer.status,
        answer.text()
    );
    serde_json::from_slice(&answer.body).unwrap_or_default()
}

/// Creates the topic `s/t` with one partition and these options.
fn create_topic(cluster: &Deployment, node: usize, token: &str, options: Value) -> Value {
    done(cluster, node, token, "POST /streams", json!({"name": "s"}));
    let topic = json!({"name": "t", "partitions_count": 1, "options": options});
    done(cluster, node, token, "POST /streams/s/topics", topic)
}
